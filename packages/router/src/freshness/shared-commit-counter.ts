// Lets the worker threads of one proxy notice each other's commits.

import type { LsnFloor } from '@understudy/core/routing';

/** The indexes of the 32-bit words. `VERSION` is odd while a worker changes the words after it. */
const [COMMITS, UNREPLICATED, VERSION, COVERED, TIMELINE, LSN_HIGH, LSN_LOW, WORD_COUNT] = [0, 1, 2, 3, 4, 5, 6, 7];

/** The primary's position after the proxy's first `count` unreplicated commits. */
interface UnreplicatedCommits {
  readonly count: number;
  readonly floor: LsnFloor;
}

/**
 * Counts the commits acknowledged by all workers of a proxy, in shared memory. A worker increments the counter before
 * acknowledging a commit. When another worker later starts a read at consistency level `strong`, that worker notices
 * the change and queries the primary's WAL position again. The read therefore sees the commit. The counter wraps
 * around, so it is only compared for equality.
 */
export class SharedCommitCounter {
  readonly #words: Int32Array;
  #lastSeen: number;
  #covered: UnreplicatedCommits = { count: 0, floor: { timeline: 0, lsn: 0n } };

  constructor(memory: SharedArrayBuffer) {
    this.#words = new Int32Array(memory);
    this.#lastSeen = Atomics.load(this.#words, COMMITS);
  }

  /** Allocates the shared memory. Call this once and pass the result to every worker. */
  static allocateMemory(): SharedArrayBuffer {
    return new SharedArrayBuffer(WORD_COUNT * Int32Array.BYTES_PER_ELEMENT);
  }

  /** Must be called before this worker acknowledges a commit. */
  increment(): void {
    const previous = Atomics.add(this.#words, COMMITS, 1);
    // If other workers have incremented the counter since this worker last looked, leave `#lastSeen` unchanged, so that
    // `checkForOtherWorkerCommits` detects their commits.
    if (previous === this.#lastSeen) this.#lastSeen = (previous + 1) | 0;
  }

  /** Must be called before this worker acknowledges a commit that no standby may have. */
  recordUnreplicated(): void {
    Atomics.add(this.#words, UNREPLICATED, 1);
  }

  /** The number of calls of {@link recordUnreplicated} in all workers. */
  get unreplicatedCount(): number {
    return Atomics.load(this.#words, UNREPLICATED);
  }

  /** Records the primary's answer to a probe before which {@link unreplicatedCount} was `count`, for all workers. */
  recordCovered(count: number, floor: LsnFloor): void {
    // The first answer is the lowest, and so the likeliest to have reached the replicas.
    if (!isLater(count, this.#covered.count) || !isLater(count, this.covered.count)) return;
    this.#covered = { count, floor };
    const words = this.#words;
    const version = Atomics.load(words, VERSION) & ~1;
    if (Atomics.compareExchange(words, VERSION, version, version + 1) !== version) return;
    if (isLater(count, Atomics.load(words, COVERED)))
      for (const [i, word] of [count, floor.timeline, floor.lsn >> 32n, floor.lsn & 0xffff_ffffn].entries())
        Atomics.store(words, COVERED + i, Number(word));
    Atomics.add(words, VERSION, 1);
  }

  /** The latest argument of {@link recordCovered} that this worker can see. */
  get covered(): UnreplicatedCommits {
    const load = (index: number): number => Atomics.load(this.#words, index);
    const [version, count, timeline] = [load(VERSION), load(COVERED), load(TIMELINE)];
    const lsn = (BigInt(load(LSN_HIGH) >>> 0) << 32n) | BigInt(load(LSN_LOW) >>> 0);
    if (version % 2 === 0 && version === load(VERSION) && isLater(count, this.#covered.count))
      this.#covered = { count, floor: { timeline, lsn } };
    return this.#covered;
  }

  /** True if another worker has committed since the last call. */
  checkForOtherWorkerCommits(): boolean {
    const count = Atomics.load(this.#words, COMMITS);
    if (count === this.#lastSeen) return false;
    this.#lastSeen = count;
    return true;
  }
}

/** The counters wrap around. */
const isLater = (count: number, other: number): boolean => ((count - other) | 0) > 0;
