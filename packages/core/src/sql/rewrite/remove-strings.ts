// Removes the string constants from a statement before it is displayed, because any of them may hold a password.

import { tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import { decodeUtf8 } from '../syntax/utf8.ts';

const QUOTE = 39;

/**
 * Returns the text with `''` in place of each string constant. The text may be invalid, or cut off in the middle of a
 * constant. A quoted identifier after PASSWORD is replaced too, because it is a password in the wrong kind of quotes.
 */
export function removeStringConstants(sql: Uint8Array): string {
  let text = '';
  let copiedUpTo = 0;
  let previousText = '';
  for (const { kind, start, end, text: tokenText } of tokenizeSqlWithSpans(sql)) {
    // The tokenizer reports the `$` of a parameter as a string, and an unterminated E'' string as a word.
    const isString =
      kind === 'string' ? end - start > 1 : kind === 'word' && end - start > 1 && sql[start + 1] === QUOTE;
    if (isString || (kind === 'quoted-identifier' && previousText === 'password')) {
      text += `${decodeUtf8(sql, copiedUpTo, start)}''`;
      copiedUpTo = end;
    }
    previousText = tokenText;
  }
  return text + decodeUtf8(sql, copiedUpTo, sql.length);
}
