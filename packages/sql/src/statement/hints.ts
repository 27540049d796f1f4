// Parses the routing hints that an application can put in comments before a statement.

import {
  CONSISTENCY_LEVEL_NAMES,
  type ConsistencyLevelName,
  parseKeyword,
  ROUTE_PREFERENCES,
  type RoutePreference,
} from './router-commands.ts';

/**
 * The routing requested by a statement's leading comments, such as `understudy:primary` or
 * `understudy:consistency=eventual`.
 */
export interface RoutingHints {
  readonly route: RoutePreference | null;
  readonly consistency: ConsistencyLevelName | null;
}

export const NO_HINTS: RoutingHints = { route: null, consistency: null };

/**
 * Parses the hints in the comments before the first token. Directives are separated by whitespace and are
 * `understudy:primary`, `understudy:replica`, `understudy:auto` or `understudy:consistency=LEVEL`. Other words are
 * ignored, and the last directive of each kind wins.
 */
export function parseLeadingHints(sql: string): RoutingHints {
  let hints = NO_HINTS;
  for (const word of extractLeadingComments(sql).split(/\s+/)) {
    if (word.slice(0, HINT_PREFIX.length).toLowerCase() !== HINT_PREFIX) continue;
    const directive = word.slice(HINT_PREFIX.length);
    const route = parseKeyword(ROUTE_PREFERENCES, directive);
    const [name = '', value = ''] = directive.split('=', 2);
    const consistency = name.toLowerCase() === 'consistency' ? parseKeyword(CONSISTENCY_LEVEL_NAMES, value) : null;
    if (route || consistency) hints = { route: route ?? hints.route, consistency: consistency ?? hints.consistency };
  }
  return hints;
}

const HINT_PREFIX = 'understudy:';

/** Returns the contents of the comments before the first token, joined by spaces. */
function extractLeadingComments(sql: string): string {
  const contents: string[] = [];
  for (let at = 0; ;) {
    while (at < sql.length && ' \t\n\r\f\v'.includes(sql.charAt(at))) at++;
    const opening = sql.slice(at, at + 2);
    if (opening !== '--' && opening !== '/*') return contents.join(' ');
    const closing = opening === '--' ? '\n' : '*/';
    const end = sql.indexOf(closing, at + 2);
    if (end < 0) return contents.join(' ');
    contents.push(sql.slice(at + 2, end));
    at = end + closing.length;
  }
}
