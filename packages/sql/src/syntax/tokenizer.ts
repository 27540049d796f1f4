// Splits SQL or PL/pgSQL into tokens. The tokens are used to analyze function bodies and to rewrite statements.

import {
  BYTE_CLASS_DIGIT,
  BYTE_CLASS_DOLLAR,
  BYTE_CLASS_DOT,
  BYTE_CLASS_DOUBLE_QUOTE,
  BYTE_CLASS_IDENTIFIER,
  BYTE_CLASS_OPERATOR,
  BYTE_CLASS_SINGLE_QUOTE,
  BYTE_CLASS_WHITESPACE,
  getByteClass,
  IDENTIFIER_BYTE_TABLE,
} from './byte-classes.ts';
import {
  findDollarTagEnd,
  findNumberEnd,
  findQuotedIdentifierEnd,
  findStringLiteralEnd,
  skipBlockComment,
  skipLineComment,
} from './lexer.ts';
import { decodeUtf8, encodeUtf8, maxUtf8Length } from './utf8.ts';

/**
 * A token of SQL or PL/pgSQL. A `word` is a keyword or unquoted identifier in lower case. For a `quoted-identifier` or
 * a `string`, the token's text is the content without the quotes.
 */
export interface SqlToken {
  readonly kind: 'word' | 'quoted-identifier' | 'string' | 'number' | 'operator' | 'punctuation';
  readonly text: string;
}

const HYPHEN = 45;
const SLASH = 47;
const STAR = 42;

/**
 * Returns the tokens of a text, without comments. Any input is accepted: an unterminated token extends to the end of
 * the text.
 */
export function tokenizeSql(sql: string): readonly SqlToken[] {
  const bytes = new Uint8Array(maxUtf8Length(sql));
  const end = encodeUtf8(sql, bytes);
  // If the text is pure ASCII, byte offsets equal string offsets and no decoding is needed.
  const sliceText =
    end === sql.length
      ? (from: number, to: number) => sql.slice(from, to)
      : (from: number, to: number) => decodeUtf8(bytes, from, to);
  const tokens: SqlToken[] = [];
  forEachToken(bytes, end, (kind, from, to) => tokens.push(createToken(kind, sliceText(from, to))));
  return tokens;
}

/** Returns the token that {@link forEachToken} has found at `sql[from..to)`. */
export const readToken = (sql: Uint8Array, from: number, to: number): SqlToken =>
  createToken(getByteClass(sql[from]), decodeUtf8(sql, from, to));

/** A token with its byte offsets in the text. */
export interface SqlTokenWithSpan extends SqlToken {
  readonly start: number;
  readonly end: number;
}

/** Like {@link tokenizeSql}, but takes UTF-8 bytes and returns each token's offsets. */
export function tokenizeSqlWithSpans(sql: Uint8Array): readonly SqlTokenWithSpan[] {
  const tokens: SqlTokenWithSpan[] = [];
  forEachToken(sql, sql.length, (kind, start, end) =>
    tokens.push({ ...createToken(kind, decodeUtf8(sql, start, end)), start, end }),
  );
  return tokens;
}

/**
 * Calls `onToken` with the offsets of each token in `bytes[0..end)` and the class of its first byte. Takes linear time
 * and allocates nothing. Visits only tokens that begin in `[at..pauseAt)`, and returns the offset at which to continue.
 */
export function forEachToken(
  bytes: Uint8Array,
  end: number,
  onToken: (byteClass: number, from: number, to: number) => void,
  at = 0,
  pauseAt: number = end,
): number {
  while (at < pauseAt) {
    const next = Math.max(at + 1, findTokenEnd(bytes, at, end));
    const byteClass = getByteClass(bytes[at]);
    if (byteClass !== BYTE_CLASS_WHITESPACE && !isComment(bytes, at)) onToken(byteClass, at, Math.min(next, end));
    at = next;
  }
  return at;
}

