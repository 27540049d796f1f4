// JSON encoding for data that contains LSNs. JSON has no bigint, so an LSN is written as a prefixed string.

import { formatLsn, parseLsn } from './lsn.ts';

const LSN_PREFIX = 'lsn:';
/** Prepended to an ordinary string that happens to start with `lsn:` or `text:`, so that it is not misread. */
const ESCAPE_PREFIX = 'text:';

/** Serializes plain data as JSON. Every bigint is treated as an LSN. */
export function stringifyWithLsns(value: unknown): string {
  return JSON.stringify(value, (_key, v: unknown) => encodeValue(v), 2);
}

/**
 * Parses the output of `stringifyWithLsns`.
 *
 * @throws SyntaxError or RangeError if the text is malformed.
 */
export function parseJsonWithLsns(text: string): unknown {
  return JSON.parse(text, (_key, v: unknown) => decodeValue(v));
}

function encodeValue(value: unknown): unknown {
  if (typeof value === 'bigint') return `${LSN_PREFIX}${formatLsn(value)}`;
  if (typeof value !== 'string') return value;
  return value.startsWith(LSN_PREFIX) || value.startsWith(ESCAPE_PREFIX) ? `${ESCAPE_PREFIX}${value}` : value;
}

function decodeValue(value: unknown): unknown {
  if (typeof value !== 'string') return value;
  if (value.startsWith(LSN_PREFIX)) return parseLsn(value.slice(LSN_PREFIX.length));
  return value.startsWith(ESCAPE_PREFIX) ? value.slice(ESCAPE_PREFIX.length) : value;
}
