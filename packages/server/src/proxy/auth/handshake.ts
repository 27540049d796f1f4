// Handles the first packets of a client connection: SSLRequest, GSSENCRequest or direct TLS, followed by a startup
// message or a cancel request.

import type { Socket } from 'node:net';
import {
  protocolViolationError,
  type RouterFailure,
  readNextChunk,
  tlsRequiredError,
  unsupportedProtocolError,
} from '@understudy/router';
import {
  type BackendKey,
  InvalidStartupPacket,
  ProtocolError,
  readStartup,
  TLS_HANDSHAKE_BYTE,
  UnsupportedProtocol,
} from '@understudy/wire';
import type { ClientTls } from './client-tls.ts';

/** The client's first request after TLS negotiation. */
export type HandshakeResult =
  | {
      readonly kind: 'startup';
      readonly socket: Socket;
      readonly minor: number;
      readonly parameters: ReadonlyMap<string, string>;
      /** Bytes received after the startup message. */
      readonly rest: Buffer;
    }
  | { readonly kind: 'cancel'; readonly socket: Socket; readonly key: BackendKey }
  /** The client violated the protocol or the TLS requirement. */
  | { readonly kind: 'refused'; readonly socket: Socket; readonly failure: RouterFailure }
  /** The client disconnected or timed out. */
  | { readonly kind: 'gone' };

const ENCRYPTION_DENIED = Buffer.from('N');
const SSL_ACCEPTED = Buffer.from('S');

/** Negotiates TLS and reads the startup message or cancel request. The caller is responsible for the timeout. */
export async function performHandshake(raw: Socket, tls: ClientTls | null): Promise<HandshakeResult> {
  let socket = raw;
  let data: Buffer = Buffer.alloc(0);
  /** Each kind of encryption request is allowed only once, so that a client cannot loop forever. */
  const seenRequests = new Set<string>();
  for (;;) {
    if (socket === raw && tls !== null && data[0] === TLS_HANDSHAKE_BYTE && seenRequests.size === 0) {
      // Direct TLS (PostgreSQL 17): there is no SSLRequest, and ALPN identifies the protocol.
      const secured = await tls.upgrade(raw, data, 'alpn-required');
      if (secured === null) return { kind: 'gone' };
      socket = secured;
      data = Buffer.alloc(0);
    }
    let read: ReturnType<typeof readStartup>;
    try {
      read = readStartup(data);
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error;
      if (error instanceof InvalidStartupPacket) {
        // Close without an error message. Such bytes are sent by node-postgres, for example, when a client is ended before it has connected.
        socket.end();
        return { kind: 'gone' };
      }
      const failure =
        error instanceof UnsupportedProtocol
          ? unsupportedProtocolError(error.message)
          : protocolViolationError(error.message);
      return { kind: 'refused', socket, failure };
    }
    if (read.kind === 'partial') {
      const more = await readNextChunk(socket);
      if (more === null) return { kind: 'gone' };
      data = data.length === 0 ? more : Buffer.concat([data, more]);
      continue;
    }
    const { packet } = read;
    const rest = data.subarray(read.bytes);
    switch (packet.kind) {
      case 'startup':
        if (socket === raw && tls?.required) return { kind: 'refused', socket, failure: tlsRequiredError() };
        return { kind: 'startup', socket, minor: packet.minor, parameters: packet.parameters, rest };
      case 'cancel':
        return { kind: 'cancel', socket, key: packet.key };
      case 'ssl':
      case 'gssenc': {
        if (seenRequests.has(packet.kind) || socket !== raw)
          return { kind: 'refused', socket, failure: protocolViolationError(`unexpected ${packet.kind} request`) };
        seenRequests.add(packet.kind);
        // Bytes after the request were sent unencrypted, before the response, and may have been injected by an attacker
        // (CVE-2021-23222).
        if (rest.length > 0)
          return {
            kind: 'refused',
            socket,
            failure: protocolViolationError('received unencrypted data after SSL request'),
          };
        data = Buffer.alloc(0);
        if (packet.kind === 'gssenc' || tls === null) {
          raw.write(ENCRYPTION_DENIED);
          continue;
        }
        raw.write(SSL_ACCEPTED);
        const secured = await tls.upgrade(raw, data, 'alpn-optional');
        if (secured === null) return { kind: 'gone' };
        socket = secured;
      }
    }
  }
}
