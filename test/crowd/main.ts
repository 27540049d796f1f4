// Runs many clients over few backend connections for a long time and checks every result. It exits with 1 if a check
// fails or the proxy's memory grows.
//
//     npm run check -- crowd --minutes 10 --clients 2000 [--migrations]
//
// With `--migrations`, a second proxy keeps changing a function that some clients call.

import { readFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';
import { COUNTERS, SCHEMA, SoakClient, type SoakProblem } from './client.ts';
import { runMigrations } from './migrations.ts';
import { runSlowReader } from './slow-reader.ts';
import { checkTrouble } from './trouble.ts';

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '10' },
    clients: { type: 'string', default: '2000' },
    'pool-size': { type: 'string', default: '20' },
    'think-ms': { type: 'string', default: '1000' },
    seed: { type: 'string', default: '1' },
    migrations: { type: 'boolean', default: false },
  },
});
const [minutes, count, poolSize, thinkMs, seed] = [
  values.minutes,
  values.clients,
  values['pool-size'],
  values['think-ms'],
  values.seed,
].map(Number) as [number, number, number, number, number];

/**
 * The proxy's memory may grow this much between the second and last third of the run. Less than this is normal heap
 * variation rather than a leak.
 */
const ALLOWED_GROWTH_BYTES = 48 * 1024 * 1024;
const SAMPLE_MS = 2_000;
const MAX_SHOWN_PROBLEMS = 20;

const print = (text: string): void => void process.stdout.write(`${text}\n`);
const megabytes = (bytes: number): string => `${(bytes / 1_048_576).toFixed(1)} MB`;

/** The mulberry32 generator. */
function seededRandom(start: number): () => number {
  let a = start;
  return () => {
    a = (a + 0x6d2b79f5) | 0;
    let t = Math.imul(a ^ (a >>> 15), 1 | a);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4294967296;
  };
}

/** Returns a process's anonymous resident memory in bytes, which excludes shared pages. */
function readPrivateMemory(pid: number): number {
  const [, kilobytes] = /RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8')) ?? [];
  return Number(kilobytes) * 1024;
}

const median = (numbers: readonly number[]): number => [...numbers].sort((a, b) => a - b)[numbers.length >> 1] ?? 0;

async function main(): Promise<boolean> {
  process.env['UNDERSTUDY_PROXY_POOL_SIZE'] = String(poolSize);
  process.env['TEST_VERIFY_POOLS'] = '1';
  // A proxy accepts peers only if it has any itself.
  if (values.migrations) process.env['UNDERSTUDY_PROXY_PEERS'] = '127.0.0.1:1';
  const cluster = await TestCluster.start();
  try {
    const problems: SoakProblem[] = [];
    const admin = cluster.client();
    await admin.connect();
    await admin.query(SCHEMA);
    const proxy = (await cluster.status()).router.pid;
    if (proxy === null) throw new Error('no proxy runs');
    const clients = Array.from(
      { length: count },
      (_, i) => new SoakClient(i, cluster.url, seededRandom(seed * 100_003 + i), f => problems.push(f)),
    );
    print(`${count} clients, at most ${poolSize} connections to each server, ${minutes} minutes, seed ${seed}`);
    const endMs = performance.now() + minutes * 60_000;
    const samples: number[] = [];
    const sampling = setInterval(() => samples.push(readPrivateMemory(proxy)), SAMPLE_MS);
    const migrations = values.migrations && runMigrations(cluster, endMs, what => problems.push({ client: -1, what }));
    const [migrationCount] = await Promise.all([migrations, ...clients.map(client => client.run(endMs, thinkMs))]);
    if (migrationCount !== false) print(`migrations through the second proxy: ${migrationCount}`);
    clearInterval(sampling);
    const operations = clients.reduce((sum, client) => sum + client.operations, 0);
    await checkFinalState(cluster, clients, problems);

    const third = Math.floor(samples.length / 3);
    const [early, late] = [median(samples.slice(third, 2 * third)), median(samples.slice(-third))];
    const slow = await runSlowReader(cluster.url, () => readPrivateMemory(proxy));
    problems.push(...(await checkTrouble(cluster)).map(what => ({ client: -1, what })));
    print(`operations: ${operations}, findings: ${problems.length}`);
    for (const problem of problems.slice(0, MAX_SHOWN_PROBLEMS)) print(`  client ${problem.client}: ${problem.what}`);
    print(`memory of the proxy, second third of the run to last third: ${megabytes(early)} to ${megabytes(late)}`);
    print(
      `a reader that stops in a result of ${megabytes(slow.resultBytes)} costs ${megabytes(slow.costBytes)}, and then got all of it: ${slow.complete}`,
    );
    await admin.end();
    return (
      problems.length === 0 && late - early < ALLOWED_GROWTH_BYTES && slow.costBytes < 10 * 1024 * 1024 && slow.complete
    );
  } finally {
    await cluster.destroy();
  }
}

/** Checks the counters, and that no lock or open transaction remains after all clients have disconnected. */
async function checkFinalState(
  cluster: TestCluster,
  clients: readonly SoakClient[],
  problems: SoakProblem[],
): Promise<void> {
  const admin = cluster.client();
  await admin.connect();
  const check = (what: string, actual: unknown, expected: unknown): void => {
    if (JSON.stringify(actual) !== JSON.stringify(expected))
      problems.push({ client: -1, what: `${what}: ${JSON.stringify(actual)}` });
  };
  const expected = Array.from({ length: COUNTERS }, (_, id) =>
    clients.filter(c => c.counter === id).reduce((sum, c) => sum + c.counted, 0),
  );
  const { rows } = await admin.query('SELECT value::int FROM soak_counters ORDER BY id');
  check(
    'counters',
    rows.map(row => row.value),
    expected,
  );
  await until('the last locks are released', async () => {
    const locks = await admin.query("/* understudy:primary */ SELECT 1 FROM pg_locks WHERE locktype = 'advisory'");
    return locks.rows.length === 0 ? true : null;
  }).catch((error: Error) => problems.push({ client: -1, what: error.message }));
  const left = await admin.query(
    "/* understudy:primary */ SELECT count(*)::int AS n FROM pg_stat_activity WHERE state LIKE 'idle in transaction%' AND usename = 'postgres'",
  );
  check('transactions left open', left.rows, [{ n: 0 }]);
  await admin.end();
}

process.exitCode = (await main()) ? 0 : 1;
