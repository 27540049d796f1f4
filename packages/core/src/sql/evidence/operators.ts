import type { Token } from './tokens.ts';

/** Words that PostgreSQL's grammar turns into operators, with or without NOT. */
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

/** The operators that a token may stand for, by their names in the catalogue. */
export function operatorsOf({ kind, text }: Token): readonly string[] {
  if (kind === 'word') return OF_WORD.get(text) ?? [];
  if (kind !== 'operator') return [];
  // Signs at the end are operators of their own, unless the name has a character that SQL's operators lack (scan.l).
  const name = /[~!@#^&|`?%]/.test(text) ? text : text.replace(/(?<=.)[+-]+$/, '');
  return [name === '!=' ? '<>' : name, ...text.slice(name.length)];
}
