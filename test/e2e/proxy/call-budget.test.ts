// Limits the JavaScript calls that the router makes for a statement. Its cost grows by a few
// calls at a time, which no timing would show. If a change exceeds a budget, compute the new fact when it changes
// (docs/internals/router.md), or remove other work.

import { existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import pg from 'pg';
import { afterAll, beforeAll, expect, it, vi } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { until } from '../../support/wait.ts';

const RUNS_PER_SAMPLE = 50;
/** The first samples warm the router up. A cold cache or a busy machine only adds calls, so the lowest one counts. */
const SAMPLES = 8;

const directory = mkdtempSync(join(tmpdir(), 'call-counts-'));
const countsFile = join(directory, 'counts.json');
let cluster: TestCluster;
let client: pg.Client;
let proxyPid: number;

beforeAll(async () => {
  vi.stubEnv('NODE_OPTIONS', `--require "${fileURLToPath(new URL('count-calls.cjs', import.meta.url))}"`);
  vi.stubEnv('TEST_VERIFY_POOLS', '0');
  vi.stubEnv('TEST_CALL_COUNTS', countsFile);
  cluster = await TestCluster.start({ replicas: 1, proxy: { workers: 1 } });
  proxyPid = await until("the proxy's process", async () => (await cluster.status()).router?.pid ?? null);
  client = new pg.Client(cluster.url);
  await client.connect();
  await client.query('CREATE TABLE posts (id serial PRIMARY KEY, title text)');
  await client.query('INSERT INTO posts (title) SELECT i FROM generate_series(1, 100) i');
  const readsOnReplica = async () => (await client.query('SELECT pg_is_in_recovery() AS r FROM posts')).rows[0].r;
  await until('a read on the replica', async () => await readsOnReplica());
});

afterAll(async () => {
  await client?.end();
  await cluster?.destroy();
  rmSync(directory, { recursive: true });
});

async function takeCounts(): Promise<number[]> {
  rmSync(countsFile, { force: true });
  process.kill(proxyPid, 'SIGUSR2');
  await until('the call counts', () => existsSync(countsFile));
  return JSON.parse(readFileSync(countsFile, 'utf8'));
}

const READ = 'SELECT title FROM posts WHERE id = $1';
const UPDATE = 'UPDATE posts SET title = title WHERE id = $1';

// Each budget is 5 % above the usual sample. The lowest one can be further below, because of the rounding.
// One client has a probe and a socket write for each read, which concurrent clients would share.
// Each run has another number in place of #.
it.each([
  ['a read', 695, [READ]],
  ['reads in a transaction', 520, ['BEGIN', READ, READ, READ, 'COMMIT']],
  ["a tenant's read", 480, ['BEGIN', "SELECT set_config('app.tenant', $1, true)", READ, 'COMMIT']],
  ['an INSERT', 780, ['INSERT INTO posts (title) VALUES ($1)']],
  ['a read and a write', 525, ['BEGIN', READ, UPDATE, 'COMMIT']],
  ['a new text', 1940, ['SELECT title, id AS id_# FROM posts WHERE id = $1']],
  ['a new savepoint name', 565, ['BEGIN', 'SAVEPOINT "s#"', UPDATE, 'RELEASE SAVEPOINT "s#"', 'COMMIT']],
])('%s: at most %i calls for each statement', async (_name, budget, statements) => {
  const samples: number[] = [];
  await takeCounts();
  while (samples.length < SAMPLES) {
    for (let run = 0; run < RUNS_PER_SAMPLE; run++)
      for (const text of statements)
        await client.query(text.replace('#', `${samples.length}_${run}`), text.includes('$1') ? [run] : []);
    // Rounding down leaves out the functions that only timers call.
    const calls = (await takeCounts()).reduce((sum, count) => sum + Math.floor(count / RUNS_PER_SAMPLE), 0);
    samples.push(calls / statements.length);
  }
  expect(Math.min(...samples)).toBeGreaterThan(budget / 2);
  expect(Math.min(...samples)).toBeLessThanOrEqual(budget);
});
