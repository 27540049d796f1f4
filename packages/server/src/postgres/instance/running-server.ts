// The small interface through which the code for replication settings, promotion and `understudy release` operates on a
// running server, so that it need not depend on PostgresServer.

import type { Connection } from '../client/connection.ts';

/** A running server that can be queried and reloaded. */
export interface RunningServer {
  /** Runs `use` on a connection to the server. Throws PostgresError if the connection fails or times out. */
  withConnection<T>(timeoutMs: number, use: (connection: Connection) => Promise<T>): Promise<T>;
  /** Sends SIGHUP to the postmaster. */
  reload(): void;
}
