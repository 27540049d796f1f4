// Tells a slow start, promotion or shutdown from one that has stalled. A server often answers no queries at those
// times, so the evidence comes from the operating system.

import { type RecoveryProcessStats, readRecoveryProcessStats } from './process-stats.ts';
import { monotonicMs, raceTimeout } from './waiting.ts';

const SAMPLE_INTERVAL_MS = 250;
/**
 * A process counts as working if it runs or waits for a CPU for this fraction of the time. An idle startup process
 * stays below it, although it polls for WAL.
 */
const MIN_BUSY_FRACTION = 0.05;
/**
 * Time counts this much while the server waits for an operator's command, such as recovery_end_command. The progress
 * of a command cannot be seen, and another member would have to run it too.
 */
const COMMAND_WEIGHT = 1 / 10;

/** Returns true if a process has done work between two samples that are `spanMs` apart. */
export function hasWorked(earlier: RecoveryProcessStats, later: RecoveryProcessStats, spanMs: number): boolean {
  return (
    later.runnableMs - earlier.runnableMs >= spanMs * MIN_BUSY_FRACTION ||
    // A slow disk lets the process run between two requests, and a stalled disk does not.
    (later.waitsForDisk && later.timeslices > earlier.timeslices) ||
    (earlier.walFile !== null && later.walFile !== null && later.walFile > earlier.walFile)
  );
}

/** Measures the time since the processes of one postmaster last did work. Outside Linux it sees no work. */
export class ProgressTimer {
  readonly #postmasterPid: number;
  #sample: ReadonlyMap<number, RecoveryProcessStats> = new Map();
  #sampledAtMs = monotonicMs();
  #noProgressMs = 0;

  constructor(postmasterPid: number) {
    this.#postmasterPid = postmasterPid;
  }

  /** Records progress that the caller has seen in another way. */
  reset(): void {
    this.#noProgressMs = 0;
  }

  /** Returns the milliseconds without progress. Call this at least once a second: longer gaps count as one second. */
  update(): number {
    const spanMs = monotonicMs() - this.#sampledAtMs;
    if (spanMs < SAMPLE_INTERVAL_MS) return this.#noProgressMs;
    const sample = readRecoveryProcessStats(this.#postmasterPid);
    const hasProgressed = [...sample].some(([pid, stats]) => hasWorked(this.#sample.get(pid) ?? stats, stats, spanMs));
    const weight = [...sample.values()].some(stats => stats.runsCommand) ? COMMAND_WEIGHT : 1;
    this.#noProgressMs = hasProgressed ? 0 : this.#noProgressMs + Math.round(Math.min(spanMs, 1000) * weight);
    this.#sample = sample;
    this.#sampledAtMs += spanMs;
    return this.#noProgressMs;
  }
}

/**
 * Waits for `work`. Returns true when it resolves, and false once the server has made no progress for `timeoutMs`.
 * Calls `onWait` several times a second meanwhile. Rejects if `work` does.
 */
export async function waitWhileProgressing(
  postmasterPid: number,
  work: Promise<unknown>,
  timeoutMs: number,
  onWait?: () => void,
): Promise<boolean> {
  const timer = new ProgressTimer(postmasterPid);
  const done = work.then(() => true);
  while ((await raceTimeout(done, SAMPLE_INTERVAL_MS + 1)) === null) {
    if (timer.update() >= timeoutMs) return false;
    onWait?.();
  }
  return true;
}
