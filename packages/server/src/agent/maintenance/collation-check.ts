// Periodic check for collation changes, which silently invalidate indexes on text.

import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/**
 * Collations change only with an operating system upgrade or a move to another machine, so a long interval is enough.
 */
const INTERVAL_MS = 10_000;
const QUERY_TIMEOUT_MS = 5000;

/** Detects that this machine sorts text differently from the machine on which the indexes were built. */
export class CollationCheck {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
  }

  /**
   * Returns a description of the changed collations, or null if there are none. Returns undefined if the check was not
   * due or the server did not respond.
   */
  async runIfDue(): Promise<string | null | undefined> {
    if (this.#server.pid === null) return undefined;
    return this.#task.runIfDue(() => this.#server.findCollationMismatch(QUERY_TIMEOUT_MS)).catch(() => undefined);
  }
}
