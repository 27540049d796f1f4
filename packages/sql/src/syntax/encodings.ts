// Decides whether a session's SQL can be scanned byte by byte, given its client encoding and string syntax.

/** Client-only encodings whose multibyte characters can contain ASCII bytes (src/include/mb/pg_wchar.h). */
const ASCII_UNSAFE_ENCODINGS: ReadonlySet<string> = new Set([
  'sjis',
  'shiftjis',
  'mskanji',
  'win932',
  'windows932',
  'shiftjis2004',
  'big5',
  'win950',
  'windows950',
  'gbk',
  'win936',
  'windows936',
  'uhc',
  'win949',
  'windows949',
  'gb18030',
  'johab',
]);

/**
 * Returns false if the router cannot reliably find the end of a string literal in the session's SQL. All statements of
 * such a session go to the primary. There are two causes:
 *
 * - The client encoding is one of `ASCII_UNSAFE_ENCODINGS`.
 * - standard_conforming_strings is off, which makes backslash an escape character in plain strings.
 */
export function canScanSqlBytes(clientEncoding: string, standardConformingStrings: string): boolean {
  const name = clientEncoding.toLowerCase().replaceAll(/[^a-z0-9]/g, '');
  return !ASCII_UNSAFE_ENCODINGS.has(name) && standardConformingStrings !== 'off';
}
