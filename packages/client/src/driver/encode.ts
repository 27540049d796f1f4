// Encodes an unnamed extended-protocol query (Parse, Bind, Describe, Execute, Sync) into a single buffer for
// `FastQuery`.

import { Frontend, frontend } from '@understudy/wire';

/** A parameter value in wire form: text, bytes or null. */
export type WireValue = string | Buffer | null;

/** Maximum number of UTF-8 bytes for one UTF-16 code unit. */
const MAX_BYTES_PER_CODE_UNIT = 3;
/** Fixed size of a Bind: type, length, two empty names and three counts. */
const BIND_BYTES = 1 + 4 + 2 + 6;
/** Limits of the Parse message cache: the number of texts, and the length of one text. */
const MAX_CACHED_TEXTS = 2_000;
const MAX_CACHED_TEXT_LENGTH = 16 * 1024;

const parseCache = new Map<string, Buffer>();
/** Describe and Execute (all rows) of the unnamed portal, followed by Sync. */
const TRAILER = Buffer.concat([frontend.describe({ kind: 'portal', name: '' }), frontend.execute(), frontend.SYNC]);

/** True if the Parse message for this text is cached. */
export function hasCachedParse(text: string): boolean {
  return parseCache.has(text);
}

function getParseMessage(text: string): Buffer {
  let parse = parseCache.get(text);
  if (parse !== undefined) return parse;
  parse = frontend.parse('', text);
  if (text.length > MAX_CACHED_TEXT_LENGTH) return parse;
  if (parseCache.size >= MAX_CACHED_TEXTS) parseCache.clear();
  parseCache.set(text, parse);
  return parse;
}

/**
 * Encodes all messages of one unnamed query into one buffer. Buffers are sent as binary parameters and all other values
 * as text. Results are requested as text.
 */
export function encodeQuery(text: string, values: readonly WireValue[]): Buffer {
  const parse = getParseMessage(text);
  let capacity = parse.length + BIND_BYTES + values.length * 6 + TRAILER.length;
  for (const value of values)
    if (value !== null) capacity += typeof value === 'string' ? value.length * MAX_BYTES_PER_CODE_UNIT : value.length;
  const bytes = Buffer.allocUnsafe(capacity);
  let at = parse.copy(bytes);
  const bind = at;
  bytes[at] = Frontend.bind;
  bytes.writeUInt16BE(0, at + 5);
  at = bytes.writeUInt16BE(values.length, at + 7);
  for (const value of values) at = bytes.writeUInt16BE(value instanceof Buffer ? 1 : 0, at);
  at = bytes.writeUInt16BE(values.length, at);
  for (const value of values) at = writeValue(bytes, at, value);
  at = bytes.writeUInt16BE(0, at);
  bytes.writeInt32BE(at - bind - 1, bind + 1);
  at += TRAILER.copy(bytes, at);
  return bytes.subarray(0, at);
}

/** Writes one length-prefixed parameter and returns the offset after it. */
function writeValue(bytes: Buffer, at: number, value: WireValue): number {
  if (value === null) return bytes.writeInt32BE(-1, at);
  const length = typeof value === 'string' ? bytes.write(value, at + 4, 'utf8') : value.copy(bytes, at + 4);
  bytes.writeInt32BE(length, at);
  return at + 4 + length;
}
