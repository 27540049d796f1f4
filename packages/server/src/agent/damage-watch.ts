import { DamageSearch, type PostgresServer } from '../postgres/index.ts';
import { Recurring } from './recurring.ts';

/** How often the log is read for complaints, and a little more of the data is looked through. */
const INTERVAL_MS = 500;
/** Pages of a step: 1 MiB a second on a replica, a quarter of that on a primary. */
const PAGES = { replica: 64, primary: 16 };
/** From the beginning of one pass over all data to that of the next. */
const PASS_INTERVAL_MS = 86_400_000;
/** A server that has just started has other things to do. */
const FIRST_PASS_MS = 60_000;

/** Finds damage in the data of the own server before a user does, where it can. */
export class DamageWatch {
  readonly #search: DamageSearch;
  readonly #now: () => number;
  readonly #steps: Recurring;
  readonly #quietSteps: Recurring;
  #passDueAtMs: number;

  /** `choreTime`: the clock for steps between two passes, which only read the log. */
  constructor(server: PostgresServer, now: () => number, choreTime: () => number) {
    const { dataDirectory, logFile } = server.spec.paths;
    this.#search = new DamageSearch({ dataDirectory, logFile, endpoint: () => server.endpoint });
    this.#now = now;
    this.#steps = new Recurring(INTERVAL_MS, now);
    this.#quietSteps = new Recurring(INTERVAL_MS, choreTime);
    this.#passDueAtMs = now() + FIRST_PASS_MS;
  }

  /** In words what is damaged, null when nothing is known to be; undefined when it was not the time to look. */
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
