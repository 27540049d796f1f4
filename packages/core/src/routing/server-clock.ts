// Estimates the offset between a server's clock and this process's clock from query round trips.

/**
 * A time reported by a server, with the local times at which the query was sent and the response arrived. All values
 * are in milliseconds.
 */
export interface ClockReading {
  readonly serverTimeMs: number;
  readonly sentAtMs: number;
  readonly receivedAtMs: number;
}

const MAX_READINGS = 20;

/**
 * Bounds how far a server's clock is ahead of the local clock, using recent readings. The fastest round trips give the
 * tightest bounds.
 */
export class ClockOffsetEstimator {
  readonly #readings: ClockReading[] = [];
  /**
   * The shorter of the last two round trips that do not overlap, because one stall says nothing about the network, and
   * delays every query that is under way. 0 if unknown.
   */
  roundTripMs = 0;
  /** The shortest recent round trip, which load affects less. Infinite without readings. */
  minRoundTripMs: number = Number.POSITIVE_INFINITY;
  /** The bounds of the offset, which are infinite without readings. */
  minOffsetMs: number = Number.NEGATIVE_INFINITY;
  maxOffsetMs: number = Number.POSITIVE_INFINITY;

  record(reading: ClockReading): void {
    const previous = this.#readings.findLast(({ receivedAtMs }) => receivedAtMs <= reading.sentAtMs);
    if (previous !== undefined)
      this.roundTripMs = Math.min(previous.receivedAtMs - previous.sentAtMs, reading.receivedAtMs - reading.sentAtMs);
    this.#readings.push(reading);
    if (this.#readings.length > MAX_READINGS) this.#readings.shift();
    this.minRoundTripMs = Math.min(...this.#readings.map(({ sentAtMs, receivedAtMs }) => receivedAtMs - sentAtMs));
    let [minMs, maxMs] = [Number.NEGATIVE_INFINITY, Number.POSITIVE_INFINITY];
    for (const { serverTimeMs, sentAtMs, receivedAtMs } of this.#readings) {
      minMs = Math.max(minMs, serverTimeMs - receivedAtMs);
      maxMs = Math.min(maxMs, serverTimeMs - sentAtMs);
    }
    // Contradictory bounds mean that a clock was adjusted, so the earlier readings are no longer valid.
    const wasAdjusted = minMs > maxMs;
    if (wasAdjusted) this.#readings.splice(0, this.#readings.length - 1);
    this.minOffsetMs = wasAdjusted ? reading.serverTimeMs - reading.receivedAtMs : minMs;
    this.maxOffsetMs = wasAdjusted ? reading.serverTimeMs - reading.sentAtMs : maxMs;
  }
}

/**
 * Returns an upper bound on how far `clock` is behind `other`, in milliseconds. Returns 0 if either clock has no
 * readings.
 */
export function maxClockLagMs(clock: Readonly<ClockOffsetEstimator>, other: Readonly<ClockOffsetEstimator>): number {
  const behindMs = other.maxOffsetMs - clock.minOffsetMs;
  return Number.isFinite(behindMs) ? Math.max(0, behindMs) : 0;
}

/** A longer delay is a stall, which must not make slow statements look quick. */
const MAX_QUEUEING_MS = 50;
const QUEUEING_WEIGHT = 1 / 8;

/**
 * Adds the delay of a trivial query, beyond the network's round trip, to a moving average. Both are in milliseconds. A
 * delay counts only up to a few times the average, so that a single late answer, as after a garbage collection, changes
 * little, while the uneven delays of a busy or throttled machine count in full.
 */
export function averageQueueingMs(averageMs: number, delayMs: number): number {
  const countedMs = Math.max(0, Math.min(delayMs, 4 * averageMs + 2, MAX_QUEUEING_MS));
  return averageMs + (countedMs - averageMs) * QUEUEING_WEIGHT;
}

/** A shorter stall fits into a read's usual wait for a fresh replica. */
const IGNORED_STALL_MS = 10;
const MAX_STALL_MS = 50;
const STALL_HALF_LIFE_MS = 1_000;

/**
 * Returns the longest recent stall of a server, in milliseconds. Unlike an average, it rises with the first stall.
 *
 * @param earlierMs the result of a call `ageMs` ago
 * @param silentMs how long the server has left a query unanswered, beyond the network's round trip
 */
export function holdLongestStallMs(earlierMs: number, ageMs: number, silentMs: number): number {
  return Math.max(earlierMs * 2 ** (-ageMs / STALL_HALF_LIFE_MS), Math.min(silentMs - IGNORED_STALL_MS, MAX_STALL_MS));
}
