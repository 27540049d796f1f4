// The protocol messages that only tests encode or decode.

import { FRAME_HEADER_BYTES, FrontendMessageType, MessageReader, MessageWriter } from '@understudy/wire';

interface ParseMessage {
  readonly name: string;
  readonly text: string;
  /** The parameter type OIDs that the client specified. */
  readonly parameterTypes: readonly number[];
}

export function readParse(frame: Buffer): ParseMessage {
  const reader = new MessageReader(frame, FRAME_HEADER_BYTES, frame.length);
  const name = reader.cstring('latin1');
  const text = reader.cstring();
  const count = reader.int16();
  const parameterTypes: number[] = [];
  for (let i = 0; i < count; i++) parameterTypes.push(reader.int32());
  return { name, text, parameterTypes };
}

export function encodeCopyFail(reason: string): Buffer {
  return new MessageWriter().cstring(reason).frame(FrontendMessageType.copyFail);
}

/** Returns the result in a FunctionCallResponse as raw bytes, or null for SQL NULL. */
export function readFunctionCallResponse(frame: Buffer): Buffer | null {
  const reader = new MessageReader(frame, FRAME_HEADER_BYTES, frame.length);
  const length = reader.int32();
  return length < 0 ? null : reader.bytes(length);
}

export const GSSENC_REQUEST: Buffer = new MessageWriter().int32(80877104).startupPacket();
