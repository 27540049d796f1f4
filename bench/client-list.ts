// Measures the longest wait of a client of the router while 10,000 others are listed, beside its wait without a list.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { TestCluster } from '../test/support/cluster.ts';
import { expectSuccess, run } from '../test/support/program.ts';

const CLIENTS = Number(process.argv[2] ?? 9990);
const ROUNDS = 5;

const cluster = await TestCluster.start();
try {
  const probe = cluster.client().on('error', () => undefined);
  await probe.connect();
  await probe.query("set scram_iterations = 1; create role app login password 'app'");
  const connectionString = Object.assign(new URL(cluster.url), { username: 'app', password: 'app' }).href;
  const connect = async (_: unknown, i: number): Promise<void> => {
    const client = new pg.Client({ connectionString, application_name: `app${i}` }).on('error', () => undefined);
    await client.connect();
    await client.query('select count(*) from pg_am');
  };
  for (let count = 0; count < CLIENTS; count += 30) await Promise.all(Array.from({ length: 30 }, connect));

  const measure = async (name: string, rounds: number, work: () => Promise<unknown>): Promise<void> => {
    const results: string[] = [];
    for (let round = 0; round < rounds; round++) {
      const state = { isDone: false, longestMs: 0, startedAtMs: performance.now() };
      const done = work().finally(() => (state.isDone = true));
      while (!state.isDone) {
        const sentAtMs = performance.now();
        await probe.query('show understudy.last_route');
        state.longestMs = Math.max(state.longestMs, performance.now() - sentAtMs);
        await sleep(2);
      }
      await done;
      results.push(`${state.longestMs.toFixed(0)} of ${(performance.now() - state.startedAtMs).toFixed(0)}`);
    }
    console.log(`${name}: the longest wait was ${results.join(', ')} ms`);
  };
  const activity = async (...args: string[]) => expectSuccess(await cluster.command('activity', ...args));
  await measure('no list', ROUNDS, () => sleep(1000));
  await measure('activity list', ROUNDS, () => activity('list'));
  await measure('SHOW understudy.clients', ROUNDS, async () =>
    expectSuccess(await run('psql', [cluster.url, '-o', '/dev/null', '-Atc', 'show understudy.clients'])),
  );
  await measure('activity terminate', 1, () => activity('terminate', '--role', 'app'));
} finally {
  await cluster.destroy();
}
