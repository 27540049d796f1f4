// Encodes an unnamed extended-protocol query (Parse, Bind, Describe, Execute, Sync) into a single buffer for
// `FastQuery`.

import { FrontendMessageType, frontend } from '@understudy/wire';

/** A parameter value in wire form: text, bytes or null. */
export type EncodedParameter = string | Buffer | null;

/** Maximum number of UTF-8 bytes for one UTF-16 code unit. */
const MAX_BYTES_PER_CODE_UNIT = 3;
/** Fixed size of a Bind: type, length, two empty names and three counts. */
const BIND_FIXED_BYTES = 1 + 4 + 2 + 6;
/** Limits of the Parse message cache: the number of texts, and the length of one text. */
const MAX_CACHED_TEXTS = 2_000;
const MAX_CACHED_TEXT_LENGTH = 16 * 1024;

const parseCache = new Map<string, Buffer>();
/** Describe and Execute (all rows) of the unnamed portal, followed by Sync. */
const DESCRIBE_EXECUTE_SYNC = Buffer.concat([
  frontend.encodeDescribe({ kind: 'portal', name: '' }),
  frontend.encodeExecute(),
  frontend.SYNC,
]);

/** True if the Parse message for this text is cached. */
export function isParseMessageCached(text: string): boolean {
  return parseCache.has(text);
}

function getParseMessage(text: string): Buffer {
  let parse = parseCache.get(text);
  if (parse !== undefined) return parse;
  parse = frontend.encodeParse('', text);
  if (text.length > MAX_CACHED_TEXT_LENGTH) return parse;
  if (parseCache.size >= MAX_CACHED_TEXTS) parseCache.clear();
  parseCache.set(text, parse);
  return parse;
}

/**
 * Encodes all messages of one unnamed query into one buffer. Values of type Buffer are sent in binary format, and all
 * other values in text format. Results are requested in text format.
 */
export function encodeQuery(text: string, values: readonly EncodedParameter[]): Buffer {
  const parse = getParseMessage(text);
  let capacity = parse.length + BIND_FIXED_BYTES + values.length * 6 + DESCRIBE_EXECUTE_SYNC.length;
  for (const value of values)
    if (value !== null) capacity += typeof value === 'string' ? value.length * MAX_BYTES_PER_CODE_UNIT : value.length;
  const bytes = Buffer.allocUnsafe(capacity);
  let offset = parse.copy(bytes);
  const bindStart = offset;
  bytes[offset] = FrontendMessageType.bind;
  bytes.writeUInt16BE(0, offset + 5);
  offset = bytes.writeUInt16BE(values.length, offset + 7);
  for (const value of values) offset = bytes.writeUInt16BE(value instanceof Buffer ? 1 : 0, offset);
  offset = bytes.writeUInt16BE(values.length, offset);
  for (const value of values) offset = writeValue(bytes, offset, value);
  offset = bytes.writeUInt16BE(0, offset);
  bytes.writeInt32BE(offset - bindStart - 1, bindStart + 1);
  offset += DESCRIBE_EXECUTE_SYNC.copy(bytes, offset);
  return bytes.subarray(0, offset);
}

/** Writes one length-prefixed parameter and returns the offset after it. */
function writeValue(bytes: Buffer, offset: number, value: EncodedParameter): number {
  if (value === null) return bytes.writeInt32BE(-1, offset);
  const length = typeof value === 'string' ? bytes.write(value, offset + 4, 'utf8') : value.copy(bytes, offset + 4);
  bytes.writeInt32BE(length, offset);
  return offset + 4 + length;
}
