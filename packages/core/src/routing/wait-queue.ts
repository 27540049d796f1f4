// A bounded, ordered queue of reads that wait for a replica's replay position or for the result of a probe (a query for
// the primary's WAL position).

/** An entry that waits until `key` is reached. */
export interface WaitQueueEntry<K, T> {
  readonly key: K;
  /** When the wait times out, on the router's monotonic clock. */
  readonly expiresAtMs: number;
  readonly value: T;
}

/**
 * A bounded queue of waiters, ordered by ascending key. Each waiter waits for an increasing value, such as a replayed
 * LSN or a probe ID, to reach the waiter's key.
 */
export class WaitQueue<K extends bigint | number, T> {
  readonly #capacity: number;
  #waiters: WaitQueueEntry<K, T>[] = [];

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  get size(): number {
    return this.#waiters.length;
  }

  /** The smallest key, or null if the queue is empty. */
  get smallestKey(): K | null {
    return this.#waiters[0]?.key ?? null;
  }

  get largestKey(): K | null {
    return this.#waiters.at(-1)?.key ?? null;
  }

  /** Adds a waiter. Returns false if the queue is full, in which case the caller must not wait. */
  add(waiter: WaitQueueEntry<K, T>): boolean {
    if (this.#waiters.length >= this.#capacity) return false;
    // Insert after waiters with an equal key, so that such waiters are served in arrival order.
    let low = 0;
    let high = this.#waiters.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.#waiters[middle] as WaitQueueEntry<K, T>).key <= waiter.key) low = middle + 1;
      else high = middle;
    }
    this.#waiters.splice(low, 0, waiter);
    return true;
  }

  /** Removes and returns all waiters whose key is at most `reachedKey`. */
  takeReached(reachedKey: K): readonly WaitQueueEntry<K, T>[] {
    let count = 0;
    while (count < this.#waiters.length && (this.#waiters[count] as WaitQueueEntry<K, T>).key <= reachedKey) count++;
    return count === 0 ? [] : this.#waiters.splice(0, count);
  }

  /** Removes and returns all waiters that have timed out. */
  takeExpired(nowMs: number): readonly WaitQueueEntry<K, T>[] {
    const expired = this.#waiters.filter(waiter => waiter.expiresAtMs <= nowMs);
    if (expired.length > 0) this.#waiters = this.#waiters.filter(waiter => waiter.expiresAtMs > nowMs);
    return expired;
  }

  /** Returns the earliest deadline, or null if the queue is empty. */
  nextDeadlineMs(): number | null {
    let earliest: number | null = null;
    for (const { expiresAtMs } of this.#waiters)
      if (earliest === null || expiresAtMs < earliest) earliest = expiresAtMs;
    return earliest;
  }

  /** Removes one waiter, for example because its client disconnected. Returns false if it was not in the queue. */
  remove(value: T): boolean {
    const index = this.#waiters.findIndex(waiter => waiter.value === value);
    if (index >= 0) this.#waiters.splice(index, 1);
    return index >= 0;
  }

  /** Removes and returns all waiters. Used when a topology change invalidates what they wait for. */
  takeAll(): readonly WaitQueueEntry<K, T>[] {
    const all = this.#waiters;
    this.#waiters = [];
    return all;
  }
}
