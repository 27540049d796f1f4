// Finds where SQL tokens end, following PostgreSQL's scanner (scan.l). The functions return the offset after the token.
// For an unterminated string, quoted identifier or block comment, they return `end + 1`.

import {
  BYTE_CLASS_DIGIT,
  BYTE_CLASS_IDENTIFIER,
  BYTE_CLASS_WHITESPACE,
  getByteClass,
  IDENTIFIER_BYTE_TABLE,
  toLowerAscii,
} from './byte-classes.ts';

const BACKSLASH = 92;
const DOLLAR_SIGN = 36;
const HYPHEN = 45;
const NEWLINE = 10;
const QUOTE = 39;
const CARRIAGE_RETURN = 13;

/** Skips a `--` comment and returns the offset of the newline that ends it. */
export function skipLineComment(source: Uint8Array, at: number, end: number): number {
  while (at < end && source[at] !== NEWLINE && source[at] !== CARRIAGE_RETURN) at++;
  return at;
}

/** Skips a block comment, including nested ones. */
export function skipBlockComment(source: Uint8Array, at: number, end: number): number {
  let depth = 0;
  while (at < end) {
    const byte = source[at];
    const next = at + 1 < end ? source[at + 1] : 0;
    if (byte === 47 && next === 42) {
      depth++;
      at += 2;
    } else if (byte === 42 && next === 47) {
      depth--;
      at += 2;
      if (depth === 0) return at;
    } else {
      at++;
    }
  }
  return end + 1;
}

/** Returns the end of a quoted identifier, in which `""` is an escaped quote. `at` points to the opening quote. */
export function findQuotedIdentifierEnd(source: Uint8Array, at: number, end: number): number {
  for (at++; at < end; at++) {
    if (source[at] !== 34) continue;
    if (at + 1 < end && source[at + 1] === 34) at++;
    else return at + 1;
  }
  return end + 1;
}

/**
 * Returns the end of a string literal. `at` points to the opening quote or to the `$` of a dollar quote. Strings
 * separated by whitespace that includes a newline form one literal ("quotecontinue" in scan.l).
 * @param hasBackslashEscapes True for E'' strings, in which a backslash escapes the next byte.
 */
export function findStringLiteralEnd(
  source: Uint8Array,
  at: number,
  end: number,
  hasBackslashEscapes: boolean,
): number {
  if (source[at] === DOLLAR_SIGN) return findDollarQuoteEnd(source, at, end);
  for (;;) {
    at = findStringSegmentEnd(source, at, end, hasBackslashEscapes);
    if (at > end) return at;
    const next = findStringContinuation(source, at, end);
    if (next < 0) return at;
    at = next;
  }
}

function findStringSegmentEnd(source: Uint8Array, at: number, end: number, hasBackslashEscapes: boolean): number {
  for (at++; at < end; at++) {
    const byte = source[at];
    if (byte === BACKSLASH && hasBackslashEscapes) at++;
    else if (byte === QUOTE) {
      if (at + 1 < end && source[at + 1] === QUOTE) at++;
      else return at + 1;
    }
  }
  return end + 1;
}

/** Returns the offset of the quote at which a string continues after a newline and any `--` comments, or -1. */
function findStringContinuation(source: Uint8Array, at: number, end: number): number {
  let sawNewline = false;
  while (at < end) {
    const byte = source[at];
    if (byte === QUOTE) return sawNewline ? at : -1;
    if (byte === NEWLINE || byte === CARRIAGE_RETURN) {
      sawNewline = true;
      at++;
    } else if (getByteClass(byte) === BYTE_CLASS_WHITESPACE) at++;
    else if (byte === HYPHEN && at + 1 < end && source[at + 1] === HYPHEN) at = skipLineComment(source, at, end);
    else return -1;
  }
  return -1;
}

/** Returns the offset after `$tag$`, or -1 if no dollar-quote tag starts here. */
export function findDollarTagEnd(source: Uint8Array, at: number, end: number): number {
  const first = at + 1 < end ? source[at + 1] : undefined;
  if (first === DOLLAR_SIGN) return at + 2;
  if (getByteClass(first) !== BYTE_CLASS_IDENTIFIER) return -1;
  for (let i = at + 2; i < end; i++) {
    if (source[i] === DOLLAR_SIGN) return i + 1;
    if (IDENTIFIER_BYTE_TABLE[source[i] as number] !== 1) return -1;
  }
  return -1;
}

function findDollarQuoteEnd(source: Uint8Array, at: number, end: number): number {
  const bodyStart = findDollarTagEnd(source, at, end);
  const tagLength = bodyStart - at;
  for (let i = bodyStart; i + tagLength <= end; i++) {
    if (source[i] !== DOLLAR_SIGN) continue;
    let matched = 1;
    while (matched < tagLength && source[i + matched] === source[at + matched]) matched++;
    if (matched === tagLength) return i + tagLength;
    // A tag contains no inner dollar sign, so the closing tag cannot start within the bytes just matched. Skipping
    // those bytes keeps the search linear.
    i += matched - 1;
  }
  return end + 1;
}

/**
 * Returns the end of a number: decimal with optional fraction and exponent, hexadecimal, octal or binary, with `_`
 * allowed between digits. Trailing letters are not included, because before PostgreSQL 15 `select 1into t` meant
 * `select 1 into t`.
 */
export function findNumberEnd(source: Uint8Array, at: number, end: number): number {
  const radix = source[at] === 48 && at + 2 < end ? getRadix(source[at + 1] as number) : 0;
  if (radix > 0 && isDigitInRadix(radix, source[at + 2] as number)) {
    at += 2;
    while (at < end && (isDigitInRadix(radix, source[at] as number) || source[at] === 95)) at++;
    return at;
  }
  at = skipDigits(source, at, end);
  // In PL/pgSQL, `1..10` is a range rather than the numbers `1.` and `.10`.
  if (at < end && source[at] === 46 && source[at + 1] !== 46) at = skipDigits(source, at + 1, end);
  return skipExponent(source, at, end);
}

function skipDigits(source: Uint8Array, at: number, end: number): number {
  while (
    at < end &&
    (getByteClass(source[at]) === BYTE_CLASS_DIGIT ||
      (source[at] === 95 && at + 1 < end && getByteClass(source[at + 1]) === BYTE_CLASS_DIGIT))
  )
    at++;
  return at;
}

function skipExponent(source: Uint8Array, at: number, end: number): number {
  if (at >= end || toLowerAscii(source[at] as number) !== 101) return at;
  const signLength = source[at + 1] === 43 || source[at + 1] === HYPHEN ? 1 : 0;
  const digitsStart = at + 1 + signLength;
  return digitsStart < end && getByteClass(source[digitsStart]) === BYTE_CLASS_DIGIT
    ? skipDigits(source, digitsStart, end)
    : at;
}

function getRadix(letter: number): number {
  const lowercase = toLowerAscii(letter);
  return lowercase === 120 ? 16 : lowercase === 111 ? 8 : lowercase === 98 ? 2 : 0;
}

function isDigitInRadix(radix: number, byte: number): boolean {
  const lowercase = toLowerAscii(byte);
  if (lowercase >= 97) return radix === 16 && lowercase <= 102;
  return byte >= 48 && byte < 48 + Math.min(radix, 10);
}
