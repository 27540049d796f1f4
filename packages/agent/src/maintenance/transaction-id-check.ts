// Periodic check for a primary that refuses to assign transaction IDs, and so fails every write.

import { queryPrepared } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 5000;
const QUERY_TIMEOUT_MS = 5000;
/** The age of datfrozenxid at which PostgreSQL stops (xidStopLimit in SetTransactionIdLimit, varsup.c). */
const STOP_AGE = 2 ** 31 - 1 - 3_000_000;

const DATABASES_SQL = `SELECT datname FROM pg_catalog.pg_database WHERE pg_catalog.age(datfrozenxid) >= ${STOP_AGE}
  ORDER BY pg_catalog.age(datfrozenxid) DESC LIMIT 1`;

export class TransactionIdCheck {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;

  constructor(server: PostgresServer, maintenanceClock: () => number) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, maintenanceClock);
  }

  /**
   * Returns a sentence that names the oldest database, or null if there are IDs left. Returns undefined if the check
   * was not due. Throws connection errors.
   */
  async runIfDue(): Promise<string | null | undefined> {
    return await this.#task.runIfDue(async () => {
      const [[row] = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared(connection, DATABASES_SQL),
      );
      return row ? `The database ${row['datname']} has gone unfrozen for two billion transactions` : null;
    });
  }
}
