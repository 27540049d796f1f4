// JSON encoding for data that contains LSNs. JSON has no bigint, so an LSN is written as a prefixed string.

import { formatLsn, parseLsn } from './lsn.ts';

const LSN_MARK = 'lsn:';
/** Escapes an ordinary string that happens to start with one of the two prefixes. */
const TEXT_MARK = 'text:';

/** Serializes plain data as JSON. Every bigint is treated as an LSN. */
export function encodeState(value: unknown): string {
  return JSON.stringify(value, (_key, v: unknown) => marked(v), 2);
}

/**
 * Parses the output of `encodeState`.
 *
 * @throws SyntaxError or RangeError if the text is malformed.
 */
export function decodeState(text: string): unknown {
  return JSON.parse(text, (_key, v: unknown) => unmarked(v));
}

function marked(value: unknown): unknown {
  if (typeof value === 'bigint') return `${LSN_MARK}${formatLsn(value)}`;
  if (typeof value !== 'string') return value;
  return value.startsWith(LSN_MARK) || value.startsWith(TEXT_MARK) ? `${TEXT_MARK}${value}` : value;
}

function unmarked(value: unknown): unknown {
  if (typeof value !== 'string') return value;
  if (value.startsWith(LSN_MARK)) return parseLsn(value.slice(LSN_MARK.length));
  return value.startsWith(TEXT_MARK) ? value.slice(TEXT_MARK.length) : value;
}
