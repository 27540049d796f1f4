// Lets a writer wait until the etcd watch has delivered its write.

/** Tracks the revision up to which the watch has delivered all changes, and wakes the callers that wait for one. */
export class WatchProgress {
  readonly #waiters = new Set<{ readonly revision: number; readonly resolve: () => void }>();
  #revision = 0;

  /** All changes up to this revision have been delivered. It is 0 before the first read. */
  get revision(): number {
    return this.#revision;
  }

  advance(revision: number): void {
    this.#revision = Math.max(this.#revision, revision);
    for (const each of this.#waiters) if (each.revision <= this.#revision) each.resolve();
  }

  /** Resolves to true once the watch has reached the revision, or to false after the timeout. */
  waitFor(revision: number, timeoutMs: number): Promise<boolean> {
    if (this.#revision >= revision) return Promise.resolve(true);
    return new Promise(resolve => {
      const settle = (isReached: boolean): void => {
        clearTimeout(timer);
        this.#waiters.delete(waiter);
        resolve(isReached);
      };
      const waiter = { revision, resolve: () => settle(true) };
      const timer = setTimeout(() => settle(false), timeoutMs);
      this.#waiters.add(waiter);
    });
  }
}
