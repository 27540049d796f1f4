// Frontend (client to server) messages: decoders for the messages that the proxy reads, and encoders for the messages
// that the proxy generates. Statement and portal names are decoded as latin1 (one character per byte), which preserves
// their bytes in any encoding.

import { allocateFrame, MessageReader, MessageWriter } from './bytes.ts';
import { FRAME_HEADER_BYTES, ProtocolError } from './frames.ts';
import { FrontendMessageType } from './types.ts';

export interface BindMessageNames {
  readonly portal: string;
  readonly statement: string;
}

export interface DescribeOrCloseTarget {
  readonly kind: 'statement' | 'portal';
  readonly name: string;
}

export interface ExecuteMessage {
  readonly portal: string;
  /** 0 means all rows. */
  readonly maxRows: number;
}

const bodyReader = (frame: Buffer, start: number, end: number): MessageReader =>
  new MessageReader(frame, start + FRAME_HEADER_BYTES, end);

/** Returns the text of a Query message. */
export function readQuery(frame: Buffer, start = 0, end: number = frame.length): string {
  return bodyReader(frame, start, end).cstring();
}

export function readBindNames(frame: Buffer, start = 0, end: number = frame.length): BindMessageNames {
  const portal = readName(frame, start + FRAME_HEADER_BYTES, end);
  return { portal, statement: readName(frame, start + FRAME_HEADER_BYTES + portal.length + 1, end) };
}

/** Returns the name of a statement or portal at `at`, with one character for each byte. Throws ProtocolError. */
export function readName(frame: Buffer, at: number, end: number): string {
  return at < end && frame[at] === 0 ? '' : frame.toString('latin1', at, skipName(frame, at, end) - 1);
}

/** Returns the target of a Describe or Close message. */
export function readDescribeOrCloseTarget(frame: Buffer, start = 0, end: number = frame.length): DescribeOrCloseTarget {
  const kind = frame[start + FRAME_HEADER_BYTES];
  if (kind !== 0x53 && kind !== 0x50)
    throw new ProtocolError(`a message names neither a statement nor a portal: ${kind}`);
  return { kind: kind === 0x53 ? 'statement' : 'portal', name: readName(frame, start + FRAME_HEADER_BYTES + 1, end) };
}

export function readExecute(frame: Buffer, start = 0, end: number = frame.length): ExecuteMessage {
  const reader = bodyReader(frame, start, end);
  return { portal: reader.cstring('latin1'), maxRows: reader.int32() };
}

export function readSaslInitialResponse(
  frame: Buffer,
  start = 0,
  end: number = frame.length,
): { mechanism: string; data: Buffer } {
  const reader = bodyReader(frame, start, end);
  const mechanism = reader.cstring();
  const length = reader.int32();
  return { mechanism, data: length < 0 ? Buffer.alloc(0) : reader.bytes(length) };
}

/** Returns the body of a SASLResponse message. */
export function readSaslResponse(frame: Buffer, start = 0, end: number = frame.length): Buffer {
  return bodyReader(frame, start, end).rest();
}

const latin1 = (name: string): Buffer => Buffer.from(name, 'latin1');

export function encodeQuery(text: string): Buffer {
  return new MessageWriter().cstring(text).frame(FrontendMessageType.query);
}

export function encodeParse(name: string, text: string, parameterTypes: readonly number[] = []): Buffer {
  const writer = new MessageWriter().cstring(latin1(name)).cstring(text).int16(parameterTypes.length);
  for (const oid of parameterTypes) writer.int32(oid);
  return writer.frame(FrontendMessageType.parse);
}

/**
 * Encodes a Parse with a new statement name. `textAndParameterTypes` holds the bytes that follow the name in the
 * original Parse message.
 */
export function encodeParseWithName(name: string, textAndParameterTypes: Buffer): Buffer {
  return new MessageWriter().cstring(latin1(name)).raw(textAndParameterTypes).frame(FrontendMessageType.parse);
}

/** Returns a Parse of the unnamed statement, without parameter types, for the text of the Query in `chunk`. */
export function convertQueryToParse(chunk: Buffer, start: number, end: number): Buffer {
  const parse = allocateFrame(FrontendMessageType.parse, end - start + 3);
  chunk.copy(parse, FRAME_HEADER_BYTES + 1, start + FRAME_HEADER_BYTES, end);
  parse[FRAME_HEADER_BYTES] = parse[parse.length - 2] = parse[parse.length - 1] = 0;
  return parse;
}

/** Returns the offset at which a Bind message's parameters start, after the portal and statement names. */
export function findBindParametersOffset(chunk: Buffer, start: number, end: number): number {
  return skipName(chunk, skipName(chunk, start + FRAME_HEADER_BYTES, end), end);
}

/**
 * Returns the offset after the zero-terminated name at `from`. Names are short or empty, so a loop is faster than
 * `indexOf`. Throws ProtocolError.
 */
export function skipName(chunk: Buffer, from: number, end: number): number {
  for (let at = from; at < end; at++) if (chunk[at] === 0) return at + 1;
  throw new ProtocolError('a string of the message has no end');
}

/** Returns the parameters of a Bind, as views of the chunk. Null is SQL NULL. Throws ProtocolError. */
export function readBindParameters(
  chunk: Buffer,
  start: number,
  end: number,
): { value: Buffer | null; isBinary: boolean }[] {
  const reader = new MessageReader(chunk, skipName(chunk, skipName(chunk, start + FRAME_HEADER_BYTES, end), end), end);
  const formats = Array.from({ length: reader.int16() & 0xffff }, () => reader.int16());
  return Array.from({ length: reader.int16() & 0xffff }, (_, i) => {
    const length = reader.int32();
    return { value: length < 0 ? null : reader.bytes(length), isBinary: (formats[i] ?? formats[0]) === 1 };
  });
}

/** Encodes a Bind with text parameters and text results. Null is SQL NULL. */
export function encodeBind(portal: string, statement: string, values: readonly (string | null)[] = []): Buffer {
  return new MessageWriter()
    .cstring(latin1(portal))
    .cstring(latin1(statement))
    .int16(0)
    .textValues(values)
    .int16(0)
    .frame(FrontendMessageType.bind);
}

export function encodeDescribe(target: DescribeOrCloseTarget): Buffer {
  return encodeDescribeOrClose(FrontendMessageType.describe, target);
}

export function encodeClose(target: DescribeOrCloseTarget): Buffer {
  return encodeDescribeOrClose(FrontendMessageType.close, target);
}

function encodeDescribeOrClose(type: number, target: DescribeOrCloseTarget): Buffer {
  return new MessageWriter()
    .byte(target.kind === 'statement' ? 0x53 : 0x50)
    .cstring(latin1(target.name))
    .frame(type);
}

export function encodeExecute(portal = '', maxRows = 0): Buffer {
  return new MessageWriter().cstring(latin1(portal)).int32(maxRows).frame(FrontendMessageType.execute);
}

export function encodeSaslInitialResponse(mechanism: string, data: Buffer): Buffer {
  return new MessageWriter().cstring(mechanism).int32(data.length).raw(data).frame(FrontendMessageType.password);
}

export function encodeSaslResponse(data: Buffer): Buffer {
  return new MessageWriter().raw(data).frame(FrontendMessageType.password);
}

export const SYNC: Buffer = new MessageWriter().frame(FrontendMessageType.sync);
export const FLUSH: Buffer = new MessageWriter().frame(FrontendMessageType.flush);
export const TERMINATE: Buffer = new MessageWriter().frame(FrontendMessageType.terminate);
