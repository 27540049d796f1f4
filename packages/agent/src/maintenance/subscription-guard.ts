// Makes the cluster's subscriptions wait for the synchronous standbys, like every other writer.
//
// A subscription ignores the server's synchronous_commit and uses `off` by default. It then confirms changes that only
// the primary has. After a failover the publisher does not send those changes again, and reports no error:
// https://www.postgresql.org/docs/current/sql-createsubscription.html.
//
// The setting alone is not enough. If the postmaster dies, an apply worker stops waiting and confirms its transaction
// anyway (findings/subscriber-confirms-as-it-dies.sh). The worker must therefore be killed before it notices.

import { queryOnce, queryPrepared } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/** A new subscription is unprotected for up to this long. */
const INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 5000;

/** `remote_write` is not enough, because a replica that has not flushed the WAL can lose it. */
const SUBSCRIPTIONS_SQL = `SELECT d.datname AS database, pg_catalog.quote_ident(s.subname) AS name,
    pg_catalog.lower(s.subsynccommit) IN ('on', 'true', 'yes', '1', 'remote_apply') AS waits
  FROM pg_catalog.pg_subscription s JOIN pg_catalog.pg_database d ON d.oid = s.subdbid ORDER BY 1, 2`;
/** The change need not wait for a standby, because the next primary repeats it. It fires no event triggers. */
const SESSION_SQL = "SET synchronous_commit = local; SET lock_timeout = '1s'; SET session_replication_role = replica";

/** Periodically sets synchronous_commit on the subscriptions of the local primary. */
export class SubscriptionGuard {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;
  readonly #onChanged: (subscription: string) => void;

  constructor(server: PostgresServer, now: () => number, onChanged: (subscription: string) => void) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
    this.#onChanged = onChanged;
  }

  /**
   * Returns a sentence that says why a subscription is unprotected, or null if all are protected. Returns
   * undefined if the run was not due. No subscription is changed while the cluster is paused. Throws connection errors.
   */
  async runIfDue(isPaused: boolean): Promise<string | null | undefined> {
    return await this.#task.runIfDue(async () => {
      const [rows = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared<'database'>(connection, SUBSCRIPTIONS_SQL),
      );
      let problem = rows.length === 0 ? null : this.#guardAgainstPostmasterDeath();
      for (const { database, name } of rows.filter(row => row['waits'] !== 't')) {
        const label = `${name} in database ${database}`;
        if (isPaused)
          return `The subscription ${label} needs synchronous_commit = on. Understudy does not run that ALTER SUBSCRIPTION while an operator has paused its automatic actions (\`understudy cluster resume\` ends the pause)`;
        const command = `${SESSION_SQL}; ALTER SUBSCRIPTION ${name} SET (synchronous_commit = on)`;
        await queryOnce({ ...this.#server.endpoint, database }, { timeoutMs: QUERY_TIMEOUT_MS }, command).then(
          () => this.#onChanged(label),
          (error: Error) => {
            problem ??= `ALTER SUBSCRIPTION failed to set synchronous_commit = on for ${label} (${error.message})`;
          },
        );
      }
      return problem;
    });
  }

  #guardAgainstPostmasterDeath(): string | null {
    try {
      this.#server.killChildrenWithPostmaster();
      return null;
    } catch (error) {
      return `If the postmaster is killed, Understudy cannot stop the apply workers before they confirm. For that it needs Linux, and access to the postmaster's open files in /proc (${(error as Error).message})`;
    }
  }
}
