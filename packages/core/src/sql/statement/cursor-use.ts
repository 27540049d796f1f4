// Recognizes how a query uses the cursors that its session has open.

import type { ParsedQuery, SessionEffect } from './parsed-query.ts';

/** A FETCH or MOVE that goes forward. `count` is at least 1, and infinite for ALL. */
export interface ForwardFetch {
  readonly verb: 'FETCH' | 'MOVE';
  readonly count: number;
}

const FORWARD_FETCH =
  /^\s*(fetch|move)\s+(?:forward\s+)?(?:(next|all|[1-9]\d{0,8})\s+)?(?:(?:from|in)\s+)?(?:"[^"]+"|[\w$]+)\s*;?\s*$/i;

/**
 * Reads the direction from the text of one valid FETCH or MOVE. The parse tree lacks the count, because constants are
 * removed before parsing. Returns null for any other direction, and for a text with comments.
 *
 * Source: https://www.postgresql.org/docs/current/sql-fetch.html
 */
export function parseForwardFetch(sql: string): ForwardFetch | null {
  const [, verb, direction = 'next'] = FORWARD_FETCH.exec(sql.toLowerCase()) ?? [];
  if (verb === undefined) return null;
  const count = direction === 'all' ? Number.POSITIVE_INFINITY : direction === 'next' ? 1 : Number(direction);
  return { verb: verb === 'fetch' ? 'FETCH' : 'MOVE', count };
}

/** The settings that change the text of a value. A cursor's rows get their text at FETCH, not at DECLARE. */
export const OUTPUT_SETTINGS: readonly string[] = [
  'bytea_output',
  'client_encoding',
  'datestyle',
  'extra_float_digits',
  'intervalstyle',
  'lc_monetary',
  'timezone',
];

export const mayChangeOutputSettings = (effect: SessionEffect): boolean =>
  mayChangeSetting(effect, name => OUTPUT_SETTINGS.includes(name));

/** Returns true if the effect may set or reset a setting whose name matches. */
export const mayChangeSetting = (effect: SessionEffect, matches: (name: string) => boolean): boolean =>
  effect.kind === 'reset-all' ||
  ((effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config') &&
    (effect.name === null || matches(effect.name)));

const CURSOR_FUNCTIONS: ReadonlySet<string> = new Set(['pg_cursor', 'cursor_to_xml', 'cursor_to_xmlschema']);

/**
 * Returns true if the query names this cursor, may look at all cursors, or runs code that may close them or change the
 * text of their rows. `codeMayChangeCursors` is false if no known function of the database does that.
 */
export function mayUseCursor(
  { effects, statements, functions, sideEffects, unknownFunctions }: ParsedQuery,
  name: string,
  codeMayChangeCursors: boolean,
): boolean {
  const runsUnknownCode =
    sideEffects === 'unknown' ||
    unknownFunctions.length > 0 ||
    statements.some(({ reason }) => reason.code === 'do-block');
  return (
    (sideEffects !== 'nothing' && (codeMayChangeCursors || runsUnknownCode)) ||
    effects.some(effect => isCursorEffect(effect) && effect.name === name) ||
    functions.some(call => CURSOR_FUNCTIONS.has(call.name)) ||
    statements.some(({ reason }) => reason.detail === 'pg_cursors')
  );
}

const isCursorEffect = (effect: SessionEffect) =>
  effect.kind === 'declare-cursor' || effect.kind === 'fetch-cursor' || effect.kind === 'close-cursor';

/** Returns true for CLOSE ALL and DISCARD ALL. */
export const closesAllCursors = (effect: SessionEffect): boolean =>
  (effect.kind === 'close-cursor' && effect.name === null) || (effect.kind === 'discard' && effect.target === 'all');
