// A new primary must not hand out a sequence value that the old primary may have handed out. One nextval() call logs
// the values up to 33. The old primary may then have logged and handed out those up to 66 without sending that WAL.

import pg from 'pg';
import { afterEach, expect, it } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { signalAll } from '../../support/freeze.ts';
import { until } from '../../support/wait.ts';

const LAST_UNSAFE_VALUE = 66;
const USED_SEQUENCE = "CREATE SEQUENCE ids; SELECT nextval('ids')";

let cluster: TestCluster;

afterEach(() => cluster?.destroy());

/** Connects through the router, or to the server with this port. */
async function connect(database: string, port?: number): Promise<pg.Client> {
  const url = new URL(cluster.url);
  url.pathname = database;
  if (port !== undefined) url.port = String(port);
  const client = new pg.Client(url.href).on('error', () => undefined);
  await client.connect();
  return client;
}

/** Runs statements on a new connection, and returns the first row of the last one. */
async function query(database: string, text: string, port?: number): Promise<Record<string, string> | undefined> {
  const client = await connect(database, port);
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

const AGENT_WAITS = `SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
  WHERE NOT granted AND relation = 'pg_locks'::regclass AND query LIKE '%seqrelid%'`;

/** Starts a cluster in which the advance of the database `shop` will wait for a prepared transaction. */
async function startWithBlockedShop(
  replicas = 1,
  settings: Parameters<typeof TestCluster.start>[0] = {},
): Promise<void> {
  cluster = await TestCluster.start({ ...settings, replicas, postgres: { max_prepared_transactions: '2' } });
  const { port } = primaryOf(await cluster.waitUntilHealthy());
  await query('postgres', 'CREATE DATABASE shop');
  await query('postgres', `CREATE TABLE posts (id serial PRIMARY KEY); ${USED_SEQUENCE}`);
  await query('shop', `CREATE TABLE items AS SELECT 7 AS id; ${USED_SEQUENCE}`, port);
  // The agent's query reads this view. A lock on pg_sequence would also block this test's logins.
  await query('shop', "BEGIN; LOCK pg_locks; PREPARE TRANSACTION 'blocker'", port);
}

/** Returns the primary of a term after this one, once its agent waits in `shop`. */
async function awaitBlockedPrimary(afterTerm: number | null) {
  const isOpen = ({ term, verdict }: { term: number | null; verdict: string }) =>
    term !== afterTerm && verdict !== 'no-primary';
  const primary = primaryOf(await cluster.waitForStatus('a new primary', isOpen));
  await until('the agent waits for the lock', () => query('postgres', AGENT_WAITS, primary.port), 4_000);
  return primary;
}

async function failOverWithBlockedShop() {
  const status = await cluster.waitUntilHealthy();
  signalAll([primaryOf(status).postmasterPid!], 'SIGKILL');
  return await awaitBlockedPrimary(status.term);
}

const unblockShop = (port: number) => query('shop', "ROLLBACK PREPARED 'blocker'", port);

it('G5: only writes to a database that is not advanced wait, and direct clients behind a load balancer', async () => {
  await startWithBlockedShop();
  const { port } = await failOverWithBlockedShop();

  const held = nextValue('shop');
  expect(await nextValue('postgres')).toBeGreaterThan(LAST_UNSAFE_VALUE);
  expect(await query('shop', 'SELECT id FROM items')).toEqual({ id: 7 });
  expect(await query('shop', 'SET understudy.route = "primary"; SELECT 1 AS id')).toEqual({ id: 1 });
  expect((await fetch(`http://127.0.0.1:${cluster.httpPort}/primary`)).status).toBe(503);
  expect((await cluster.status()).verdict).toBe('degraded');
  expect(await query('postgres', AGENT_WAITS, port)).toBeDefined();
  await unblockShop(port);

  expect(await held).toBeGreaterThan(LAST_UNSAFE_VALUE);
  expect(await warnings()).toEqual([]);
});

it('G2: a statement that was taken for a read waits too', async () => {
  await startWithBlockedShop(1, { routing: { allowFunctions: ['allowed'] } });
  const before = primaryOf(await cluster.waitUntilHealthy());
  const define = (name: string, body: string): string =>
    `CREATE OR REPLACE FUNCTION ${name}() RETURNS bigint STABLE LANGUAGE sql AS $$SELECT ${body}$$`;
  await query('shop', `${define('allowed', "nextval('ids')")}; ${define('redefined', '1::bigint')}`);
  await query('shop', 'CREATE VIEW replaced AS SELECT 1::bigint AS id');
  await query('shop', 'SELECT redefined(), id FROM replaced');
  const reads = ['SELECT allowed() AS id', 'SELECT redefined() AS id', 'SELECT id FROM replaced'];
  const clients = await Promise.all(reads.map(() => connect('shop')));
  const change = `${define('redefined', "nextval('ids')")}; CREATE OR REPLACE VIEW replaced AS SELECT nextval('ids') AS id`;
  await query('shop', change, before.port);
  const { port } = await failOverWithBlockedShop();

  const held = Promise.all(clients.map((client, i) => client.query(reads[i]!)));
  expect(await query('shop', 'SELECT id FROM items')).toEqual({ id: 7 });
  await unblockShop(port);

  for (const { rows } of await held) expect(Number(rows[0].id)).toBeGreaterThan(LAST_UNSAFE_VALUE);
  await Promise.all(clients.map(client => client.end()));
});

/** Starts a cluster whose replica receives no more WAL, and returns its primary and a function that crashes it. */
async function startWithStalledReplica(): Promise<{ port: number; crash: () => Promise<void> }> {
  cluster = await TestCluster.start({ replicas: 1 });
  await query('postgres', USED_SEQUENCE);
  const { port, postmasterPid } = primaryOf(await cluster.waitUntilHealthy());
  const senders = await query('postgres', 'SELECT array_agg(pid)::text AS pids FROM pg_stat_replication', port);
  const pids = senders!['pids']!.match(/\d+/g)!.map(Number);
  signalAll(pids, 'SIGSTOP');
  const crash = async (): Promise<void> => {
    signalAll([postmasterPid!, ...pids], 'SIGKILL');
    await cluster.waitForStatus('a new primary', ({ members, verdict }) =>
      members.some(member => verdict !== 'no-primary' && member.role === 'primary' && member.port !== port),
    );
  };
  return { port, crash };
}

it('G2: a value is not issued again although many connections waited for their WAL records', async () => {
  const { port, crash } = await startWithStalledReplica();
  const clients = await Promise.all(Array.from({ length: 10 }, () => connect('postgres', port)));
  let highest = 0;
  const draw = async (client: pg.Client): Promise<void> => {
    for (;;) highest = Math.max(highest, Number((await client.query("SELECT nextval('ids') AS id")).rows[0].id));
  };
  const drawing = Promise.allSettled(clients.map(draw));
  const waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' HAVING count(*) >= 10";
  await until('all clients wait', () => query('postgres', waiting, port));

  await crash();
  await drawing;

  expect(highest).toBeGreaterThan(LAST_UNSAFE_VALUE);
  expect(await nextValue('postgres')).toBeGreaterThan(highest);
  await cluster.waitUntilHealthy();
  expect(await warnings()).toEqual([]);
});

it('G14: a primary that returns says that a bulk insert has used more values than were skipped', async () => {
  const { port, crash } = await startWithStalledReplica();
  const bulk = "SET synchronous_commit = local; SELECT count(nextval('ids')) FROM generate_series(1, 50000)";
  await query('postgres', bulk, port);

  await crash();
  await cluster.waitUntilHealthy();

  expect((await cluster.command('events')).stdout.replace(/\s+/g, ' ')).toMatch(/15\d\d WAL records of one sequence/);
});

it('G9: a transaction with row locks continues although the agent commits in other databases meanwhile', async () => {
  cluster = await TestCluster.start({ replicas: 1 });
  const databases = Array.from({ length: 40 }, (_, i) => `shop${i}`);
  for (const database of databases) await query('postgres', `CREATE DATABASE ${database} STRATEGY file_copy`);
  const clients: pg.Client[] = [];
  for (const database of ['shop0', 'shop20', 'shop39']) {
    await query(database, 'CREATE TABLE posts (id serial PRIMARY KEY, title text)');
    clients.push(await connect(database));
  }
  await cluster.waitUntilHealthy();
  for (const client of clients) {
    await client.query('SELECT FROM posts');
    await client.query('BEGIN');
    await client.query("INSERT INTO posts (title) VALUES ('first') RETURNING id");
  }

  await cluster.killPrimary();

  await Promise.all(clients.map(client => client.query("UPDATE posts SET title = 'second' WHERE id = 1")));
  for (const client of clients) {
    await client.query('COMMIT');
    expect((await client.query('SELECT * FROM posts')).rows).toEqual([{ id: 1, title: 'second' }]);
    await client.end();
  }
});

it('G18: an agent that crashes while it advances the sequences leaves the work to its successor', async () => {
  await startWithBlockedShop();
  const { agentPid, port } = await failOverWithBlockedShop();
  signalAll([agentPid!], 'SIGKILL');
  await unblockShop(port);

  expect(await nextValue('shop')).toBeGreaterThan(LAST_UNSAFE_VALUE);
});

it('G18: a second failover during the advance leaves it to the next primary', async () => {
  await startWithBlockedShop(2);
  const { postmasterPid } = await failOverWithBlockedShop();
  const { term } = await cluster.status();
  const held = nextValue('shop');

  signalAll([postmasterPid!], 'SIGKILL');
  await unblockShop((await awaitBlockedPrimary(term)).port);

  expect(await held).toBeGreaterThan(LAST_UNSAFE_VALUE);
});

it('G18: a switchover leaves an unfinished advance to the next primary', async () => {
  await startWithBlockedShop(2);
  await failOverWithBlockedShop();
  const { term } = await cluster.status();

  const switchover = cluster.command('switchover', '--yes');
  await unblockShop((await awaitBlockedPrimary(term)).port);

  expect((await switchover).code).toBe(0);
  expect(await nextValue('shop')).toBeGreaterThan(LAST_UNSAFE_VALUE);
  expect(await warnings()).toEqual([]);
});

it('G10: a clean switchover advances only the sequences that a copy of a database has left without WAL', async () => {
  cluster = await TestCluster.start({ replicas: 1 });
  await query('postgres', 'CREATE DATABASE original');
  await query('original', USED_SEQUENCE);
  await query('postgres', 'CREATE DATABASE copy TEMPLATE original');
  const drawn = await nextValue('copy');
  await query('postgres', "CREATE SEQUENCE ids; CREATE SEQUENCE seeded; SELECT setval('seeded', 500)");
  await cluster.waitUntilHealthy();

  expect((await cluster.command('switchover', '--yes')).code).toBe(0);

  expect(await query('postgres', "SELECT nextval('ids') AS a, nextval('seeded') AS b")).toEqual({ a: '1', b: '501' });
  expect(await nextValue('copy')).toBeGreaterThan(drawn);
});
