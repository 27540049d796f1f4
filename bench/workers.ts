// Measures what a proxy's workers cost the primary at one total rate of reads: their probes, polls and catalog checks.
//
//     npm run bench -- workers [--workers 1,4,16] [--rates 0,500,2000,5000] [--rounds 3] [--seconds 5]
//
// The clients send point reads, and one write for every 100 reads. Each number of workers has a cluster of its own.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { BenchCluster } from './lib/cluster.ts';
import { runPgbench } from './lib/pgbench.ts';
import { mainThreadCpuMicroseconds, readProcessTable } from './lib/process-times.ts';
import { markdownTable } from './lib/publish.ts';
import { median } from './lib/stats.ts';

const { values } = parseArgs({
  options: {
    workers: { type: 'string', default: '1,4,16' },
    rates: { type: 'string', default: '0,500,2000,5000' },
    rounds: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '5' },
  },
});
if (!Object.values(values).every(value => /^\d+(,\d+)*$/.test(value)))
  throw new Error('the options need whole numbers');

const CLIENTS = 64;
const WARM_UP_SECONDS = 20;
/** The logins are not measured. */
const RAMP_SECONDS = 2;
const WRITE = '\\set id random(1, 100000)\nUPDATE pgbench_accounts SET abalance = 1 WHERE aid = :id;';

interface Cost {
  /** The primary's share of one core. */
  readonly percent: number;
  readonly tps: number;
  readonly p50Ms: number;
}

async function measure(cluster: BenchCluster, rate: number, seconds: number): Promise<Cost> {
  const samples: { readonly atMs: number; readonly cpuUs: number; readonly tps: number }[] = [];
  const sample = ({ tps = 0 }): void => {
    const cpuUs = mainThreadCpuMicroseconds(readProcessTable(), [cluster.primaryPid]);
    samples.push({ atMs: performance.now(), cpuUs, tps });
  };
  let p50Ms = 0;
  if (rate === 0) for (let i = 0; i <= seconds; i++) sample(await sleep(1000, {}));
  else {
    const file = join(cluster.directory, 'write.sql');
    writeFileSync(file, WRITE);
    const work = ['-b', 'select-only@100', '-f', `${file}@1`, '-R', String(rate)];
    const load = { to: cluster.router, mode: 'extended', clients: CLIENTS, threads: 1, work } as const;
    ({ p50Ms } = await runPgbench({ ...load, seconds: RAMP_SECONDS + seconds }, sample));
  }
  const [first, ...rest] = samples.slice(-seconds - 1);
  const percent = (rest.at(-1)!.cpuUs - first!.cpuUs) / (rest.at(-1)!.atMs - first!.atMs) / 10;
  return { percent, p50Ms, tps: median(rest.map(({ tps }) => tps)) };
}

const workerCounts = values.workers.split(',').map(Number);
const clusters: BenchCluster[] = [];
try {
  for (const workers of workerCounts)
    clusters.push(await BenchCluster.start({ keptDirectory: null, replicas: 2, postgres: {}, workers }));
  const rows = [['Asked a second', 'Workers', 'Served', 'Median ms', "Primary's % of a core", '÷ first row']];
  for (const rate of values.rates.split(',').map(Number)) {
    const costs = clusters.map((): Cost[] => []);
    if (rate === 0) await sleep(WARM_UP_SECONDS * 1000);
    else for (const cluster of clusters) await measure(cluster, rate, WARM_UP_SECONDS);
    for (let round = 0; round < Number(values.rounds); round++)
      for (const [i, cluster] of clusters.entries())
        costs[i]!.push(await measure(cluster, rate, Number(values.seconds)));
    const typical = (i: number, field: keyof Cost): number => median(costs[i]!.map(cost => cost[field]));
    for (const [i, workers] of workerCounts.entries()) {
      const figures = [typical(i, 'p50Ms'), typical(i, 'percent'), typical(i, 'percent') / typical(0, 'percent')];
      rows.push([`${rate}`, `${workers}`, typical(i, 'tps').toFixed(0), ...figures.map(figure => figure.toFixed(2))]);
    }
  }
  process.stdout.write(markdownTable(rows));
} finally {
  for (const cluster of clusters) await cluster.stop();
}
