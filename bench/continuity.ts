// Benchmarks the cost of transparent failover. Each round runs with `understudy.continuity` on and off, on the same
// cluster.
//
//     npm run bench -- continuity [--rounds 10] [--seconds 3] [--clients 32] [--only inserts]

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { TestCluster } from '../test/support/cluster.ts';
import { expectSuccess, run } from '../test/support/program.ts';
import { parseSummary } from './lib/pgbench.ts';
import { cpuMicroseconds, readProcessTable } from './lib/process-times.ts';
import { quantile } from './lib/stats.ts';

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '10' },
    seconds: { type: 'string', default: '3' },
    clients: { type: 'string', default: '32' },
    /** Runs only the workloads whose name contains this text. */
    only: { type: 'string', default: '' },
  },
});

const INSERT = 'insert.sql';
const LOADS = {
  'TPC-B, prepared': ['-M', 'prepared', '-b', 'tpcb-like'],
  'TPC-B, simple': ['-M', 'simple', '-b', 'tpcb-like'],
  'single inserts, prepared': ['-M', 'prepared', '-f', INSERT],
  'single inserts, simple': ['-M', 'simple', '-f', INSERT],
} as const;
/** Enough branches that clients rarely wait for each other's row locks. */
const SCALE = 32;

const median = (numbers: readonly number[]): number => quantile(numbers, 0.5);

interface Sample {
  readonly tps: number;
  /** The cluster's CPU time per transaction. Unlike throughput, it hardly depends on other load on the machine. */
  readonly cpuMicroseconds: number;
}

async function measure(
  cluster: TestCluster,
  workloadArgs: readonly string[],
  continuity: 'on' | 'off',
): Promise<Sample> {
  const { members } = await cluster.status();
  const { parent } = readProcessTable().get(members[0]?.agentPid ?? -1) ?? { parent: -1 };
  // A postmaster that has outlived its agent is no longer a descendant of the supervisor.
  const roots = [parent, ...members.map(({ postmasterPid }) => postmasterPid ?? -1)];
  const args = ['-n', '-c', values.clients, '-j', '2', '-T', values.seconds, ...workloadArgs, cluster.url];
  const before = cpuMicroseconds(readProcessTable(), roots);
  const outcome = await run('pgbench', args, {
    cwd: cluster.parent,
    env: { PGOPTIONS: `-c understudy.continuity=${continuity}` },
  });
  const used = cpuMicroseconds(readProcessTable(), roots) - before;
  expectSuccess(outcome);
  const done = Number(/actually processed: (\d+)/.exec(outcome.stdout)?.[1]);
  return { tps: parseSummary(outcome.stdout).tps, cpuMicroseconds: used / done };
}

/** Measures both settings. The order alternates by round, so that neither benefits from running first. */
async function measureBoth(
  cluster: TestCluster,
  workloadArgs: readonly string[],
  round: number,
): Promise<Readonly<Record<'on' | 'off', Sample>>> {
  const order = round % 2 === 0 ? (['on', 'off'] as const) : (['off', 'on'] as const);
  const first = await measure(cluster, workloadArgs, order[0]);
  const second = await measure(cluster, workloadArgs, order[1]);
  return round % 2 === 0 ? { on: first, off: second } : { on: second, off: first };
}

const cells = (...numbers: readonly (number | string)[]): string =>
  numbers.map(each => String(each).padStart(9)).join('');

const cluster = await TestCluster.start();
try {
  expectSuccess(await run('pgbench', ['-i', '-s', String(SCALE), '-q', cluster.url], { timeoutMs: 300_000 }));
  writeFileSync(
    join(cluster.parent, INSERT),
    '\\set n random(1, 1000000)\nINSERT INTO pgbench_history (aid, delta) VALUES (:n, 1);\n',
  );
  await cluster.waitUntilHealthy();
  process.stdout.write(`${''.padEnd(26)}${cells('off', 'on', 'on/off')}   transactions a second\n`);
  process.stdout.write(
    `${''.padEnd(26)}${cells('off', 'on', 'off/on')}   CPU of the cluster for each, in microseconds\n`,
  );
  for (const [name, workloadArgs] of Object.entries(LOADS).filter(([load]) => load.includes(values.only))) {
    const samples: Readonly<Record<'on' | 'off', Sample>>[] = [];
    for (let round = 0; round < Number(values.rounds); round++)
      samples.push(await measureBoth(cluster, workloadArgs, round));
    for (const metric of ['tps', 'cpuMicroseconds'] as const) {
      const [off, on] = [median(samples.map(each => each.off[metric])), median(samples.map(each => each.on[metric]))];
      // Ratios are taken within each round, because the machine's load may change between rounds. Above 1 means better
      // with continuity on.
      const ratio = median(
        samples.map(each => (metric === 'tps' ? each.on.tps / each.off.tps : each.off[metric] / each.on[metric])),
      );
      process.stdout.write(
        `${(metric === 'tps' ? name : '').padEnd(26)}${cells(off.toFixed(0), on.toFixed(0), ratio.toFixed(3))}\n`,
      );
    }
  }
} finally {
  await cluster.destroy();
}
