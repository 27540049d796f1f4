// A minimal interface to a running server. The code for replication settings, promotion and `understudy cluster
// release` uses this interface instead of depending on PostgresServer.

import { PostgresError } from '@understudy/core/cluster';
import type { Connection, QueryRow } from '../client/connection.ts';
import type { TimeLimit } from '../client/connection-cache.ts';

/** A running server that can be queried and reloaded. */
export interface RunningServer {
  /** Runs `use` on a connection to the server. Throws PostgresError if the connection fails or times out. */
  withConnection<T>(limit: TimeLimit, use: (connection: Connection) => Promise<T>): Promise<T>;
  /** Sends SIGHUP to the postmaster. */
  reload(): void;
}

/**
 * Runs one query of a polling loop on a standby. Returns no results if the query fails, because a conflict with
 * recovery can cancel it or end its session. Throws `not-running` and the signal's reason.
 */
export async function queryDuringRecovery(
  running: RunningServer,
  sql: string,
  signal: AbortSignal,
): Promise<readonly (readonly QueryRow[])[]> {
  try {
    return await running.withConnection(signal, connection => connection.query(sql));
  } catch (error) {
    signal.throwIfAborted();
    if (error instanceof PostgresError && error.code === 'not-running') throw error;
    return [];
  }
}
