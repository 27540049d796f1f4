// Maps the tokens of a function's source to the operators they may invoke, since user-defined operators can call any function.

import type { Token } from './tokens.ts';

/** Keywords that PostgreSQL's grammar turns into operators, including their NOT forms. */
const OF_WORD: ReadonlyMap<string, readonly string[]> = new Map([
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
export function operatorsOf({ kind, text }: Token): readonly string[] {
  if (kind === 'word') return OF_WORD.get(text) ?? [];
  if (kind !== 'operator') return [];
  // A trailing `+` or `-` is a separate operator, unless the name contains a character that standard SQL operators do not use (scan.l).
  const name = /[~!@#^&|`?%]/.test(text) ? text : text.replace(/(?<=.)[+-]+$/, '');
  return [name === '!=' ? '<>' : name, ...text.slice(name.length)];
}
