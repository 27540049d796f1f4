// Lets the worker threads of one proxy notice each other's commits.

/**
 * Counts the commits acknowledged by all workers of a proxy, in shared memory. A worker increments the counter before
 * acknowledging a commit. When another worker later starts a read at consistency level `strong`, that worker notices
 * the change and queries the primary's WAL position again. The read therefore sees the commit. The counter wraps
 * around, so it is only compared for equality.
 */
export class SharedCommitCounter {
  readonly #count: Int32Array;
  #lastSeen: number;

  constructor(memory: SharedArrayBuffer) {
    this.#count = new Int32Array(memory);
    this.#lastSeen = Atomics.load(this.#count, 0);
  }

  /** Allocates the shared memory. Call this once and pass the result to every worker. */
  static allocateMemory(): SharedArrayBuffer {
    return new SharedArrayBuffer(2 * Int32Array.BYTES_PER_ELEMENT);
  }

  /** Must be called before this worker acknowledges a commit. */
  increment(): void {
    const previous = Atomics.add(this.#count, 0, 1);
    // If other workers have incremented the counter since this worker last looked, leave `#lastSeen` unchanged, so that
    // `checkForOtherWorkerCommits` detects their commits.
    if (previous === this.#lastSeen) this.#lastSeen = (previous + 1) | 0;
  }

  /** Must be called before this worker acknowledges a commit that no standby may have. */
  recordUnreplicated(): void {
    Atomics.add(this.#count, 1, 1);
  }

  /** The number of calls of {@link recordUnreplicated} in all workers. */
  get unreplicatedCount(): number {
    return Atomics.load(this.#count, 1);
  }

  /** True if another worker has committed since the last call. */
  checkForOtherWorkerCommits(): boolean {
    const count = Atomics.load(this.#count, 0);
    if (count === this.#lastSeen) return false;
    this.#lastSeen = count;
    return true;
  }
}
