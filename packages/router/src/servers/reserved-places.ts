// Lets privileged roles exceed the pool limits, like PostgreSQL's superuser_reserved_connections.

import { performance } from 'node:perf_hooks';

/** Reserved slots become available once a privileged client has waited this long. */
const PATIENCE_MS = 2_000;
const OPEN_MS = 10_000;

/** Decides when a pool may use its role's reserved connection slots. They stay unused as long as ordinary connections are released quickly. */
export class ReservedPlaces {
  /** Called when the pool should check again. */
  readonly #onDue: () => void;
  #timer: NodeJS.Timeout | null = null;
  /** The slots were needed recently, so they are available without a wait until this time. */
  #openUntilMs = 0;

  constructor(onDue: () => void) {
    this.#onDue = onDue;
  }

  /** Returns how many of the `count` reserved slots may be used now, given that the first waiter has waited since `sinceMs`. */
  openFor(sinceMs: number, count: number): number {
    if (count === 0) return 0;
    const now = performance.now();
    const leftMs = sinceMs + PATIENCE_MS - now;
    if (leftMs <= 0) this.#openUntilMs = now + OPEN_MS;
    if (now < this.#openUntilMs) return count;
    if (this.#timer === null) {
      const askAgain = (): void => {
        this.#timer = null;
        this.#onDue();
      };
      this.#timer = setTimeout(askAgain, leftMs + 1).unref();
    }
    return 0;
  }
}
