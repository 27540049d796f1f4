// Periodic check for collation changes, which silently invalidate indexes on text.

import type { PostgresServer } from '../postgres/index.ts';
import { Recurring } from './recurring.ts';

/** Collations change only with an operating system upgrade or a move to another machine, so a long interval is enough. */
const INTERVAL_MS = 10_000;
const DEADLINE_MS = 5000;

/** Detects that this machine sorts text differently from the one on which the indexes were built. */
export class CollationWatch {
  readonly #server: PostgresServer;
  readonly #looks: Recurring;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#looks = new Recurring(INTERVAL_MS, now);
  }

  /** Returns a description of the changed collations, or null if there are none. Returns undefined if the check was not due or the server did not respond. */
  async round(): Promise<string | null | undefined> {
    if (this.#server.pid === null) return undefined;
    return this.#looks.round(() => this.#server.changedCollations(DEADLINE_MS)).catch(() => undefined);
  }
}
