// Restores the objects that Understudy needs in the local server after a DBA has changed or dropped them: the managed
// roles, the managed database, and the `pg_hba.conf` lines for Understudy's logins.

import { PostgresError } from '@understudy/core/cluster';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/**
 * A change to a managed object is noticed within this time, usually before the next login that depends on the object.
 */
const INTERVAL_MS = 2000;
const QUERY_TIMEOUT_MS = 5000;

/** Periodically reconciles the managed database objects and authentication rules. */
export class ManagedObjectRepairTask {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;
  readonly #onRestored: (restoredItems: readonly string[]) => void;
  #wasPrimary = false;

  constructor(server: PostgresServer, now: () => number, onRestored: (restoredItems: readonly string[]) => void) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
    this.#onRestored = onRestored;
  }

  markDue(): void {
    this.#task.markDue();
  }

  /**
   * Reconciles one last time before the server stops. If a DBA has just broken the agent's login, the agent's existing
   * session is the last chance to undo that change.
   */
  async runBeforeShutdown(): Promise<void> {
    this.#task.markDue();
    await this.runIfDue(true);
  }

  /**
   * Reconciles authentication rules on every server, and database objects only on a primary. Returns:
   *
   * - null if everything is correct or was restored;
   * - PostgreSQL's error message if something could not be restored;
   * - undefined if the run was not due or was inconclusive.
   */
  async runIfDue(isPrimary: boolean): Promise<string | null | undefined> {
    if (isPrimary && !this.#wasPrimary) this.#task.markDue();
    this.#wasPrimary = isPrimary;
    return this.#server.pid === null ? undefined : this.#task.runIfDue(() => this.#reconcile(isPrimary));
  }

  async #reconcile(isPrimary: boolean): Promise<string | null | undefined> {
    try {
      const restoredConfigLines = await this.#server.reconcileConfigFiles();
      if (restoredConfigLines.length > 0) this.#onRestored(restoredConfigLines);
      if (!isPrimary) return null;
      const restored = await this.#server.reconcileManagedObjects(QUERY_TIMEOUT_MS);
      if (restored.length > 0) {
        this.#onRestored(restored);
        // Objects inside a database that was just restored may need repair too, so run again soon.
        this.#task.markDue();
      }
      return null;
    } catch (error) {
      // Report only failed queries and rejected logins. A lock timeout on a catalog is temporary, and an unreachable
      // server is reported elsewhere, so those runs are inconclusive.
      if (error instanceof PostgresError && (error.code === 'query-failed' || error.code === 'authentication-failed')) {
        if (/lock timeout/.test(error.message)) return undefined;
        return error.message;
      }
      return undefined;
    }
  }
}
