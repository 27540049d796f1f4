// Measures the CPU time that one read costs each kind of machine, at 100 reads for each write.

import type { BenchCluster } from '../lib/cluster.ts';
import { runPgbench } from '../lib/pgbench.ts';
import { cpuMicroseconds, mainThreadCpuMicroseconds, readProcessTable } from '../lib/process-times.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import { warmUpRouter } from '../lib/warm-up.ts';
import { type Mix, writeScripts } from './blog.ts';

const WORKLOADS: readonly { title: string; mix: Mix; readsPerScript: number }[] = [
  { title: 'Point reads', mix: { 'select-only': 100, comment: 1 }, readsPerScript: 100 / 101 },
  { title: 'Pages', mix: { page: 25, edit: 1 }, readsPerScript: 100 / 26 },
];
const CLIENTS = 64;
/** The logins fall into these first seconds, which do not count. */
const RAMP_SECONDS = 2;

export interface SizingResult {
  readonly title: string;
  readonly readsPerSecond: number;
  /** Microseconds for each read, with its share of a write. `replay` is the startup process of one replica. */
  readonly costsUs: readonly [routers: number, replicas: number, primary: number, replay: number];
}

export async function measureSizing(
  cluster: BenchCluster,
  { setting, seconds }: BenchEnvironment,
  rounds: number,
): Promise<SizingResult[]> {
  const [startup] = await cluster.query(
    cluster.replicas[0]!,
    "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'",
  );
  const readTimes = (): number[] => {
    const table = readProcessTable();
    const servers = [cluster.replicaPids, [cluster.primaryPid], [Number(startup!['pid'])]];
    return [
      cpuMicroseconds(table, [cluster.routerPid]),
      ...servers.map(pids => mainThreadCpuMicroseconds(table, pids)),
    ];
  };
  const results: SizingResult[] = [];
  for (const { title, mix, readsPerScript } of WORKLOADS) {
    const samples: { readonly tps: number; readonly timesUs: number[] }[] = [];
    const load = {
      to: cluster.router,
      mode: 'extended',
      clients: CLIENTS,
      threads: 1,
      work: writeScripts(mix, setting.directory),
    } as const;
    await warmUpRouter(cluster.router, forSeconds => runPgbench({ ...load, seconds: forSeconds }, () => undefined));
    await runPgbench({ ...load, seconds: RAMP_SECONDS + rounds * seconds }, ({ tps }) =>
      samples.push({ tps, timesUs: readTimes() }),
    );
    const [first, ...rest] = samples.slice(-rounds * seconds - 1);
    const reads = readsPerScript * rest.reduce((sum, { tps }) => sum + tps, 0);
    const cost = (i: number): number => (rest.at(-1)!.timesUs[i]! - first!.timesUs[i]!) / reads;
    results.push({ title, readsPerSecond: reads / rest.length, costsUs: [cost(0), cost(1), cost(2), cost(3)] });
  }
  return results;
}
