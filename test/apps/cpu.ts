// Measures the CPU time that PostgreSQL servers need for their workloads.

import { mainThreadCpuMicroseconds, readProcessTable } from '../../bench/lib/process-times.ts';
import type { Workload } from './workload.ts';

/** A shared machine changes its speed within seconds, so the servers take short turns. */
const TURN_MS = 500;

export interface LoadedServer {
  readonly postmasterPid: number;
  readonly workload: Workload;
}

/**
 * Runs the workloads in turns, each for at least `durationMs` after a warm-up. Returns each server's CPU time for a
 * request, in microseconds. Rejects if a request fails.
 */
export async function measureCpuPerRequest(servers: readonly LoadedServer[], durationMs: number): Promise<number[]> {
  // Pools go on growing for a few rounds, and one new backend costs as much as dozens of requests.
  for (const { workload } of servers) await workload.runRounds(durationMs / 2);

  const totals = servers.map(server => ({ ...server, microseconds: 0, requests: 0, elapsedMs: 0 }));
  while (totals.some(({ elapsedMs }) => elapsedMs < durationMs)) {
    for (const total of totals) {
      const before = readCounters(total);
      await total.workload.runRounds(TURN_MS);
      const after = readCounters(total);
      for (const name of ['microseconds', 'requests', 'elapsedMs'] as const) total[name] += after[name] - before[name];
    }
  }
  return totals.map(({ microseconds, requests }) => microseconds / requests);
}

function readCounters({ postmasterPid, workload }: LoadedServer) {
  return {
    microseconds: mainThreadCpuMicroseconds(readProcessTable(), [postmasterPid]),
    requests: workload.answered,
    elapsedMs: performance.now(),
  };
}
