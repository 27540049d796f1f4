import { type Vitals, waitedSince } from '../postgres/index.ts';

/** When the server and its observer waited for a processor for this share of a span, they were starved of it. */
const STARVED_SHARE = 0.1;
/**
 * Silence of one that takes new connections counts for this share: its logins wait for somebody who holds a catalogue, as VACUUM FULL does, and go on after that.
 */
const WAITING_WEIGHT = 1 / 20;
/** Silence of a starved server counts for this share: it will answer when its turn comes, and a restart would only add to the load. */
const STARVED_WEIGHT = 1 / 8;
/** Silence of a server that was stopped all the while counts so many times: the system itself says that no answer can come, so nobody needs to be patient for long. */
const STOPPED_WEIGHT = 8;

/**
 * How much of a span of silence tells of a server that hangs, in milliseconds. A longer span than `limitMs` is one in which the observer did not
 * run itself, and tells nothing. What was stopped is never taken for starved nor for one that greets, and what waits for its disk never for one that waits for a lock. `greeted`: it takes new connections.
 */
export function countedMs(spanMs: number, limitMs: number, before: Vitals | null, after: Vitals | null, greeted: boolean): number {
  const span = Math.max(0, Math.min(spanMs, limitMs));
  if (before?.stopped && after?.stopped) return span * STOPPED_WEIGHT;
  if (greeted && !(before?.waitsForDisk && after?.waitsForDisk)) return span * WAITING_WEIGHT;
  if (before === null || after === null || after.stopped) return span;
  return waitedSince(before, after) >= spanMs * STARVED_SHARE ? span * STARVED_WEIGHT : span;
}

/**
 * For how long a server has been silent, as far as that is its own doing. Fed at each round of the agent; begins anew with each answer.
 * Only decides how soon somebody acts: safety rests on no clock.
 */
export class SilenceMeter {
  readonly #limitMs: number;
  #countedMs = 0;
  #last: { readonly atMs: number; readonly vitals: Vitals | null } | null = null;

  /** `limitMs`: the longest time between two rounds of an agent that runs as it should. */
  constructor(limitMs: number) {
    this.#limitMs = limitMs;
  }

  get countedMs(): number {
    return this.#countedMs;
  }

  /** The server has answered, or another life of it began. */
  restart(nowMs: number): void {
    this.#countedMs = 0;
    this.#last = { atMs: nowMs, vitals: null };
  }

  measure(nowMs: number, vitals: Vitals | null, greeted: boolean): void {
    if (this.#last !== null) this.#countedMs += countedMs(nowMs - this.#last.atMs, this.#limitMs, this.#last.vitals, vitals, greeted);
    this.#last = { atMs: nowMs, vitals };
  }
}
