// Finds out whether a server that has terminated a session is still running.

import type { Socket } from 'node:net';
import { BackendMessageType, encodeStartupMessage, readErrorFields } from '@understudy/wire';
import type { BackendConnectOptions } from './connect-options.ts';
import { WrongServerError } from './identity.ts';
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
 * share one ping, and one login for each database.
 *
 * A server that is shutting down rejects new sessions before it terminates existing ones. So if a session was
 * terminated and the same server still accepts new ones, the cause was not a shutdown. A busy router may learn of the
 * termination so late that the server is up again, so the start times are compared as well. That takes a login, which
 * waits while the database is locked, as the client's own next login would.
 *
 * @param startedAtMs The postmaster's start time as the terminated session saw it, or null if that is unknown.
 * @param readStartTime Logs in and reads that time again.
 */
export async function isServerStillRunning(
  options: BackendConnectOptions,
  startedAtMs: number | null,
  readStartTime: () => Promise<number>,
): Promise<boolean> {
  const { address, parameters } = options;
  const server = [address.host, address.port, startedAtMs];
  const accepts = (): Promise<boolean> => ping(options).catch(() => false);
  // The login fails if the database was dropped, but also if a shutdown has begun since the ping.
  const isSameRun = (): Promise<boolean> =>
    readStartTime().then(
      atMs => atMs === startedAtMs,
      error => !(error instanceof WrongServerError) && accepts(),
    );
  if (!(await shareCheck(server, accepts))) return false;
  return startedAtMs === null || (await shareCheck([...server, parameters.get('database')], isSameRun));
}

/** Runs `check`, unless a check of the same subject is running, whose result is then returned. */
function shareCheck(subject: readonly unknown[], check: () => Promise<boolean>): Promise<boolean> {
  const key = JSON.stringify(subject);
  let result = pendingChecks.get(key);
  if (result === undefined) {
    result = check().finally(() => pendingChecks.delete(key));
    pendingChecks.set(key, result);
  }
  return result;
}

/** Like libpq's PQping, sends a startup message and disconnects at the first response. */
async function ping({ address, tls, timeoutMs }: BackendConnectOptions): Promise<boolean> {
  const plainSocket = dialServer(address);
  plainSocket.on('error', () => plainSocket.destroy());
  plainSocket.setTimeout(timeoutMs, () => plainSocket.destroy());
  try {
    const socket: Socket = await startBackendTls(plainSocket, tls, address);
    socket.on('error', () => plainSocket.destroy());
    socket.write(encodeStartupMessage(new Map([['user', 'nobody']])));
    const response = await readNextSocketChunk(socket);
    if (response === null) return false;
    return response[0] !== BackendMessageType.errorResponse || !NOT_ACCEPTING_CODES.has(readErrorFields(response).code);
  } finally {
    plainSocket.destroy();
  }
}
