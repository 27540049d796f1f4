// Measures how many of the server's processes wait for a CPU or a disk, from which the status tells that the server
// limits the throughput. Unlike the machine's CPU use, this figure also shows the limit of a container.

import type { MemberReport } from '@understudy/core/cluster';
import { SATURATED_WAITING_PROCESSES } from '@understudy/core/routing';
import { readProcessWaits } from '@understudy/os';

/** A sample reads two files for each process, so it is rarer while hardly any process waits. */
const SAMPLE_INTERVAL_MS = { busy: 1500, quiet: 6000 } as const;
const QUIET_BELOW_WAITERS = 0.02;
/** The result is the average over this many intervals. */
const WINDOW_INTERVALS = 3;

export class SaturationMonitor {
  #last: { readonly atMs: number; readonly cpuWaitMsByPid: ReadonlyMap<number, number> } | null = null;
  readonly #counts: number[] = [];
  #isQuiet = false;

  /** Takes a sample if one is due, and returns the fields for the member's report. */
  update(postmasterPid: number | null, nowMs: number): Pick<MemberReport, 'waitingProcesses'> {
    const last = this.#last;
    if (postmasterPid === null) return {};
    if (last === null || nowMs - last.atMs >= SAMPLE_INTERVAL_MS[this.#isQuiet ? 'quiet' : 'busy']) {
      const { cpuWaitMsByPid, diskWaiters } = readProcessWaits(postmasterPid);
      let waitedMs = 0;
      for (const [pid, ms] of cpuWaitMsByPid) waitedMs += Math.max(0, ms - (last?.cpuWaitMsByPid.get(pid) ?? ms));
      const cpuWaiters = last === null ? 0 : waitedMs / (nowMs - last.atMs);
      if (this.#counts.push(cpuWaiters + diskWaiters) > WINDOW_INTERVALS) this.#counts.shift();
      // The waits of a new process are known only from its second sample on.
      this.#isQuiet =
        Math.max(...this.#counts) < QUIET_BELOW_WAITERS &&
        [...cpuWaitMsByPid.keys()].every(pid => last?.cpuWaitMsByPid.has(pid));
      this.#last = { atMs: nowMs, cpuWaitMsByPid };
    }
    const average = this.#counts.reduce((sum, count) => sum + count, 0) / WINDOW_INTERVALS;
    return average < SATURATED_WAITING_PROCESSES ? {} : { waitingProcesses: Math.round(average * 10) / 10 };
  }
}
