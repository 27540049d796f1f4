// A minimal interface to a running server. The code for replication settings, promotion and `understudy release` uses
// this interface instead of depending on PostgresServer.

import type { Connection } from '../client/connection.ts';

/** A running server that can be queried and reloaded. */
export interface RunningServer {
  /** Runs `use` on a connection to the server. Throws PostgresError if the connection fails or times out. */
  withConnection<T>(timeoutMs: number, use: (connection: Connection) => Promise<T>): Promise<T>;
  /** Sends SIGHUP to the postmaster. */
  reload(): void;
}
