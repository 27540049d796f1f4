// Finds out whether a server that has terminated a session is still running.

import type { Socket } from 'node:net';
import { BackendMessageType, encodeStartupMessage, readErrorFields } from '@understudy/wire';
import type { BackendConnectOptions } from './connect-options.ts';
import { dialServer, readNextSocketChunk } from './socket.ts';
import { startBackendTls } from './tls.ts';

/** SQLSTATEs with which a server rejects all connections while it is starting, stopping or recovering from a crash. */
const NOT_ACCEPTING_CODES: ReadonlySet<string> = new Set(['57P01', '57P02', '57P03']);

/** The postmaster's start time in milliseconds since the epoch. */
export const START_TIME_SQL =
  '(extract(epoch FROM pg_catalog.pg_postmaster_start_time()) OPERATOR(pg_catalog.*) 1000)::pg_catalog.int8';

const pendingChecks = new Map<string, Promise<boolean>>();

/**
 * Resolves to true if the server accepts new sessions and has not restarted. Concurrent calls for one run of a server
 * share a single attempt.
 *
 * A server that is shutting down rejects new sessions before it terminates existing ones. So if a session was
 * terminated and the same server still accepts new ones, the cause was not a shutdown. A busy router may learn of the
 * termination so late that the server is up again, so the start times are compared as well.
 *
 * @param startedAtMs The postmaster's start time as the terminated session saw it, or null if that is unknown.
 * @param readStartTime Logs in and reads that time again. If it rejects, for example because the session's database has
 *   been dropped, the server counts as not restarted.
 */
export function isServerStillRunning(
  options: BackendConnectOptions,
  startedAtMs: number | null,
  readStartTime: () => Promise<number>,
): Promise<boolean> {
  const key = `${options.address.host} ${options.address.port} ${startedAtMs}`;
  const check = async (): Promise<boolean> =>
    (await ping(options).catch(() => false)) &&
    (startedAtMs === null || (await readStartTime().catch(() => startedAtMs)) === startedAtMs);
  let result = pendingChecks.get(key);
  if (result === undefined) pendingChecks.set(key, (result = check().finally(() => pendingChecks.delete(key))));
  return result;
}

/** Like libpq's PQping, sends a startup message and disconnects at the first response. */
async function ping({ address, tls, timeoutMs }: BackendConnectOptions): Promise<boolean> {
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
