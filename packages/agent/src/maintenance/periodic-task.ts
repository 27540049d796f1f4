// A rate limiter for maintenance work. It has no timer of its own and is driven by the agent's loop.

/** Runs a task at most once per interval, and never concurrently with itself. */
export class PeriodicTask {
  readonly #intervalMs: number;
  readonly #now: () => number;
  #dueAtMs = Number.NEGATIVE_INFINITY;
  #running = false;

  constructor(intervalMs: number, now: () => number) {
    this.#intervalMs = intervalMs;
    this.#now = now;
  }

  /** Makes the task due immediately. */
  markDue(): void {
    this.#dueAtMs = Number.NEGATIVE_INFINITY;
  }

  /**
   * Runs `work` if the task is due, and returns its result or rethrows its error. Returns undefined if the task is not
   * due or is still running.
   */
  async runIfDue<T>(work: () => Promise<T>): Promise<T | undefined> {
    const now = this.#now();
    if (this.#running || now < this.#dueAtMs) return undefined;
    this.#running = true;
    this.#dueAtMs = now + this.#intervalMs;
    try {
      return await work();
    } finally {
      this.#running = false;
    }
  }
}
