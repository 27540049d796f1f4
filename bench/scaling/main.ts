// Benchmarks how throughput scales with replicas. Each server's CPU is capped, as if it had its own small machine.
// Every round measures reads and writes through the router with 1, 2 and 4 replicas.
//
//     npm run bench -- scaling [--cap 0.15] [--rounds 5] [--seconds 3] [--out bench-results]

import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { lineChart } from '../lib/chart.ts';
import { BenchCluster } from '../lib/cluster.ts';
import { loginSeconds, runPgbench } from '../lib/pgbench.ts';
import { cpuMicroseconds, readProcessTable } from '../lib/process-times.ts';
import { markdownTable, publishResults } from '../lib/publish.ts';
import { median } from '../lib/stats.ts';
import { ServerCpuCaps } from './cpu-cap.ts';

const { values } = parseArgs({
  options: {
    cap: { type: 'string', default: '0.15' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '3' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const CAP = Number(values.cap);
const SECONDS = Number(values.seconds);
const REPLICAS: readonly number[] = [1, 2, 4];
/** The same number per replica at every stage, because a server's efficiency depends on its number of clients. */
const READERS_PER_REPLICA = 8;
const WRITERS = 8;
/** Unmeasured load before each stage, because a newly cloned replica has empty caches. */
const WARM_UP_SECONDS = 2;
/**
 * A read that costs the server far more than the router, so that the servers are the bottleneck. Its rows fit in a
 * server's cache.
 */
const READ =
  '\\set first random(1, 300000)\nSELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :first AND :first + 2000;\n';
/** Autovacuum would use part of the primary's CPU share at unpredictable times. */
const WITHOUT_AUTOVACUUM = { autovacuum: 'off' };

/** The result for one number of replicas in one round. */
interface Stage {
  readonly replicas: number;
  readonly readsPerSecond: number;
  readonly writesPerSecond: number;
  /**
   * Replica CPU time per read, in microseconds. `shareOfCap` is the fraction of their cap that the replicas used, which
   * is near 1 when they are the bottleneck.
   */
  readonly replicaUsOfRead: number;
  readonly shareOfCap: number;
}

async function stage(cluster: BenchCluster, replicas: number, script: string): Promise<Stage> {
  const load = async (clients: number, seconds: number, work: readonly string[]): Promise<number> =>
    (await runPgbench({ to: cluster.router, mode: 'extended', clients, seconds, work }, () => undefined)).tps;
  const readers = READERS_PER_REPLICA * replicas;
  await load(readers, WARM_UP_SECONDS, ['-f', script]);
  const before = cpuMicroseconds(readProcessTable(), cluster.replicaPids);
  const readsPerSecond = await load(readers, SECONDS, ['-f', script]);
  const usedUs =
    (cpuMicroseconds(readProcessTable(), cluster.replicaPids) - before) / (SECONDS + loginSeconds(readers));
  const writesPerSecond = await load(WRITERS, SECONDS, ['-b', 'simple-update']);
  return {
    replicas,
    readsPerSecond,
    writesPerSecond,
    replicaUsOfRead: usedUs / readsPerSecond,
    shareOfCap: usedUs / (1_000_000 * CAP * replicas),
  };
}

async function measure(cluster: BenchCluster, caps: ServerCpuCaps, script: string): Promise<Stage[][]> {
  const rounds: Stage[][] = [];
  for (let round = 1; round <= Number(values.rounds); round++) {
    const stages: Stage[] = [];
    for (const replicas of REPLICAS) {
      await cluster.resizeTo(replicas);
      caps.applyTo(cluster.postmasterPids);
      stages.push(await stage(cluster, replicas, script));
      process.stderr.write(`round ${round}, ${formatStage(stages.at(-1) as Stage)}\n`);
    }
    rounds.push(stages);
  }
  return rounds;
}

/**
 * Returns the medians over all rounds. `timesReads` and `timesWrites` are the medians of each round's ratio to its
 * one-replica stage.
 */
function summary(
  rounds: readonly (readonly Stage[])[],
): readonly (Stage & { readonly timesReads: number; readonly timesWrites: number })[] {
  return REPLICAS.map((replicas, i) => {
    const medianOf = (value: (stage: Stage, first: Stage) => number): number =>
      median(rounds.map(stages => value(stages[i] as Stage, stages[0] as Stage)));
    return {
      replicas,
      readsPerSecond: medianOf(stage => stage.readsPerSecond),
      writesPerSecond: medianOf(stage => stage.writesPerSecond),
      replicaUsOfRead: medianOf(stage => stage.replicaUsOfRead),
      shareOfCap: medianOf(stage => stage.shareOfCap),
      timesReads: medianOf((stage, first) => stage.readsPerSecond / first.readsPerSecond),
      timesWrites: medianOf((stage, first) => stage.writesPerSecond / first.writesPerSecond),
    };
  });
}

function formatStage({ replicas, readsPerSecond, writesPerSecond, replicaUsOfRead, shareOfCap }: Stage): string {
  const share = `${replicaUsOfRead.toFixed(0)} µs of replica CPU each, ${(100 * shareOfCap).toFixed(0)} % of the CPU cap`;
  return `${replicas} replicas: ${readsPerSecond.toFixed(0)} reads/s (${share}), ${writesPerSecond.toFixed(0)} writes/s`;
}

function formatTable(found: ReturnType<typeof summary>): string {
  const head = [
    'replicas',
    'reads/s',
    'times those with one',
    'writes/s',
    'times those with one',
    'µs of a replica a read',
    'of their cap',
  ];
  const rows = found.map(each => [
    String(each.replicas),
    each.readsPerSecond.toFixed(0),
    each.timesReads.toFixed(2),
    each.writesPerSecond.toFixed(0),
    each.timesWrites.toFixed(2),
    each.replicaUsOfRead.toFixed(0),
    `${(100 * each.shareOfCap).toFixed(0)} %`,
  ]);
  return markdownTable([head, ...rows]);
}

function drawChart(found: ReturnType<typeof summary>): string {
  const xs = found.map(({ replicas }) => String(replicas));
  const series = [
    { name: 'linear', colour: '#d1d5db', values: REPLICAS.map(replicas => replicas / (REPLICAS[0] as number)) },
    { name: 'reads', colour: '#2563eb', values: found.map(({ timesReads }) => timesReads) },
    { name: 'writes', colour: '#d97706', values: found.map(({ timesWrites }) => timesWrites) },
  ];
  const below = `replicas; each server has ${CAP * 100} % of a core`;
  return lineChart('Times as many as with one replica', below, [
    { title: 'reads and writes through one router', xs, series },
  ]);
}

async function main(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-scaling-'));
  const script = join(directory, 'read.sql');
  writeFileSync(script, READ);
  const caps = new ServerCpuCaps(CAP);
  const cluster = await BenchCluster.start({
    keptDirectory: null,
    replicas: REPLICAS[0] as number,
    postgres: WITHOUT_AUTOVACUUM,
  });
  try {
    const rounds = await measure(cluster, caps, script);
    const stages = summary(rounds);
    const table = formatTable(stages);
    process.stdout.write(table);
    publishResults(
      values.out,
      'scaling',
      { cap: CAP, readersOfEachReplica: READERS_PER_REPLICA, writers: WRITERS, stages, rounds },
      table,
    );
    writeFileSync(join(values.out, 'scaling.svg'), drawChart(stages));
  } finally {
    caps.release();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

main().catch((error: Error) => {
  process.stderr.write(`${error.message}\n`);
  process.exit(1);
});
