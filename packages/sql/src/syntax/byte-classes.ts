// Lookup tables that classify bytes the way PostgreSQL's scanner does (src/backend/parser/scan.l).

export const BYTE_CLASS_WHITESPACE = 1;
export const BYTE_CLASS_IDENTIFIER = 2;
export const BYTE_CLASS_DIGIT = 3;
export const BYTE_CLASS_OPERATOR = 4;
export const BYTE_CLASS_PUNCTUATION = 5;
export const BYTE_CLASS_SINGLE_QUOTE = 6;
export const BYTE_CLASS_DOUBLE_QUOTE = 7;
export const BYTE_CLASS_DOLLAR = 8;
export const BYTE_CLASS_COLON = 9;
export const BYTE_CLASS_DOT = 10;
export const BYTE_CLASS_SEMICOLON = 11;

function buildByteClassTable(): Uint8Array {
  const classes = new Uint8Array(256).fill(BYTE_CLASS_PUNCTUATION);
  const setClass = (chars: string, byteClass: number): void => {
    for (const char of chars) classes[char.charCodeAt(0)] = byteClass;
  };
  setClass(' \t\n\r\f\v', BYTE_CLASS_WHITESPACE);
  setClass('abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_', BYTE_CLASS_IDENTIFIER);
  setClass('0123456789', BYTE_CLASS_DIGIT);
  setClass('~!@#^&|`?+-*/%<>=', BYTE_CLASS_OPERATOR);
  setClass("'", BYTE_CLASS_SINGLE_QUOTE);
  setClass('"', BYTE_CLASS_DOUBLE_QUOTE);
  setClass('$', BYTE_CLASS_DOLLAR);
  setClass(':', BYTE_CLASS_COLON);
  setClass('.', BYTE_CLASS_DOT);
  setClass(';', BYTE_CLASS_SEMICOLON);
  // Every byte above 127 counts as part of an identifier, whatever character it encodes.
  return classes.fill(BYTE_CLASS_IDENTIFIER, 128);
}

export const BYTE_CLASS_TABLE: Uint8Array = buildByteClassTable();

/** Returns the class of a byte, or 0 for `undefined` (past the end of the input). */
export function getByteClass(byte: number | undefined): number {
  return byte === undefined ? 0 : (BYTE_CLASS_TABLE[byte] as number);
}

/**
 * A lookup table that holds 1 for each byte that may continue an unquoted identifier (letters, digits, `_`, `$` and all
 * bytes above 127), and 0 for all other bytes.
 */
export const IDENTIFIER_BYTE_TABLE: Uint8Array = BYTE_CLASS_TABLE.map(byteClass =>
  byteClass === BYTE_CLASS_IDENTIFIER || byteClass === BYTE_CLASS_DIGIT || byteClass === BYTE_CLASS_DOLLAR ? 1 : 0,
);

/** Converts an ASCII letter to lower case and returns other bytes unchanged. */
export function toLowerAscii(byte: number): number {
  return byte >= 65 && byte <= 90 ? byte + 32 : byte;
}
