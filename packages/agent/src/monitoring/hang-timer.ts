// Measures how long a server has been hung. Time without a response is weighted by its likely cause. The time counts
// less if the server is overloaded or waiting for a lock, and more if the server was stopped by a signal.

import { cpuWaitMsBetweenSamples, type ServerProcessStats } from '@understudy/os';

/**
 * A server counts as starved of CPU if the waits for a processor add up to at least this fraction of a time span. The
 * sum covers the server's processes and the agent's threads.
 */
const CPU_STARVED_THRESHOLD = 0.1;
/**
 * Weight for a server that responds to pings but not to queries. Its sessions are presumably waiting for a lock on a
 * system catalog (held by VACUUM FULL, for example), and will continue when the lock is released.
 */
const LOCK_WAIT_WEIGHT = 1 / 20;
/**
 * Weight for a server that is starved of CPU. The server will respond when it is scheduled, and a restart would only
 * add to the load.
 */
const CPU_STARVED_WEIGHT = 1 / 8;
/**
 * Weight for a server that was stopped by a signal during the whole span. It certainly cannot respond, so there is no
 * reason to wait long.
 */
const STOPPED_WEIGHT = 8;

/**
 * Returns the weighted length, in milliseconds, of a time span in which the server did not respond.
 *
 * The span is capped at `maxSpanMs`, because a longer span means that the agent itself was not running. The first
 * matching case determines the weight:
 *
 * 1. The server was stopped by a signal.
 * 2. The server responds to pings and is not waiting for its disk.
 * 3. The server is starved of CPU.
 *
 * Otherwise the weight is 1.
 */
export function weightedHangMs(
  spanMs: number,
  maxSpanMs: number,
  statsAtStart: ServerProcessStats | null,
  statsAtEnd: ServerProcessStats | null,
  respondsToPing: boolean,
): number {
  const cappedSpanMs = Math.max(0, Math.min(spanMs, maxSpanMs));
  if (statsAtStart?.stopped && statsAtEnd?.stopped) return cappedSpanMs * STOPPED_WEIGHT;
  if (respondsToPing && !(statsAtStart?.waitsForDisk && statsAtEnd?.waitsForDisk))
    return cappedSpanMs * LOCK_WAIT_WEIGHT;
  if (statsAtStart === null || statsAtEnd === null || statsAtEnd.stopped) return cappedSpanMs;
  return isStarved(statsAtStart, statsAtEnd, spanMs) ? cappedSpanMs * CPU_STARVED_WEIGHT : cappedSpanMs;
}

function isStarved(statsAtStart: ServerProcessStats, statsAtEnd: ServerProcessStats, spanMs: number): boolean {
  return cpuWaitMsBetweenSamples(statsAtStart, statsAtEnd) >= spanMs * CPU_STARVED_THRESHOLD;
}

/**
 * Accumulates the weighted time for which a server has not responded. The timer is updated in every iteration of the
 * agent's loop and restarts with each response. The timer only affects how soon a failover starts; safety does not
 * depend on any clock.
 */
export class HangTimer {
  readonly #maxSpanMs: number;
  #weightedHangMs = 0;
  /** The part of `#weightedHangMs` that passed before process statistics could show its cause. */
  #unexplainedMs = 0;
  #lastSample: { readonly atMs: number; readonly processStats: ServerProcessStats | null } | null = null;

  /** @param maxSpanMs The longest normal time between two iterations of the agent's loop. */
  constructor(maxSpanMs: number) {
    this.#maxSpanMs = maxSpanMs;
  }

  get weightedHangMs(): number {
    return this.#weightedHangMs;
  }

  /** Resets the timer after the server has responded or has been restarted. */
  restart(nowMs: number): void {
    this.#weightedHangMs = 0;
    this.#unexplainedMs = 0;
    this.#lastSample = { atMs: nowMs, processStats: null };
  }

  recordSample(nowMs: number, processStats: ServerProcessStats | null, respondsToPing: boolean): void {
    const last = this.#lastSample;
    this.#lastSample = { atMs: nowMs, processStats };
    if (last === null) return;
    const spanMs = nowMs - last.atMs;
    const addedMs = weightedHangMs(spanMs, this.#maxSpanMs, last.processStats, processStats, respondsToPing);
    this.#weightedHangMs += addedMs;
    if (last.processStats === null || processStats === null) this.#unexplainedMs += addedMs;
    else if (!processStats.stopped && isStarved(last.processStats, processStats, Math.max(spanMs, this.#maxSpanMs))) {
      // A starved agent takes its first samples late. Those spans alone could use up most of the timeout.
      this.#weightedHangMs -= Math.max(0, this.#unexplainedMs - this.#maxSpanMs / 2) * (1 - CPU_STARVED_WEIGHT);
      this.#unexplainedMs = 0;
    }
  }
}
