// A new primary must not hand out a sequence value that the old primary may have handed out. One nextval() call logs
// the values up to 33. The old primary may then have logged and handed out those up to 66 without sending that WAL.

import pg from 'pg';
import { afterEach, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { signalAll } from '../../support/freeze.ts';
import { until } from '../../support/wait.ts';

const LAST_UNSAFE_VALUE = 66;
const USED_SEQUENCE = "CREATE SEQUENCE ids; SELECT nextval('ids')";

let cluster: TestCluster;

afterEach(() => cluster?.destroy());

/** Runs statements through the router, or on the server with this port. Returns the first row of the last one. */
async function query(database: string, text: string, port?: number): Promise<Record<string, string> | undefined> {
  const url = new URL(cluster.url);
  url.pathname = database;
  if (port !== undefined) url.port = String(port);
  const client = new pg.Client(url.href).on('error', () => undefined);
  await client.connect();
  try {
    return [await client.query(text)].flat().at(-1)?.rows[0];
  } finally {
    await client.end();
  }
}

const nextValue = async (database: string): Promise<number> =>
  Number((await query(database, "SELECT nextval('ids') AS id"))?.['id']);
const warnings = async (): Promise<string[]> =>
  (await cluster.command('events')).stdout.split('\n').filter(line => /sequence/i.test(line));

it('G10: the sequences of 200 databases, and 10,000 in one of them, are advanced before a client can use them', async () => {
  cluster = await TestCluster.start({ replicas: 1 });
  const { port } = (await cluster.waitUntilHealthy()).members.find(({ role }) => role === 'primary')!;
  const databases = Array.from({ length: 200 }, (_, i) => `shop${i}`);
  for (const database of databases) {
    await query('postgres', `CREATE DATABASE ${database} STRATEGY file_copy`, port);
    await query(database, USED_SEQUENCE, port);
  }
  const last = databases.at(-1)!;
  for (let batch = 0; batch < 10; batch++) {
    const names = Array.from({ length: 1000 }, (_, i) => `s${batch}_${i}`);
    await query(last, names.map(name => `CREATE SEQUENCE ${name}; SELECT nextval('${name}')`).join(';'), port);
  }
  await cluster.waitUntilHealthy();

  await cluster.killPrimary();

  expect(Number((await query(last, "SELECT nextval('s9_999') AS id"))?.['id'])).toBeGreaterThan(LAST_UNSAFE_VALUE);
  const unsafe = `SELECT count(*) AS n FROM pg_sequence WHERE pg_sequence_last_value(seqrelid) < ${LAST_UNSAFE_VALUE}`;
  expect(await query(last, unsafe)).toEqual({ n: '0' });
  for (const database of databases) expect(await nextValue(database), database).toBeGreaterThan(LAST_UNSAFE_VALUE);
  expect(await warnings()).toEqual([]);
}, 600_000);

it('G14: an event names what could not be advanced, and the other sequences are safe', async () => {
  cluster = await TestCluster.start({ replicas: 1 });
  await query('postgres', 'CREATE DATABASE closed ALLOW_CONNECTIONS false');
  await query('postgres', `CREATE SEQUENCE tiny MAXVALUE 20; ${USED_SEQUENCE}`);
  await cluster.waitUntilHealthy();

  await cluster.killPrimary();

  expect(await nextValue('postgres')).toBeGreaterThan(LAST_UNSAFE_VALUE);
  const events = (await cluster.command('events')).stdout.replace(/\s+/g, ' ');
  expect(events).toContain('database closed: it allows no connections');
  expect(events).toContain('public.tiny in database postgres: it has too few values left');
});

it('G18: an agent that crashes while it advances the sequences leaves the work to its successor', async () => {
  cluster = await TestCluster.start({ replicas: 1, postgres: { max_prepared_transactions: '2' } });
  const { members } = await cluster.waitUntilHealthy();
  const [primary, replica] = ['primary', 'replica'].map(role => members.find(member => member.role === role)!);
  await query('postgres', 'CREATE DATABASE shop');
  await query('shop', USED_SEQUENCE, primary!.port);
  // The agent's query reads this view. A lock on pg_sequence would also block this test's logins.
  await query('shop', "BEGIN; LOCK pg_locks; PREPARE TRANSACTION 'blocker'", primary!.port);

  signalAll([primary!.postmasterPid!], 'SIGKILL');
  const waits = `SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE NOT granted AND relation = 'pg_locks'::regclass AND query LIKE '%seqrelid%'`;
  await until('the agent waits for the lock', () => query('postgres', waits, replica!.port));
  signalAll([replica!.agentPid!], 'SIGKILL');
  await query('shop', "ROLLBACK PREPARED 'blocker'", replica!.port);

  expect(await nextValue('shop')).toBeGreaterThan(LAST_UNSAFE_VALUE);
});
