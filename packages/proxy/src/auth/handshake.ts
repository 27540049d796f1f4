// Handles the first packets of a client connection: SSLRequest, GSSENCRequest or direct TLS, followed by a startup
// message or a cancel request.

import type { Socket } from 'node:net';
import {
  protocolViolationError,
  type RouterFailure,
  readNextSocketChunk,
  tlsRequiredError,
  unsupportedProtocolError,
} from '@understudy/router';
import {
  type BackendCancelKey,
  InvalidStartupPacketError,
  ProtocolError,
  readStartupPacket,
  TLS_HANDSHAKE_BYTE,
  UnsupportedProtocolError,
} from '@understudy/wire';
import { PEER_PREAMBLE } from '../peers/peer-protocol.ts';
import type { ClientTls } from './client-tls.ts';

/** The client's first request after TLS negotiation. */
export type HandshakeResult =
  | {
      readonly kind: 'startup';
      readonly socket: Socket;
      readonly protocolMinorVersion: number;
      readonly parameters: ReadonlyMap<string, string>;
      /** Bytes received after the startup message. */
      readonly unreadBytes: Buffer;
    }
  | { readonly kind: 'cancel'; readonly socket: Socket; readonly key: BackendCancelKey }
  /** Another proxy wants to connect. It is not authenticated yet. */
  | { readonly kind: 'peer' }
  /** The client violated the protocol or the TLS requirement. */
  | { readonly kind: 'refused'; readonly socket: Socket; readonly failure: RouterFailure }
  /** The client disconnected, timed out, or sent bytes that are not a startup packet. */
  | { readonly kind: 'disconnected' };

const ENCRYPTION_DENIED = Buffer.from('N');
const SSL_ACCEPTED = Buffer.from('S');

/**
 * Negotiates TLS and reads the startup message or cancel request. `buffered` holds bytes that were already read. The
 * caller is responsible for the timeout.
 */
export async function performHandshake(
  plainSocket: Socket,
  tls: ClientTls | null,
  buffered: Buffer,
): Promise<HandshakeResult> {
  let socket = plainSocket;
  let data = buffered;
  /** Each kind of encryption request is allowed only once, so that a client cannot loop forever. */
  const seenRequests = new Set<string>();
  for (;;) {
    if (socket === plainSocket && data.equals(PEER_PREAMBLE)) return { kind: 'peer' };
    if (socket === plainSocket && tls !== null && data[0] === TLS_HANDSHAKE_BYTE && seenRequests.size === 0) {
      // Direct TLS (PostgreSQL 17): there is no SSLRequest, and ALPN identifies the protocol.
      const tlsSocket = await tls.upgrade(plainSocket, data, 'alpn-required');
      if (tlsSocket === null) return refuseTls(plainSocket);
      socket = tlsSocket;
      data = Buffer.alloc(0);
    }
    let parsed: ReturnType<typeof readStartupPacket>;
    try {
      parsed = readStartupPacket(data);
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error;
      if (error instanceof InvalidStartupPacketError) {
        // The bytes are not a startup packet, so close without an error message. node-postgres, for example, sends such
        // bytes when a client is ended before it has connected.
        return { kind: 'disconnected' };
      }
      const failure =
        error instanceof UnsupportedProtocolError
          ? unsupportedProtocolError(error.message)
          : protocolViolationError(error.message);
      return { kind: 'refused', socket, failure };
    }
    if (parsed.kind === 'partial') {
      const chunk = await readNextSocketChunk(socket);
      if (chunk === null) return { kind: 'disconnected' };
      data = data.length === 0 ? chunk : Buffer.concat([data, chunk]);
      continue;
    }
    const { packet } = parsed;
    const unreadBytes = data.subarray(parsed.bytes);
    switch (packet.kind) {
      case 'startup':
        if (socket === plainSocket && tls?.required) return { kind: 'refused', socket, failure: tlsRequiredError() };
        return {
          kind: 'startup',
          socket,
          protocolMinorVersion: packet.minor,
          parameters: packet.parameters,
          unreadBytes,
        };
      case 'cancel':
        return { kind: 'cancel', socket, key: packet.key };
      case 'ssl':
      case 'gssenc': {
        if (seenRequests.has(packet.kind) || socket !== plainSocket)
          return { kind: 'refused', socket, failure: protocolViolationError(`unexpected ${packet.kind} request`) };
        seenRequests.add(packet.kind);
        // Bytes after the request were sent unencrypted, before the response, and may have been injected by an attacker
        // (CVE-2021-23214).
        if (unreadBytes.length > 0)
          return {
            kind: 'refused',
            socket,
            failure: protocolViolationError('received unencrypted data after SSL request'),
          };
        data = Buffer.alloc(0);
        if (packet.kind === 'gssenc' || tls === null) {
          plainSocket.write(ENCRYPTION_DENIED);
          continue;
        }
        plainSocket.write(SSL_ACCEPTED);
        const tlsSocket = await tls.upgrade(plainSocket, data, 'alpn-optional');
        if (tlsSocket === null) return refuseTls(plainSocket);
        socket = tlsSocket;
      }
    }
  }
}

/** The refusal is only logged, because the client could not read an error. */
function refuseTls(socket: Socket): HandshakeResult {
  return { kind: 'refused', socket: socket.destroy(), failure: protocolViolationError('the TLS handshake failed') };
}
