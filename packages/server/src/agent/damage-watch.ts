// Schedules the background scan for data corruption on the local server. The scan is throttled to a few pages per step and makes one full pass per day.

import { DamageSearch, type PostgresServer } from '../postgres/index.ts';
import { Recurring } from './recurring.ts';

/** Interval between steps. Each step reads the server log for corruption errors and scans a few more pages. */
const INTERVAL_MS = 500;
/** Amounts to 1 MiB per second on a replica and a quarter of that on a primary. */
const PAGES = { replica: 64, primary: 16 };
/** Time from the start of one full pass to the start of the next. */
const PASS_INTERVAL_MS = 86_400_000;
/** The first pass is delayed so that it does not compete with the server's startup. */
const FIRST_PASS_MS = 60_000;

/** Tries to find corruption in the local server's data before a client runs into it. */
export class DamageWatch {
  readonly #search: DamageSearch;
  readonly #now: () => number;
  readonly #steps: Recurring;
  readonly #quietSteps: Recurring;
  #passDueAtMs: number;

  /** @param maintenanceClock Clock for the steps between two passes, which only read the log. */
  constructor(server: PostgresServer, now: () => number, choreTime: () => number) {
    const { dataDirectory, logFile } = server.spec.paths;
    this.#search = new DamageSearch({ dataDirectory, logFile, endpoint: () => server.endpoint });
    this.#now = now;
    this.#steps = new Recurring(INTERVAL_MS, now);
    this.#quietSteps = new Recurring(INTERVAL_MS, choreTime);
    this.#passDueAtMs = now() + FIRST_PASS_MS;
  }

  /** Returns a description of the corruption, or null if none is known. Returns undefined if no step was due. */
  round(role: 'primary' | 'replica'): Promise<string | null | undefined> {
    return this.#steps.round(async () => {
      if (this.#search.isThrough && this.#now() >= this.#passDueAtMs) {
        this.#passDueAtMs = this.#now() + PASS_INTERVAL_MS;
        await this.#search.beginPass();
      }
      const step = (): Promise<string | null> => this.#search.step(PAGES[role]);
      return this.#search.isThrough ? this.#quietSteps.round(step) : step();
    });
  }
}
