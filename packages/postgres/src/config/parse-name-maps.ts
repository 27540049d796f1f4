// Parses user name maps. In the access rules, a line of pg_ident.conf follows the word `map`.

import type { NameMapping } from '@understudy/core/cluster';
import { RuleError, splitHbaLines, splitList, unquote } from './hba-lines.ts';

/**
 * The parts of a regular expression that mean the same in PostgreSQL and in JavaScript: a class or an escaped
 * punctuation mark, a bracket expression without POSIX classes, a plain group, or another character.
 */
const PORTABLE_PART =
  /\\[dDwW]|\\[!-/:-@[-`{-~]|\[\^?(?:\\[dw]|\\[!-/:-@[-`{-~]|[^[\]\\^]|(?<![[^])\^)+\]|\(\?:|\((?!\?)|[^\\[(]/gu;

/** Parses the two fields after the map's name. */
export function parseNameMapping(identityField: string, roleField: string): NameMapping {
  if ([identityField, roleField].some(field => splitList(field).length !== 1))
    throw new RuleError('a line of a map has one identity and one role; put a comma in quotes');
  const [identity, name] = [unquote(identityField), unquote(roleField)];
  if (name.startsWith('/')) throw new RuleError('the role of a map cannot be a regular expression; use +group');
  const role: NameMapping['role'] =
    roleField === 'all'
      ? { kind: 'all' }
      : roleField.startsWith('+')
        ? { kind: 'group', name: name.slice(1) }
        : { kind: 'name', name };
  const usesGroup = role.kind === 'name' && name.includes('\\1');
  return { identity: identity.startsWith('/') ? compile(identity.slice(1), usesGroup) : identity, role };
}

function compile(source: string, usesGroup: boolean): RegExp {
  const parts: readonly string[] = source.match(PORTABLE_PART) ?? [];
  const refuse = (why: string): RuleError => new RuleError(`the regular expression ${source} ${why}`);
  if (parts.join('') !== source)
    throw refuse('has an option, an escape or a class that a router might read differently from PostgreSQL');
  // PostgreSQL's engine does not backtrack. Here, one long name could stop the router.
  if (parts.some((part, i) => /^[*+{]$/.test(part) && parts[i - 1] === ')'))
    throw refuse('repeats a group, which could take a router too long');
  if (usesGroup && !parts.includes('(')) throw refuse('has no group for \\1');
  // Of several ways to match, PostgreSQL takes the longest, and JavaScript the first.
  const upToGroup = parts.slice(0, parts.indexOf(')', parts.indexOf('(')));
  if (usesGroup && (upToGroup.includes('|') || parts.some((part, i) => part === '?' && /^[*+?}]$/.test(parts[i - 1]!))))
    throw refuse('has an alternative or a lazy quantifier, so a router might find another \\1 than PostgreSQL');
  // The flag `u` allows no needless escape, such as `\@`.
  const toHex = (_: string, mark: string): string => `\\x${mark.charCodeAt(0).toString(16)}`;
  try {
    return new RegExp(source.replace(/\\([^a-zA-Z])/g, toHex), 'su');
  } catch {
    throw refuse('is not valid');
  }
}

/** Returns the text of pg_hba.conf, followed by the lines of pg_ident.conf that its `cert` and `oauth` rules use. */
export function withNameMaps(hba: string, ident: string): string {
  const rules = splitHbaLines(hba).filter(({ fields }) => fields.includes('cert') || fields.includes('oauth'));
  const used = new Set(rules.flatMap(({ fields }) => fields.flatMap(splitList).map(unquote)));
  const lines = splitHbaLines(ident)
    .filter(({ fields: [name] }) => used.has(`map=${unquote(name!)}`))
    .map(({ fields }) => `map ${fields.join(' ')}\n`);
  return lines.length === 0 ? hba : `${hba.trimEnd()}\n${lines.join('')}`;
}
