// Checks, without logging in, whether a server accepts connections. This works like libpq's PQping.

import type { Socket } from 'node:net';
import { BackendMessageType, encodeStartupMessage, readErrorFields } from '@understudy/wire';
import { dialServer, readNextSocketChunk, type ServerAddress } from './socket.ts';
import { type BackendTlsCredentials, startBackendTls } from './tls.ts';

/** SQLSTATEs with which a server rejects all connections while it is starting, stopping or recovering from a crash. */
const NOT_ACCEPTING_CODES: ReadonlySet<string> = new Set(['57P01', '57P02', '57P03']);

const pendingPings = new Map<string, Promise<boolean>>();

/**
 * Resolves to true if the server accepts new sessions. Sends a startup message and disconnects at the first response.
 * Concurrent calls for one address share a single attempt.
 *
 * A server that is shutting down rejects new sessions before it terminates existing ones. So if a session was
 * terminated and the server still accepts new ones, the cause was not a shutdown.
 */
export function serverAcceptsConnections(
  address: ServerAddress,
  tls: BackendTlsCredentials | null,
  timeoutMs: number,
): Promise<boolean> {
  const addressKey = `${address.host} ${address.port}`;
  let result = pendingPings.get(addressKey);
  if (result === undefined) {
    result = ping(address, tls, timeoutMs)
      .catch(() => false)
      .finally(() => pendingPings.delete(addressKey));
    pendingPings.set(addressKey, result);
  }
  return result;
}

async function ping(address: ServerAddress, tls: BackendTlsCredentials | null, timeoutMs: number): Promise<boolean> {
  const plainSocket = dialServer(address);
  plainSocket.on('error', () => plainSocket.destroy());
  plainSocket.setTimeout(timeoutMs, () => plainSocket.destroy());
  try {
    const socket: Socket = tls === null ? plainSocket : await startBackendTls(plainSocket, tls);
    socket.on('error', () => plainSocket.destroy());
    socket.write(encodeStartupMessage(new Map([['user', 'nobody']])));
    const response = await readNextSocketChunk(socket);
    if (response === null) return false;
    return response[0] !== BackendMessageType.errorResponse || !NOT_ACCEPTING_CODES.has(readErrorFields(response).code);
  } finally {
    plainSocket.destroy();
  }
}
