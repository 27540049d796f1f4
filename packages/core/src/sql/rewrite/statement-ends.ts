// Finds the boundaries between the statements of a multi-statement query.

import { BYTE_CLASS_IDENTIFIER } from '../syntax/byte-classes.ts';
import { forEachToken, readToken } from '../syntax/tokenizer.ts';

/**
 * Returns the byte offset just after the last token of each statement in a valid query. Empty statements are skipped,
 * as in the parser.
 */
export function findStatementEnds(sql: Uint8Array): readonly number[] {
  const ends: number[] = [];
  let end: number | null = null;
  // Semicolons also occur inside a statement: between the parenthesized actions of CREATE RULE, and within BEGIN ATOMIC
  // … END. Only a semicolon at depth 0 ends a statement.
  let depth = 0;
  let previous = '';
  forEachToken(sql, sql.length, (byteClass, from, to) => {
    const isShortWord = byteClass === BYTE_CLASS_IDENTIFIER && to - from <= 'atomic'.length;
    const text = isShortWord ? readToken(sql, from, to).text : String.fromCharCode(sql[from]!);
    if (text === '(' || (text === 'atomic' && previous === 'begin')) depth += 1;
    if (text === ')' || (text === 'end' && depth > 0 && (previous === ';' || previous === 'atomic'))) depth -= 1;
    previous = text;
    if (text !== ';' || depth > 0) end = to;
    else if (end !== null) {
      ends.push(end);
      end = null;
    }
  });
  return end === null ? ends : [...ends, end];
}