function findTokenEnd(source: Uint8Array, at: number, end: number): number {
  const byte = source[at] as number;
  const next = source[at + 1];
  switch (getByteClass(byte)) {
    case BYTE_CLASS_IDENTIFIER:
      return findWordEnd(source, at, end);
    case BYTE_CLASS_DIGIT:
      return findNumberEnd(source, at, end);
    case BYTE_CLASS_SINGLE_QUOTE:
      return findStringLiteralEnd(source, at, end, false);
    case BYTE_CLASS_DOUBLE_QUOTE:
      return findQuotedIdentifierEnd(source, at, end);
    case BYTE_CLASS_DOLLAR:
      return findDollarTagEnd(source, at, end) < 0 ? at + 1 : findStringLiteralEnd(source, at, end, false);
    case BYTE_CLASS_OPERATOR:
      if (byte === HYPHEN && next === HYPHEN) return skipLineComment(source, at, end);
      if (byte === SLASH && next === STAR) return skipBlockComment(source, at, end);
      while (at < end && getByteClass(source[at]) === BYTE_CLASS_OPERATOR && !isComment(source, at)) at++;
      return at;
    default:
      return at + 1;
  }
}

const isComment = (source: Uint8Array, at: number): boolean =>
  (source[at] === HYPHEN && source[at + 1] === HYPHEN) || (source[at] === SLASH && source[at + 1] === STAR);

/** Returns the end of a word or, if the word is a string prefix (E'', N'', B'', X''), the end of the string. */
function findWordEnd(source: Uint8Array, at: number, end: number): number {
  const letter = (source[at] as number) | 32;
  if (source[at + 1] === 39 && (letter === 101 || letter === 110 || letter === 98 || letter === 120))
    return findStringLiteralEnd(source, at + 1, end, letter === 101);
  while (at < end && IDENTIFIER_BYTE_TABLE[source[at] as number] === 1) at++;
  return at;
}

function createToken(byteClass: number, text: string): SqlToken {
  switch (byteClass) {
    case BYTE_CLASS_IDENTIFIER:
      return text.endsWith("'")
        ? { kind: 'string', text: unquote(text.slice(1), "'") }
        : { kind: 'word', text: truncateIdentifier(foldIdentifier(text)) };
    case BYTE_CLASS_DIGIT:
      return { kind: 'number', text };
    case BYTE_CLASS_SINGLE_QUOTE:
      return { kind: 'string', text: unquote(text, "'") };
    case BYTE_CLASS_DOUBLE_QUOTE:
      return { kind: 'quoted-identifier', text: truncateIdentifier(unquote(text, '"')) };
    case BYTE_CLASS_DOLLAR:
      return { kind: 'string', text: text.replace(/^\$[^$]*\$|\$[^$]*\$$/g, '') };
    case BYTE_CLASS_OPERATOR:
      return { kind: 'operator', text };
    case BYTE_CLASS_DOT:
    default:
      return { kind: 'punctuation', text };
  }
}

/** Lowercases an unquoted identifier. Only ASCII letters change, as in PostgreSQL with a multibyte encoding. */
export const foldIdentifier = (word: string): string =>
  /[A-Z]/.test(word) ? word.replace(/[A-Z]+/g, letters => letters.toLowerCase()) : word;

/** NAMEDATALEN - 1. PostgreSQL truncates longer identifiers at a character boundary. */
const MAX_NAME_BYTES = 63;

/** Shortens a name to at most `maxBytes` of UTF-8, by default as PostgreSQL does. */
export function truncateIdentifier(name: string, maxBytes: number = MAX_NAME_BYTES): string {
  if (name.length * 3 <= maxBytes) return name;
  const bytes = new Uint8Array(maxUtf8Length(name));
  if (encodeUtf8(name, bytes) <= maxBytes) return name;
  let end = maxBytes;
  while (((bytes[end] as number) & 0xc0) === 0x80) end--;
  return decodeUtf8(bytes, 0, end);
}

const unquote = (text: string, quote: string): string => text.slice(1, -1).replaceAll(quote + quote, quote);
