// The connections with which declarations are read and applied.

import { type Connection, type Endpoint, withConnection } from '@understudy/postgres/client';

/** Each connection takes one of the primary's slots from the applications. */
const MAX_CONNECTIONS = 3;

/**
 * A statement that waits for a lock holds up others. The last four settings keep a password's verifier out of the
 * server's log and statistics. A database's own defaults must not lower the durability.
 */
const SESSION_SQL = `SET lock_timeout = '10s'; SET synchronous_commit = on; SET jit = off; SET track_counts = on;
  SET log_min_error_statement = panic; SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0;
  SET pg_stat_statements.track_utility = off`;

/** The primary of one term. */
export class Primary {
  readonly #endpoint: Endpoint;
  readonly #signal: AbortSignal;

  /** `endpoint` has a superuser's login. Aborting `signal` ends all connections. */
  constructor(endpoint: Endpoint, signal: AbortSignal) {
    this.#endpoint = endpoint;
    this.#signal = signal;
  }

  /** Throws the errors of `withConnection`, or the signal's reason. */
  connect<T>(database: string, use: (connection: Connection) => Promise<T>): Promise<T> {
    const options = { timeoutMs: null, signal: this.#signal, applicationName: 'understudy_apply' };
    return withConnection({ ...this.#endpoint, database, protocol: 'sql' }, options, async connection => {
      await connection.query(SESSION_SQL);
      return await use(connection);
    });
  }
}

/** Calls `work` for a few databases at a time. Rejects with the first error, once no call is running. */
export async function forEachDatabase(names: Iterable<string>, work: (name: string) => Promise<void>): Promise<void> {
  const queue = [...names];
  const workers = Array.from({ length: MAX_CONNECTIONS }, async () => {
    try {
      while (queue.length > 0) await work(queue.shift()!);
    } finally {
      queue.length = 0;
    }
  });
  await Promise.allSettled(workers);
  await Promise.all(workers);
}
