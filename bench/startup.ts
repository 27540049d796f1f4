// Measures how long a cluster of three takes to be created and restarted, and how long the testing API's reset() takes.
//
//     npm run bench -- startup [--against CHECKOUT] [--rounds 5] [--provider embedded] [--in DIR] [--out DIR]
//
// `--against` names a built checkout to measure alternately. `--in` names the directory for the clusters, and should be
// on a disk.

import { execFileSync } from 'node:child_process';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { attachCluster, startCluster } from '../packages/server/src/testing/index.ts';
import { TestCluster, UNDERSTUDY_BIN } from '../test/support/cluster.ts';
import { expectSuccess, run } from '../test/support/program.ts';
import { markdownTable, publishResults } from './lib/publish.ts';
import { median } from './lib/stats.ts';

const { values } = parseArgs({
  options: {
    against: { type: 'string' },
    rounds: { type: 'string', default: '5' },
    provider: { type: 'string' },
    in: { type: 'string', default: '/var/tmp' },
    out: { type: 'string', default: 'bench-results' },
  },
});
process.env['TMPDIR'] = values.in;
if (values.provider !== undefined) process.env['UNDERSTUDY_PROVIDER'] = values.provider;

const OTHER_NEW = 'other build: new cluster';
const OTHER_RESTART = 'other build: restart';
const OTHER_TESTING = 'other build: startCluster()';
/** Each measurement, with the one that it is compared with. */
const BASELINES = {
  [OTHER_NEW]: null,
  [OTHER_RESTART]: null,
  [OTHER_TESTING]: null,
  'new cluster': OTHER_NEW,
  restart: OTHER_RESTART,
  'startCluster()': OTHER_TESTING,
  'attachCluster()': OTHER_TESTING,
  'the first reset()': OTHER_NEW,
  'reset()': OTHER_NEW,
} as const;
type Measurement = keyof typeof BASELINES;
const timesMs: Partial<Record<Measurement, number[]>> = {};

async function time<T>(name: Measurement, work: () => Promise<T>): Promise<T> {
  // Otherwise the measurement would include writing what earlier ones have left in memory.
  execFileSync('sync');
  const startedAtMs = performance.now();
  const result = await work();
  const elapsedMs = performance.now() - startedAtMs;
  (timesMs[name] ??= []).push(elapsedMs);
  process.stderr.write(`${name}: ${Math.round(elapsedMs)} ms\n`);
  return result;
}

/** Measures `up --detach` once for each name, in one directory, with the environment that a user would have. */
async function measureStarts(bin: string, ...names: Measurement[]): Promise<void> {
  const cluster = await TestCluster.prepare();
  const command = async (...args: string[]): Promise<void> =>
    expectSuccess(await run(process.execPath, [bin, ...args, '--data', cluster.data], { cwd: cluster.parent }));
  for (const name of names) {
    await time(name, () =>
      command('up', '--detach', '--port', `${cluster.port}`, '--http-port', `${cluster.httpPort}`),
    );
    await command('down');
  }
  await cluster.destroy();
}

async function measureReset(): Promise<void> {
  const cluster = await time('startCluster()', () => startCluster());
  const pool = new pg.Pool({ connectionString: cluster.url });
  for (const name of ['the first reset()', 'reset()'] as const) {
    await pool.query('CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id');
    await time(name, () => cluster.reset());
  }
  await time('attachCluster()', () => attachCluster(cluster.handle));
  await pool.end();
  await cluster.stop();
}

for (let round = 0; round < Number(values.rounds); round++) {
  if (values.against !== undefined) {
    await measureStarts(join(values.against, 'packages/server/bin/understudy.mjs'), OTHER_NEW, OTHER_RESTART);
    const bundle = resolve(values.against, 'packages/server/dist/bundle/testing-index.mjs');
    const other = (await import(bundle)) as { startCluster: typeof startCluster };
    await (await time(OTHER_TESTING, () => other.startCluster())).stop();
  }
  await measureStarts(UNDERSTUDY_BIN, 'new cluster', 'restart');
  await measureReset();
}

const rows = Object.entries(BASELINES).flatMap(([name, baseline]) => {
  const [own, other] = [timesMs[name as Measurement], baseline && timesMs[baseline]];
  if (own === undefined) return [];
  const range = `${Math.round(Math.min(...own))} to ${Math.round(Math.max(...own))}`;
  return [[name, `${Math.round(median(own))}`, range, other ? (median(own) / median(other)).toFixed(2) : '']];
});
const table = markdownTable([['', 'Median, ms', 'Range', 'Ratio'], ...rows]);
process.stdout.write(table);
publishResults(values.out, 'startup', { timesMs }, table);
