// Maps the tokens of a function's source to the operators they may invoke, since user-defined operators can call any
// function.

import type { SqlToken } from '../syntax/tokenizer.ts';

/**
 * The operators that each keyword expands to in PostgreSQL's grammar. The lists include the operators for the negated
 * forms, such as NOT LIKE.
 */
const OPERATORS_BY_KEYWORD: ReadonlyMap<string, readonly string[]> = new Map([
  ['between', ['<', '<=', '>', '>=']],
  ['case', ['=']],
  ['distinct', ['=']],
  ['ilike', ['~~*', '!~~*']],
  ['in', ['=', '<>']],
  ['like', ['~~', '!~~']],
  ['natural', ['=']],
  ['nullif', ['=']],
  ['similar', ['~', '!~']],
  ['using', ['=']],
]);

/** Returns the catalog names of the operators that a token may stand for. */
export function getTokenOperators({ kind, text }: SqlToken): readonly string[] {
  if (kind === 'word') return OPERATORS_BY_KEYWORD.get(text) ?? [];
  if (kind !== 'operator') return [];
  // A trailing `+` or `-` is a separate operator, unless the name contains a character that standard SQL operators do
  // not use (scan.l).
  let end = text.length;
  if (!/[~!@#^&|`?%]/.test(text)) while (end > 1 && '+-'.includes(text.charAt(end - 1))) end--;
  const name = text.slice(0, end);
  return [name === '!=' ? '<>' : name, ...text.slice(name.length)];
}
