// Measures replication lag in milliseconds by comparing a replica's replay position with timestamped samples of the
// primary's position.

import type { Lsn } from '../cluster/lsn.ts';

/**
 * When there are more samples than this, every other sample in the older half is dropped. Large lags are then measured
 * less precisely, but the error never exceeds the gap between two remaining samples.
 */
const MAX_SAMPLES = 1024;

interface PositionSample {
  readonly lsn: Lsn;
  /** When the primary was first seen at this LSN. */
  readonly firstSeenAtMs: number;
  /** When the primary was last seen at this LSN. */
  lastSeenAtMs: number;
}

/**
 * Converts a replica's replay position into a lag in milliseconds. Unlike the age of the last replayed commit, this lag
 * stays 0 on an idle system, and it grows while replay is paused or delayed. All times are on the caller's monotonic
 * clock.
 */
export class LagTracker {
  #samples: PositionSample[] = [];

  /**
   * Records the primary's position. If the position is below the previous one, which can happen on a new timeline, all
   * earlier samples are discarded.
   */
  recordPrimaryLsn(lsn: Lsn, atMs: number): void {
    const last = this.#samples.at(-1);
    if (last && lsn < last.lsn) this.#samples = [];
    if (last && lsn === last.lsn) {
      last.lastSeenAtMs = atMs;
      return;
    }
    this.#samples.push({ lsn, firstSeenAtMs: atMs, lastSeenAtMs: atMs });
    if (this.#samples.length > MAX_SAMPLES)
      this.#samples = this.#samples.filter((_, i) => i >= MAX_SAMPLES / 2 || i % 2 === 0);
  }

  /** The primary's latest position, or null before the first sample. */
  get latestPrimaryLsn(): Lsn | null {
    return this.#samples.at(-1)?.lsn ?? null;
  }

  /** When the primary was last sampled, or -Infinity before the first sample. */
  get lastSampledAtMs(): number {
    return this.#samples.at(-1)?.lastSeenAtMs ?? Number.NEGATIVE_INFINITY;
  }

  /**
   * Returns the lag for display: the milliseconds since the primary was first seen at a position past `replayedLsn`.
   * Returns 0 if no sample is past it.
   */
  lagMs(replayedLsn: Lsn, nowMs: number): number {
    const firstUnreplayed = this.#samples[this.#countReplayedSamples(replayedLsn)];
    return firstUnreplayed ? Math.max(0, Math.round(nowMs - firstUnreplayed.firstSeenAtMs)) : 0;
  }

  /**
   * Returns an upper bound on staleness, for consistency guarantees: a read at `replayedLsn` sees everything committed
   * at least this many milliseconds ago. Infinity if unknown.
   */
  maxStalenessMs(replayedLsn: Lsn, nowMs: number): number {
    const lastReplayed = this.#samples[this.#countReplayedSamples(replayedLsn) - 1];
    return lastReplayed ? Math.max(0, nowMs - lastReplayed.lastSeenAtMs) : Number.POSITIVE_INFINITY;
  }

  /** Counts the samples at or before `replayedLsn`, by binary search. */
  #countReplayedSamples(replayedLsn: Lsn): number {
    let [low, high] = [0, this.#samples.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.#samples[middle] as PositionSample).lsn <= replayedLsn) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
