// The packets that start a connection: SSLRequest, GSSENCRequest, CancelRequest and StartupMessage. Unlike other
// messages, they have no type byte.
//
// Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-START-UP

import type { BackendCancelKey } from './backend.ts';
import { MessageReader, MessageWriter } from './bytes.ts';
import { ProtocolError } from './frames.ts';

/** PostgreSQL's MAX_STARTUP_PACKET_LENGTH (src/include/libpq/pqcomm.h). */
export const MAX_STARTUP_BYTES = 10_000;

/** The newest supported minor version of protocol 3. Version 3.1 was never used. */
export const LATEST_PROTOCOL_MINOR = 2;

const SSL_REQUEST_CODE = 80877103;
const GSSENC_REQUEST_CODE = 80877104;
const CANCEL_REQUEST_CODE = 80877102;

/**
 * The first byte of a TLS ClientHello. A connection that starts with this byte uses direct TLS, without an SSLRequest.
 */
export const TLS_HANDSHAKE_BYTE = 0x16;

export type StartupPacket =
  | { readonly kind: 'ssl' }
  | { readonly kind: 'gssenc' }
  | { readonly kind: 'cancel'; readonly key: BackendCancelKey }
  | { readonly kind: 'startup'; readonly minor: number; readonly parameters: ReadonlyMap<string, string> };

export type StartupReadResult =
  /** More bytes are needed. */
  { readonly kind: 'partial' } | { readonly kind: 'packet'; readonly packet: StartupPacket; readonly bytes: number };

/**
 * Thrown for bytes that are not a startup packet at all. PostgreSQL closes such a connection without sending an error,
 * because the peer would not understand one.
 */
export class InvalidStartupPacketError extends ProtocolError {}

/** Thrown for an unsupported protocol version. PostgreSQL reports this with SQLSTATE 0A000. */
export class UnsupportedProtocolError extends ProtocolError {
  constructor(code: number) {
    super(
      `unsupported frontend protocol ${code >>> 16}.${code & 0xffff}: server supports 3.0 to 3.${LATEST_PROTOCOL_MINOR}`,
    );
  }
}

/**
 * Reads one startup-phase packet from the start of `data`. Throws ProtocolError as soon as the bytes cannot be a valid
 * packet.
 */
export function readStartupPacket(data: Buffer): StartupReadResult {
  if (data.length < 4) return { kind: 'partial' };
  const bytes = data.readInt32BE(0);
  if (bytes < 8 || bytes > MAX_STARTUP_BYTES) throw new InvalidStartupPacketError('invalid length of startup packet');
  if (data.length < 8) return { kind: 'partial' };
  const code = data.readInt32BE(4);
  if (!isSupportedCode(code)) throw new UnsupportedProtocolError(code);
  if (data.length < bytes) return { kind: 'partial' };
  return { kind: 'packet', packet: readPacket(code, new MessageReader(data, 8, bytes)), bytes };
}

function isSupportedCode(code: number): boolean {
  return code >>> 16 === 3 || code === SSL_REQUEST_CODE || code === GSSENC_REQUEST_CODE || code === CANCEL_REQUEST_CODE;
}

function readPacket(code: number, reader: MessageReader): StartupPacket {
  if (code === SSL_REQUEST_CODE) return { kind: 'ssl' };
  if (code === GSSENC_REQUEST_CODE) return { kind: 'gssenc' };
  if (code === CANCEL_REQUEST_CODE) {
    const processId = reader.int32();
    const secret = Buffer.from(reader.rest());
    if (secret.length < 4 || secret.length > 256)
      throw new InvalidStartupPacketError('invalid length of cancel request packet');
    return { kind: 'cancel', key: { processId, secret } };
  }
  const parameters = new Map<string, string>();
  for (let name = reader.cstring(); name !== ''; name = reader.cstring()) parameters.set(name, reader.cstring());
  if (reader.remaining > 0) throw new ProtocolError('invalid startup packet layout: expected terminator as last byte');
  return { kind: 'startup', minor: code & 0xffff, parameters };
}

/** The negotiated minor version, the unrecognized options, and whether NegotiateProtocolVersion must be sent. */
export interface ProtocolNegotiation {
  readonly minor: number;
  readonly unknownOptions: readonly string[];
  readonly mustNotifyClient: boolean;
}

/**
 * Negotiates the protocol version and options. Parameters named `_pq_.…` request protocol extensions, none of which is
 * supported.
 */
export function negotiateProtocol(minor: number, parameters: ReadonlyMap<string, string>): ProtocolNegotiation {
  const unknownOptions = [...parameters.keys()].filter(name => name.startsWith('_pq_.'));
  const negotiatedMinor = Math.min(minor, LATEST_PROTOCOL_MINOR);
  return {
    minor: negotiatedMinor,
    unknownOptions,
    mustNotifyClient: minor > LATEST_PROTOCOL_MINOR || unknownOptions.length > 0,
  };
}

export function encodeStartupMessage(parameters: ReadonlyMap<string, string>, minor = 0): Buffer {
  const writer = new MessageWriter().int32((3 << 16) | minor);
  for (const [name, value] of parameters) writer.cstring(name).cstring(value);
  return writer.byte(0).startupPacket();
}

export function encodeCancelRequest(key: BackendCancelKey): Buffer {
  return new MessageWriter().int32(CANCEL_REQUEST_CODE).int32(key.processId).raw(key.secret).startupPacket();
}

export const SSL_REQUEST: Buffer = new MessageWriter().int32(SSL_REQUEST_CODE).startupPacket();
