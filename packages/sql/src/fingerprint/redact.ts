// Removes the constants from a statement before it is displayed. Any of them may hold a password, and the placeholders
// of a fingerprint would be taken for real values.

import { tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import { decodeUtf8, toUtf8 } from '../syntax/utf8.ts';
import { fingerprintSql } from './fingerprinter.ts';

const QUOTE = 39;
const MAX_STATEMENT_LENGTH = 1000;

/**
 * Returns the text with `$1`, `$2` and so on in place of its constants and parameters. The text may be invalid, or cut
 * off in the middle of a constant. A quoted identifier after PASSWORD is replaced too, because it is a password in the
 * wrong kind of quotes.
 */
export function replaceConstants(sql: Uint8Array): string {
  let text = '';
  let copiedUpTo = 0;
  let count = 0;
  let previousText = '';
  for (const { kind, start, end, text: tokenText } of tokenizeSqlWithSpans(sql)) {
    // The tokenizer reports an unterminated E'' string as a word.
    const isString = kind === 'string' || (kind === 'word' && end - start > 1 && sql[start + 1] === QUOTE);
    if (isString || kind === 'number' || (kind === 'quoted-identifier' && previousText === 'password')) {
      // A parameter is two adjacent tokens.
      if (count === 0 || start > copiedUpTo) text += `${decodeUtf8(sql, copiedUpTo, start)}$${++count}`;
      copiedUpTo = end;
    }
    previousText = tokenText;
  }
  return text + decodeUtf8(sql, copiedUpTo, sql.length);
}

/** Returns a text of pg_stat_activity without its constants, comments and control characters. */
export function redactStatement(sql: string): string {
  return replaceConstants(toUtf8(fingerprintSql(sql) ?? sql))
    .replace(/[\s\p{Cc}]+/gu, ' ')
    .slice(0, MAX_STATEMENT_LENGTH);
}
