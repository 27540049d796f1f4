// Backend (server to client) messages: decoders for the messages that the proxy reads, and encoders for the messages
// that the proxy generates.

import { MessageReader, MessageWriter } from './bytes.ts';
import { FRAME_HEADER_BYTES, ProtocolError } from './frames.ts';
import { BackendMessageType, type TransactionStatus } from './types.ts';

/** Type OID of `text`, the only column type in results that the proxy generates. */
export const TEXT_OID = 25;

const emptyMessage = (type: number): Buffer => new MessageWriter().frame(type);

export const PARSE_COMPLETE: Buffer = emptyMessage(BackendMessageType.parseComplete);
export const BIND_COMPLETE: Buffer = emptyMessage(BackendMessageType.bindComplete);
export const CLOSE_COMPLETE: Buffer = emptyMessage(BackendMessageType.closeComplete);
export const NO_DATA: Buffer = emptyMessage(BackendMessageType.noData);
export const EMPTY_QUERY_RESPONSE: Buffer = emptyMessage(BackendMessageType.emptyQueryResponse);

export const READY_FOR_QUERY: Readonly<Record<TransactionStatus, Buffer>> = {
  I: new MessageWriter().byte(0x49).frame(BackendMessageType.readyForQuery),
  T: new MessageWriter().byte(0x54).frame(BackendMessageType.readyForQuery),
  E: new MessageWriter().byte(0x45).frame(BackendMessageType.readyForQuery),
};

export const AUTHENTICATION_OK: Buffer = new MessageWriter().int32(0).frame(BackendMessageType.authentication);

/** An authentication request from the server. */
export type AuthenticationRequest =
  | { readonly kind: 'ok' }
  | { readonly kind: 'sasl'; readonly mechanisms: readonly string[] }
  | { readonly kind: 'saslContinue'; readonly data: Buffer }
  | { readonly kind: 'saslFinal'; readonly data: Buffer }
  | { readonly kind: 'cleartext' }
  | { readonly kind: 'md5'; readonly salt: Buffer }
  | { readonly kind: 'unsupported'; readonly code: number };

export function readAuthentication(frame: Buffer, start = 0, end: number = frame.length): AuthenticationRequest {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  const code = reader.int32();
  switch (code) {
    case 0:
      return { kind: 'ok' };
    case 3:
      return { kind: 'cleartext' };
    case 5:
      return { kind: 'md5', salt: reader.bytes(4) };
    case 10: {
      const mechanisms: string[] = [];
      for (let name = reader.cstring(); name !== ''; name = reader.cstring()) mechanisms.push(name);
      return { kind: 'sasl', mechanisms };
    }
    case 11:
      return { kind: 'saslContinue', data: reader.rest() };
    case 12:
      return { kind: 'saslFinal', data: reader.rest() };
    default:
      return { kind: 'unsupported', code };
  }
}

export function encodeAuthenticationCleartextPassword(): Buffer {
  return new MessageWriter().int32(3).frame(BackendMessageType.authentication);
}

export function encodeAuthenticationMd5(salt: Buffer): Buffer {
  return new MessageWriter().int32(5).raw(salt).frame(BackendMessageType.authentication);
}

export function encodeAuthenticationSasl(mechanisms: readonly string[]): Buffer {
  const writer = new MessageWriter().int32(10);
  for (const name of mechanisms) writer.cstring(name);
  return writer.byte(0).frame(BackendMessageType.authentication);
}

export function encodeAuthenticationSaslContinue(data: Buffer): Buffer {
  return new MessageWriter().int32(11).raw(data).frame(BackendMessageType.authentication);
}

export function encodeAuthenticationSaslFinal(data: Buffer): Buffer {
  return new MessageWriter().int32(12).raw(data).frame(BackendMessageType.authentication);
}

/** Identifies a backend in a CancelRequest. The secret has 4 bytes in protocol 3.0, and 4 to 256 in 3.2. */
export interface BackendCancelKey {
  readonly processId: number;
  readonly secret: Buffer;
}

export function readBackendKeyData(frame: Buffer, start = 0, end: number = frame.length): BackendCancelKey {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  const processId = reader.int32();
  const secret = Buffer.from(reader.rest());
  if (secret.length < 4 || secret.length > 256) throw new ProtocolError(`cancel key of ${secret.length} bytes`);
  return { processId, secret };
}

export function encodeBackendKeyData(key: BackendCancelKey): Buffer {
  return new MessageWriter().int32(key.processId).raw(key.secret).frame(BackendMessageType.backendKeyData);
}

