// Lets a writer wait until the etcd watch has delivered its write.

/**
 * Tracks the revision up to which the watch has delivered all changes, and wakes callers that are waiting for a given
 * revision.
 */
export class WatchRevisionTracker {
  readonly #waiters = new Set<{ readonly revision: number; readonly resolve: () => void }>();
  #revision = 0;

  /** All changes up to this revision have been delivered. The revision is 0 before the first read. */
  get revision(): number {
    return this.#revision;
  }

  /** Starts over, because etcd's revision has gone back. */
  reset(): void {
    this.#revision = 0;
  }

  advance(revision: number): void {
    this.#revision = Math.max(this.#revision, revision);
    for (const waiter of this.#waiters) if (waiter.revision <= this.#revision) waiter.resolve();
  }

  /** Resolves to true once the watch has reached the revision, or to false after the timeout. */
  waitFor(revision: number, timeoutMs: number): Promise<boolean> {
    if (this.#revision >= revision) return Promise.resolve(true);
    return new Promise(resolve => {
      const finish = (isReached: boolean): void => {
        clearTimeout(timer);
        this.#waiters.delete(waiter);
        resolve(isReached);
      };
      const waiter = { revision, resolve: () => finish(true) };
      const timer = setTimeout(() => finish(false), timeoutMs);
      this.#waiters.add(waiter);
    });
  }
}
