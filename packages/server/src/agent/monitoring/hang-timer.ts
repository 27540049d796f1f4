// Measures how long a server has been hung. Time without a response is weighted by its likely cause, so that an
// overloaded server gets more time and a stopped one gets less.

import { cpuWaitSinceMs, type ProcessVitals } from '../../postgres/index.ts';

/** A server counts as starved of CPU if it or the agent waited for a processor for at least this fraction of a time span. */
const CPU_STARVED_THRESHOLD = 0.1;
/** Weight for a server that responds to pings but not to queries. Its sessions are presumably waiting for a lock on a system catalog (held by VACUUM FULL, for example), and will continue when the lock is released. */
const LOCK_WAIT_WEIGHT = 1 / 20;
/**
 * Weight for a server that is starved of CPU. It will respond when it is scheduled, and a restart would only add to the
 * load.
 */
const CPU_STARVED_WEIGHT = 1 / 8;
/**
 * Weight for a server that was stopped by a signal during the whole span. It certainly cannot respond, so there is no
 * reason to wait long.
 */
const STOPPED_WEIGHT = 8;

/**
 * Returns how many milliseconds of a time span without a response count as a hang.
 *
 * The span is capped at `maxSpanMs`, because a longer one means that the agent itself was not running. The first weight that applies is used: the server was stopped by a signal, it responds to pings and is not waiting for its disk, or it is starved of CPU.
 */
export function weightedHangMs(
  spanMs: number,
  maxSpanMs: number,
  before: ProcessVitals | null,
  after: ProcessVitals | null,
  respondsToPing: boolean,
): number {
  const span = Math.max(0, Math.min(spanMs, maxSpanMs));
  if (before?.stopped && after?.stopped) return span * STOPPED_WEIGHT;
  if (respondsToPing && !(before?.waitsForDisk && after?.waitsForDisk)) return span * LOCK_WAIT_WEIGHT;
  if (before === null || after === null || after.stopped) return span;
  return cpuWaitSinceMs(before, after) >= spanMs * CPU_STARVED_THRESHOLD ? span * CPU_STARVED_WEIGHT : span;
}

/**
 * Accumulates the weighted time for which a server has not responded. It is updated in every iteration of the agent's
 * loop and restarts with each response. It only affects how soon a failover starts; safety does not depend on any
 * clock.
 */
export class HangTimer {
  readonly #maxSpanMs: number;
  #weightedHangMs = 0;
  #last: { readonly atMs: number; readonly vitals: ProcessVitals | null } | null = null;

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
    this.#last = { atMs: nowMs, vitals: null };
  }

  measure(nowMs: number, vitals: ProcessVitals | null, respondsToPing: boolean): void {
    if (this.#last !== null)
      this.#weightedHangMs += weightedHangMs(
        nowMs - this.#last.atMs,
        this.#maxSpanMs,
        this.#last.vitals,
        vitals,
        respondsToPing,
      );
    this.#last = { atMs: nowMs, vitals };
  }
}