/**
 * Decodes a ParameterStatus. The value is in the client's encoding, so it is decoded as latin1 (one character per byte)
 * to preserve its bytes.
 */
export function readParameterStatus(
  frame: Buffer,
  start = 0,
  end: number = frame.length,
): { name: string; value: string } {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  return { name: reader.cstring(), value: reader.cstring('latin1') };
}

export function encodeParameterStatus(name: string, value: string): Buffer {
  return new MessageWriter()
    .cstring(name)
    .cstring(Buffer.from(value, 'latin1'))
    .frame(BackendMessageType.parameterStatus);
}

/** Returns the transaction status of a ReadyForQuery. */
export function readReadyForQuery(frame: Buffer, start = 0): TransactionStatus {
  const status = frame[start + FRAME_HEADER_BYTES];
  if (status === 0x49) return 'I';
  if (status === 0x54) return 'T';
  if (status === 0x45) return 'E';
  throw new ProtocolError(`transaction status ${status}`);
}

export function encodeCommandComplete(tag: string): Buffer {
  return new MessageWriter().cstring(tag).frame(BackendMessageType.commandComplete);
}

/** Encodes a RowDescription in which every column has the same type. `size` is pg_type.typlen. */
export function encodeRowDescription(
  columns: readonly string[],
  type: { oid: number; size: number } = { oid: TEXT_OID, size: -1 },
): Buffer {
  const writer = new MessageWriter().int16(columns.length);
  for (const name of columns)
    writer.cstring(name).int32(0).int16(0).int32(type.oid).int16(type.size).int32(-1).int16(0);
  return writer.frame(BackendMessageType.rowDescription);
}

/** One column of a RowDescription. `table` and `attribute` are 0 unless the column comes straight from a table. */
export interface ResultColumn {
  readonly table: number;
  readonly attribute: number;
  readonly typeOid: number;
}

export function readRowDescription(frame: Buffer, start = 0, end: number = frame.length): ResultColumn[] {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  return Array.from({ length: reader.int16() }, () => {
    reader.cstring();
    const column = { table: reader.int32(), attribute: reader.int16(), typeOid: reader.int32() };
    // Skip the type's length and modifier, and the format.
    reader.int16();
    reader.int32();
    reader.int16();
    return column;
  });
}

export function encodeParameterDescription(types: readonly number[]): Buffer {
  const writer = new MessageWriter().int16(types.length);
  for (const oid of types) writer.int32(oid);
  return writer.frame(BackendMessageType.parameterDescription);
}

export function encodeDataRow(values: readonly (string | null)[]): Buffer {
  return new MessageWriter().textValues(values).frame(BackendMessageType.dataRow);
}

/**
 * Returns the columns of a DataRow as strings, with null for SQL NULL. This copies the data, so use it only for the
 * small results of internal queries.
 */
export function readDataRow(frame: Buffer, start = 0, end: number = frame.length): (string | null)[] {
  // The row is parsed here instead of by `readDataRowAsBuffers`, because `readDataRow` runs for every internal query
  // and must be fast.

  let offset = start + FRAME_HEADER_BYTES + 2;
  if (offset > end) throw new ProtocolError('a DataRow is cut off');
  const values = new Array<string | null>(Math.max(0, frame.readInt16BE(offset - 2)));
  for (let i = 0; i < values.length; i++) {
    const length = offset + 4 > end ? Number.POSITIVE_INFINITY : frame.readInt32BE(offset);
    offset += 4;
    if (offset + length > end) throw new ProtocolError('a DataRow is cut off');
    values[i] = length < 0 ? null : frame.toString('utf8', offset, offset + length);
    offset += Math.max(0, length);
  }
  return values;
}

/** Returns the columns of a DataRow as raw bytes, with null for SQL NULL. */
export function readDataRowAsBuffers(frame: Buffer, start = 0, end: number = frame.length): (Buffer | null)[] {
  const reader = new MessageReader(frame, start + FRAME_HEADER_BYTES, end);
  return Array.from({ length: reader.int16() }, () => {
    const length = reader.int32();
    return length < 0 ? null : reader.bytes(length);
  });
}

/**
 * Encodes the response to a client that requested a newer minor version or unknown protocol options (`_pq_.…`).
 * `newestMinor` is the newest supported minor version of protocol 3.
 */
export function encodeNegotiateProtocolVersion(newestMinor: number, unknownOptions: readonly string[]): Buffer {
  const writer = new MessageWriter().int32((3 << 16) | newestMinor).int32(unknownOptions.length);
  for (const option of unknownOptions) writer.cstring(option);
  return writer.frame(BackendMessageType.negotiateProtocolVersion);
}
