// Splits SQL or PL/pgSQL into tokens. It is used to analyze function bodies and to rewrite statements.

import { classOf, DIGIT, DOLLAR, DOT, DOUBLE_QUOTE, OPERATOR, SINGLE_QUOTE, SPACE, WORD, WORD_PART } from '../chars.ts';
import { literalEnd, numberEnd, quotedEnd, skipBlockComment, skipLineComment, tagEnd } from '../lexer.ts';
import { decodeUtf8, encodeUtf8, utf8Bound } from '../utf8.ts';

/** A token of SQL or PL/pgSQL. A `word` is a keyword or unquoted identifier in lower case, a `name` is a quoted identifier, `text` is the content of a string literal, and a `mark` is punctuation. */
export interface Token {
  readonly kind: 'word' | 'name' | 'text' | 'number' | 'operator' | 'mark';
  readonly text: string;
}

const HYPHEN = 45;
const SLASH = 47;
const STAR = 42;

/** Returns the tokens of a text, without comments. Any input is accepted: an unterminated token ends with the text. */
export function tokensOf(sql: string): readonly Token[] {
  const bytes = new Uint8Array(utf8Bound(sql));
  const end = encodeUtf8(sql, bytes);
  // If the text is pure ASCII, byte offsets equal string offsets and no decoding is needed.
  const textOf =
    end === sql.length ? (from: number, to: number) => sql.slice(from, to) : (from: number, to: number) => decodeUtf8(bytes, from, to);
  const tokens: Token[] = [];
  scan(bytes, end, (kind, from, to) => tokens.push(tokenOf(kind, textOf(from, to))));
  return tokens;
}

/** A token with its byte offsets in the text. */
export interface PlacedToken extends Token {
  readonly start: number;
  readonly end: number;
}

/** Like {@link tokenizeSql}, but takes UTF-8 bytes and returns each token's offsets. */
export function placedTokensOf(sql: Uint8Array): readonly PlacedToken[] {
  const tokens: PlacedToken[] = [];
  scan(sql, sql.length, (kind, start, end) => tokens.push({ ...tokenOf(kind, decodeUtf8(sql, start, end)), start, end }));
  return tokens;
}

function scan(bytes: Uint8Array, end: number, take: (kind: number, from: number, to: number) => void): void {
  for (let at = 0; at < end; ) {
    const next = Math.max(at + 1, tokenEnd(bytes, at, end));
    const kind = classOf(bytes[at]);
    if (kind !== SPACE && !isComment(bytes, at)) take(kind, at, Math.min(next, end));
    at = next;
  }
}

function tokenEnd(source: Uint8Array, at: number, end: number): number {
  const byte = source[at] as number;
  const next = source[at + 1];
  switch (classOf(byte)) {
    case WORD:
      return wordEnd(source, at, end);
    case DIGIT:
      return numberEnd(source, at, end);
    case SINGLE_QUOTE:
      return literalEnd(source, at, end, false);
    case DOUBLE_QUOTE:
      return quotedEnd(source, at, end);
    case DOLLAR:
      return tagEnd(source, at, end) < 0 ? at + 1 : literalEnd(source, at, end, false);
    case OPERATOR:
      if (byte === HYPHEN && next === HYPHEN) return skipLineComment(source, at, end);
      if (byte === SLASH && next === STAR) return skipBlockComment(source, at, end);
      while (at < end && classOf(source[at]) === OPERATOR && !isComment(source, at)) at++;
      return at;
    default:
      return at + 1;
  }
}

const isComment = (source: Uint8Array, at: number): boolean =>
  (source[at] === HYPHEN && source[at + 1] === HYPHEN) || (source[at] === SLASH && source[at + 1] === STAR);

/** Returns the end of a word or, if the word is a string prefix (E'', N'', B'', X''), the end of the string. */
function wordEnd(source: Uint8Array, at: number, end: number): number {
  const letter = (source[at] as number) | 32;
  if (source[at + 1] === 39 && (letter === 101 || letter === 110 || letter === 98 || letter === 120))
    return literalEnd(source, at + 1, end, letter === 101);
  while (at < end && WORD_PART[source[at] as number] === 1) at++;
  return at;
}

function tokenOf(kind: number, text: string): Token {
  switch (kind) {
    case WORD:
      return text.endsWith("'") ? { kind: 'text', text: unquoted(text.slice(1), "'") } : { kind: 'word', text: cut(folded(text)) };
    case DIGIT:
      return { kind: 'number', text };
    case SINGLE_QUOTE:
      return { kind: 'text', text: unquoted(text, "'") };
    case DOUBLE_QUOTE:
      return { kind: 'name', text: cut(unquoted(text, '"')) };
    case DOLLAR:
      return { kind: 'text', text: text.replace(/^\$[^$]*\$|\$[^$]*\$$/g, '') };
    case OPERATOR:
      return { kind: 'operator', text };
    case DOT:
    default:
      return { kind: 'mark', text };
  }
}

/** In multibyte encodings PostgreSQL folds only ASCII letters. */
const folded = (word: string): string => (/[A-Z]/.test(word) ? word.replace(/[A-Z]+/g, letters => letters.toLowerCase()) : word);

/** NAMEDATALEN - 1. PostgreSQL truncates longer identifiers at a character boundary. */
const MAX_NAME_BYTES = 63;

function cut(name: string): string {
  if (name.length * 3 <= MAX_NAME_BYTES) return name;
  const bytes = new Uint8Array(utf8Bound(name));
  if (encodeUtf8(name, bytes) <= MAX_NAME_BYTES) return name;
  let end = MAX_NAME_BYTES;
  while (((bytes[end] as number) & 0xc0) === 0x80) end--;
  return decodeUtf8(bytes, 0, end);
}

const unquoted = (text: string, quote: string): string => text.slice(1, -1).replaceAll(quote + quote, quote);
