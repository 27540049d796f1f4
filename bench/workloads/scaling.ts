// Measures how a blog's throughput grows with the number of replicas on equal machines: each server, the router and
// PgBouncer get the same share of a core.

import type { BenchCluster } from '../lib/cluster.ts';
import { CpuCap } from '../lib/cpu-cap.ts';
import { runPgbench } from '../lib/pgbench.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import { median } from '../lib/stats.ts';
import type { Endpoint, Peer } from '../peers/peer.ts';
import { writeScripts } from './blog.ts';

/** The share of one core that each machine gets. */
export const CPU_CAP = 0.2;
/** In descending order, so that the replicas warm up only once. */
const REPLICA_COUNTS = [4, 2, 1];
/** 100 reads for each write. */
const MIX = { page: 25, edit: 1 };
const CLIENTS = 32;
/** A new replica takes its share gradually, and pools and caches would take long to fill under the cap. */
const WARM_UP_SECONDS = 30;
/** Capped servers reach their steady rate only after this long, so the first seconds of a run do not count. */
const RAMP_SECONDS = 3;

/** Transactions a second, with one value for each round. */
export interface ScalingResult {
  readonly replicas: number;
  readonly understudy: number[];
  /** The primary alone, behind PgBouncer. */
  readonly pgbouncer: number[];
}

/** Adds and removes replicas. Throws without PgBouncer, or if the CPU cannot be capped. */
export async function measureScaling(
  cluster: BenchCluster,
  peers: readonly Peer[],
  { setting, seconds }: BenchEnvironment,
  rounds: number,
): Promise<ScalingResult[]> {
  const pgbouncer = peers.find(({ name }) => name === 'pgbouncer');
  const pooled = pgbouncer?.endpoint('mixed', 'extended');
  if (!pgbouncer || !pooled || 'cannot' in pooled) throw new Error('PgBouncer is missing');
  const load = { mode: 'extended', clients: CLIENTS, threads: 1, work: writeScripts(MIX, setting.directory) } as const;
  const measure = async (to: Endpoint, rampSeconds = RAMP_SECONDS): Promise<number> => {
    const rates: number[] = [];
    await runPgbench({ ...load, to, seconds: rampSeconds + seconds }, ({ tps }) => rates.push(tps));
    return median(rates.slice(-seconds));
  };
  const results: ScalingResult[] = [];
  for (const replicas of REPLICA_COUNTS) {
    await cluster.resizeTo(replicas);
    await measure(cluster.router, results.length === 0 ? WARM_UP_SECONDS : RAMP_SECONDS);
    const result: ScalingResult = { replicas, understudy: [], pgbouncer: [] };
    const caps: CpuCap[] = [];
    try {
      for (const pid of [...cluster.postmasterPids, cluster.routerPid, ...pgbouncer.pids()]) {
        caps.push(CpuCap.create(String(pid), CPU_CAP));
        caps.at(-1)!.addProcess(pid);
      }
      for (let round = 0; round < rounds; round++) {
        result.understudy.push(await measure(cluster.router));
        result.pgbouncer.push(await measure(pooled));
      }
    } finally {
      for (const cap of caps) await cap.remove();
    }
    results.unshift(result);
  }
  return results;
}
