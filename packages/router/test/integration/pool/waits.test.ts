// Clients that fit one server do not wait for each other inside the router.

import { readFileSync } from 'node:fs';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';

/** The part of `maxServerConnections` that is set aside for the router's own queries. */
const INTERNAL = 4;
const INSERT = 'INSERT INTO t DEFAULT VALUES RETURNING id';
let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await fixture.proxy.stop();
  await sql(
    fixture.primary,
    `SET scram_iterations = 1; CREATE TABLE t (id serial); CREATE TABLE audit (i int);
     CREATE ROLE web LOGIN PASSWORD 'pw' IN ROLE pg_read_all_data, pg_write_all_data;
     CREATE ROLE jobs LOGIN PASSWORD 'pw' IN ROLE web`,
  );
});
afterEach(() => Promise.all(fixture.extraProxies.splice(0).map(proxy => proxy.stop())));
afterAll(() => fixture?.close());

const login = (proxy: ProxyFixture, user = 'web'): Promise<pg.Client> => connectClient(proxy, { user, password: 'pw' });
const loginMany = (proxy: ProxyFixture, length: number): Promise<pg.Client[]> =>
  Promise.all(Array.from({ length }, () => login(proxy)));
const poolOf = ({ proxy }: ProxyFixture) => proxy.stats().pools.find(({ role }) => role === 'primary')!;

test('G11: a pool full of lock waiters grows for the second connection of the holder, and shrinks again', async () => {
  const proxy = await startExtraProxy(fixture, { poolSize: 2, queueTimeoutMs: 10_000 });
  const [holder, second, ...workers] = await loginMany(proxy, 8);
  await holder!.query('BEGIN; SELECT pg_advisory_xact_lock(1)');
  const turns = Promise.all(workers.map(each => each.query('SELECT pg_advisory_xact_lock(1)')));
  await Promise.all([second!.query(INSERT).then(() => holder!.query('COMMIT')), turns]);
  await until('the pool has its size again', () => poolOf(proxy).connections <= 2);
});

test('G11, G14: a grown pool leaves room for another role, and its timeouts are reported', async () => {
  const proxy = await startExtraProxy(fixture, { poolSize: 2, maxServerConnections: INTERNAL + 5 });
  const [other, [surplus, ...clients]] = [await login(proxy, 'jobs'), await loginMany(proxy, 5)];
  await Promise.all(clients.map(each => each.query(`BEGIN; ${INSERT}`)));
  expect(proxy.proxy.stats().exhaustedServers).toBeUndefined();
  await proxy.proxy.reload(
    testProxyOptions({ poolSize: 2, maxServerConnections: INTERNAL + 5, roleQueueTimeoutMs: { web: 400 } }),
  );
  await expect(surplus!.query(INSERT)).rejects.toMatchObject({ detail: expect.stringContaining('maxServerConn') });
  expect(proxy.proxy.stats().exhaustedServers).toEqual(['n1']);
  await other.query(INSERT);
});

test.each(['UPDATE t SET id = 0 WHERE false', INSERT])('G11: users of lastval() give way after %s', async write => {
  // The timeout is shorter than an uncontested hold.
  const proxy = await startExtraProxy(fixture, { roleConnections: { web: 2 }, queueTimeoutMs: 4_000 });
  const clients = await loginMany(proxy, 4);
  const save = async (client: pg.Client): Promise<void> => {
    const { rows } = await client.query(INSERT);
    expect((await client.query('SELECT lastval()::int AS id')).rows).toEqual(rows);
  };
  for (const client of clients) await save(client);
  await Promise.all(clients.map(each => each.query(write)));
  await Promise.all(clients.map(save));

  let isServed = false;
  await Promise.all(clients.slice(0, 2).map(each => each.query(write)));
  const writers = clients
    .slice(0, 2)
    .map(each => until('the turn of another', () => each.query(write).then(() => isServed)));
  await save(clients[2]!).finally(() => (isServed = true));
  await Promise.all(writers);
});

test.each([{ maxServerConnections: INTERNAL + 4 }, { databaseConnections: { postgres: 4 } }])(
  "G11: a role's pins leave the last connection to a client of another role, under %o",
  async limit => {
    const proxy = await startExtraProxy(fixture, { ...limit, queueTimeoutMs: 5_000 });
    const [other, [last, hidden, ...clients]] = [await login(proxy, 'jobs'), await loginMany(proxy, 7)];
    const outcomes = await Promise.allSettled(clients.map(each => each.query('LISTEN news')));
    const refusal = { code: '53300', message: expect.stringContaining('role "web"') };
    expect(outcomes.filter(({ status }) => status === 'rejected')).toMatchObject([
      { reason: refusal },
      { reason: refusal },
    ]);
    await last!.query(`BEGIN; ${INSERT}`);
    await last!.query('CREATE TEMP TABLE a () ON COMMIT DROP; CREATE TEMP TABLE b ON COMMIT DROP AS SELECT 1');
    await expect(last!.query('SELECT pg_advisory_lock(2)')).rejects.toMatchObject(refusal);
    await expect(last!.query('COMMIT')).rejects.toMatchObject(refusal);

    const closed = new Promise(resolve => hidden!.once('error', resolve));
    await hidden!.query("DO $$ BEGIN EXECUTE 'CREATE TEMP TABLE mine ()'; END $$");
    expect(await closed).toMatchObject({ ...refusal, severity: 'FATAL' });
    await other.query(INSERT);
    await other.end();
    await until('the other role has left', () => proxy.proxy.stats().clients === 6);
    await expect(last!.query('LISTEN news')).rejects.toMatchObject(refusal);
  },
);

/** Blocks all writes to `audit`. Returns the number of backends that wait for the lock, and a way to end it. */
async function lockAudit() {
  const holder = await connectClient(await startExtraProxy(fixture, {}));
  await holder.query('BEGIN; LOCK audit IN SHARE MODE');
  const countBlocked = async () => (await sql(fixture.primary, 'SELECT FROM pg_locks WHERE NOT granted')).length;
  return { countBlocked, unlock: () => holder.query('COMMIT') };
}

test.each([2, 50])(
  'G11: writers behind a lock leave the reserve to a later client, with poolSize %d',
  async poolSize => {
    const proxy = await startExtraProxy(fixture, { poolSize, maxServerConnections: INTERNAL + 5 });
    const [writers, lock] = [await loginMany(proxy, 7), await lockAudit()];
    const writes = Promise.all(writers.map(each => each.query('INSERT INTO audit VALUES (0)')));
    await until('the pool is full', async () => (await lock.countBlocked()) >= 4);
    await (await login(proxy, 'jobs')).query(INSERT);
    expect(await lock.countBlocked()).toBe(4);
    await lock.unlock();
    await writes;
  },
);

test("G11: pins do not fill the reserve that another role's blocked writers leave", async () => {
  const options = { maxServerConnections: INTERNAL + 11 };
  const proxy = await startExtraProxy(fixture, options);
  const [writers, lock] = [await loginMany(proxy, 9), await lockAudit()];
  const [first, second] = [await login(proxy, 'jobs'), await login(proxy, 'jobs')];
  const writes = Promise.all(writers.map(each => each.query('INSERT INTO audit VALUES (0)')));
  await until('only the reserve is left', async () => (await lock.countBlocked()) === 9);
  await first.query('LISTEN news');
  await second.query(INSERT);
  await proxy.proxy.reload(testProxyOptions({ ...options, roleQueueTimeoutMs: { jobs: 400 } }));
  await expect(second.query('LISTEN news')).rejects.toMatchObject({ code: '53300' });
  await proxy.proxy.reload(testProxyOptions(options));
  await Promise.all([second.query('LISTEN news'), lock.unlock(), writes]);
});

test('G11: a router keeps its reserve when another one asks for the connections that are blocked', async () => {
  const options = { maxServerConnections: 40 };
  const [first, second] = [await startExtraProxy(fixture, options), await startExtraProxy(fixture, options)];
  const [early, late, lock] = [await loginMany(first, 30), await loginMany(second, 20), await lockAudit()];
  const writes = early.map(each => each.query('INSERT INTO audit VALUES (0)'));
  await until('the first router has more than half', async () => (await lock.countBlocked()) >= 20);
  writes.push(...late.map(each => each.query('INSERT INTO audit VALUES (0)')));
  const claims = "SELECT FROM pg_stat_activity WHERE application_name ~ 'limit=40 .* want=[2-4].$'";
  await until('both want more', async () => (await sql(fixture.primary, claims)).length === 2);
  for (let round = 0; round < 2; round++) {
    const [{ now }] = (await sql(fixture.primary, 'SELECT now()::text')) as [{ now: string }];
    await until(
      'both have exchanged claims',
      async () => (await sql(fixture.primary, `${claims} AND query_start > '${now}' AND query ~ 'want='`)).length === 2,
    );
  }
  for (const proxy of [first, second]) await (await login(proxy, 'jobs')).query(INSERT);
  await lock.unlock();
  await Promise.all(writes);
});

test('G11: a router has a reserve even if another one has taken nearly the whole budget first', async () => {
  const options = { maxServerConnections: 40, queueTimeoutMs: 20_000 };
  const [early, lock] = [await loginMany(await startExtraProxy(fixture, options), 30), await lockAudit()];
  const writes = early.map(each => each.query('INSERT INTO audit VALUES (0)'));
  await until('the first router is blocked', async () => (await lock.countBlocked()) === 30);
  const second = await startExtraProxy(fixture, options);
  const smallClaim = "SELECT FROM pg_stat_activity WHERE application_name ~ 'limit=40 claim=. '";
  await until('the second router has its share', async () => (await sql(fixture.primary, smallClaim)).length);
  writes.push(...(await loginMany(second, 3)).map(each => each.query('INSERT INTO audit VALUES (0)')));
  await until('the second router is blocked', async () => (await lock.countBlocked()) > 30);
  await (await login(second, 'jobs')).query(INSERT);
  await lock.unlock();
  await Promise.all(writes);
});

test('G11: abandoned writes count until their backends exit, and still finish', async () => {
  const options = { poolSize: 2, maxServerConnections: INTERNAL + 5 };
  const proxy = await startExtraProxy(fixture, options);
  const [[next, ...writers], lock] = [await loginMany(proxy, 5), await lockAudit()];
  for (const [i, writer] of writers.entries()) {
    const write = writer.query('INSERT INTO audit VALUES (42)').catch(() => undefined);
    await until('the write is blocked', async () => (await lock.countBlocked()) > i);
    writer.connection.stream.destroy();
    await write;
  }
  await until('the writers have gone', () => proxy.proxy.stats().clients === 1);
  expect(poolOf(proxy).connections).toBe(4);
  const retry = next!.query(INSERT);
  await (await login(proxy, 'jobs')).query(INSERT);
  expect(poolOf(proxy).waiting).toBe(1);
  await lock.unlock();
  await retry;
  await until('the backends have exited', () => poolOf(proxy).connections === poolOf(proxy).idle);
  expect(await sql(fixture.primary, 'SELECT FROM audit WHERE i = 42')).toHaveLength(4);
});

test('an abandoned write that keeps sending output ends, as on one server', async () => {
  const proxy = await startExtraProxy(fixture, {});
  const writer = await login(proxy);
  writer.once('notice', () => writer.connection.stream.destroy());
  await writer.query("DO $$ BEGIN LOOP RAISE NOTICE '%', repeat('x', 9000); END LOOP; END $$").catch(() => undefined);
  const running = "SELECT FROM pg_stat_activity WHERE usename = 'web' AND state = 'active'";
  await until('the backend has exited', async () => (await sql(fixture.primary, running)).length === 0);
});

test('an abandoned pipeline does not skip a write and commit later ones', async () => {
  await sql(fixture.primary, 'CREATE TABLE steps (i int)');
  const proxy = await startExtraProxy(fixture, {});
  const [writer, lock] = [await login(proxy), await lockAudit()];
  const steps = Array.from({ length: 25 }, (_, i) => `INSERT INTO steps SELECT ${i} FROM pg_sleep(0.05)`);
  const texts = ['INSERT INTO audit VALUES (0)', ...steps];
  writer.connection.stream.write(Buffer.concat(texts.map(text => frontend.encodeQuery(text))));
  await until('the pipeline is blocked', async () => (await lock.countBlocked()) > 0);
  writer.connection.stream.destroy();
  await until('the writer has gone', () => proxy.proxy.stats().clients === 0);
  await lock.unlock();
  const running = "SELECT FROM pg_stat_activity WHERE usename = 'web' AND query ~ 'INSERT|xact|txid'";
  await until('the backend has exited', async () => (await sql(fixture.primary, running)).length === 0);
  const rows = await sql(fixture.primary, 'SELECT i FROM steps ORDER BY i');
  expect(rows).toEqual(rows.map((_, i) => ({ i })));
});

test('G11: clients that only queue for a lock are not refused as pins', async () => {
  const proxy = await startExtraProxy(fixture, { maxServerConnections: INTERNAL + 4 });
  const [other, [holder, ...workers]] = [await login(proxy, 'jobs'), await loginMany(proxy, 6)];
  const [LOCK, UNLOCK] = ['SELECT pg_advisory_lock(3)', 'SELECT pg_advisory_unlock(3)'];
  await holder!.query(LOCK);
  const turns = Promise.allSettled(workers.map(each => each.query(LOCK).then(() => each.query(UNLOCK))));
  await until(
    'two workers wait on the server',
    async () => (await sql(fixture.primary, 'SELECT FROM pg_locks WHERE NOT granted')).length === 2,
  );
  await other.query(INSERT);
  await holder!.query(UNLOCK);
  expect((await turns).filter(({ status }) => status === 'rejected')).toEqual([]);
});

test("G18: a client that queues for a pin is refused after its role's timeout", async () => {
  const timeouts = { queueTimeoutMs: 600_000, roleQueueTimeoutMs: { web: 500 } };
  const proxy = await startExtraProxy(fixture, { maxServerConnections: INTERNAL + 4, ...timeouts });
  const [, [holder, ...workers]] = [await login(proxy, 'jobs'), await loginMany(proxy, 4)];
  await holder!.query('SELECT pg_advisory_lock(4)');
  const turns = workers.map(each => each.query('SELECT pg_advisory_lock_shared(4)'));
  await expect(Promise.race(turns)).rejects.toMatchObject({ code: '53300' });
  await holder!.end();
  await Promise.allSettled(turns);
});

test('G11: a client with an old password is disconnected if the only backend of its login stays pinned', async () => {
  const role = 'expired';
  await sql(fixture.primary, `CREATE ROLE ${role} LOGIN PASSWORD 'pw' IN ROLE web`);
  const proxy = await startExtraProxy(fixture, { poolSize: 1, queueTimeoutMs: 20_000 });
  const [holder, other] = [await login(proxy, role), await login(proxy, role)];
  await holder!.query('LISTEN news');
  await sql(fixture.primary, `ALTER ROLE ${role} PASSWORD 'new'`);
  await expect(other!.query(INSERT)).rejects.toMatchObject({ code: '28P01' });
});

test("G11: a client with an old password gets the only backend of its login when another's pin ends", async () => {
  await sql(fixture.primary, "CREATE ROLE patient LOGIN PASSWORD 'pw' IN ROLE web");
  const proxy = await startExtraProxy(fixture, { poolSize: 1 });
  const [holder, other] = [await login(proxy, 'patient'), await login(proxy, 'patient')];
  await holder.query('SELECT pg_advisory_lock(5)');
  await sql(fixture.primary, "ALTER ROLE patient PASSWORD 'new'");
  const write = other.query(INSERT);
  await until('the server refuses a login', () =>
    readFileSync(fixture.primary.spec.paths.logFile, 'utf8').includes('authentication failed for user "patient"'),
  );
  await holder.query('SELECT pg_advisory_unlock(5)');
  await expect(write).resolves.toMatchObject({ rowCount: 1 });
});

test('G11: a client with an old password does not wait for a pinned backend if no idle one fits', async () => {
  await sql(fixture.primary, "CREATE ROLE rotated LOGIN PASSWORD 'pw' IN ROLE web");
  const proxy = await startExtraProxy(fixture, { queueTimeoutMs: 5_000 });
  const [listener, tenant, last] = [
    await login(proxy, 'rotated'),
    await login(proxy, 'rotated'),
    await login(proxy, 'rotated'),
  ];
  await tenant!.query(`BEGIN; SET app.tenant = 'a'; ${INSERT}`);
  await listener!.query('LISTEN news');
  await tenant!.query('COMMIT');
  await sql(fixture.primary, "ALTER ROLE rotated PASSWORD 'new'");
  await expect(last!.query(`${INSERT}, current_setting('app.tenant', true)`)).rejects.toMatchObject({ code: '28P01' });
});

test.each([
  ['a write', ['INSERT INTO audit VALUES (1)']],
  ['a transaction', ['BEGIN', 'TABLE audit', 'INSERT INTO audit VALUES (1)', 'COMMIT']],
  ['a read on the primary', ["SET understudy.route = 'primary'", 'TABLE audit']],
])('G9: a drain admits %s that an open transaction awaits, even through another proxy', async (_, texts) => {
  const options = { holdTimeoutMs: 10_000 };
  const proxies = [await startExtraProxy(fixture, options), await startExtraProxy(fixture, options)];
  const [first, second] = [await login(proxies[0]!), await login(proxies[1]!)];
  await second.query('TABLE audit');
  await first.query(`BEGIN; ${INSERT}`);
  const open = fixture.topology.current();
  onTestFinished(() => fixture.topology.set(open));
  const server = toRoutableServer(fixture.primary);
  fixture.topology.set({ ...open, primary: { kind: 'draining', server, drainUntilMs: performance.now() + 100_000 } });
  for (const text of texts) await second.query(text);

  // The first proxy must not report while the second has work that it admitted.
  await second.query('BEGIN; DELETE FROM audit');
  await first.query('COMMIT');
  await first.query('UPDATE t SET id = 0 WHERE false');
  expect(proxies[0]!.proxy.hasDrainedPrimary).toBe(false);
  await second.query('COMMIT');
  await until('both have drained', () => proxies.every(({ proxy }) => proxy.hasDrainedPrimary));
  const held = second.query(INSERT);
  await until('new work is held', () => proxies[1]!.proxy.stats().held === 1);
  fixture.topology.set(open);
  await held;
});

test("G11: VACUUM FULL waits for the feedback on another session's write, but not on its own last run", async () => {
  const proxy = await startExtraProxy(fixture, {});
  const cleaner = await connectClient(proxy);
  await sql(fixture.primary, 'ALTER SYSTEM SET autovacuum = off');
  await sql(fixture.primary, 'SELECT pg_reload_conf(); CREATE TABLE log (i int)');
  for (let i = 0; i < 2; i++) {
    await sql(fixture.primary, 'INSERT INTO log VALUES (1)');
    await sql(fixture.primary, 'DELETE FROM log');
    await cleaner.query('VACUUM FULL log');
    expect(await sql(fixture.primary, "SELECT pg_relation_size('log')::int AS n")).toEqual([{ n: 0 }]);
  }
  const queries = vi.spyOn(WalPositionMonitor.prototype, 'query');
  onTestFinished(() => queries.mockRestore());
  for (const text of ['VACUUM FULL log', 'VACUUM ANALYZE t', 'VACUUM log']) await cleaner.query(text);
  expect(queries.mock.calls.filter(([text]) => text.includes('backend_xmin'))).toEqual([]);
});

test("G11: a plain VACUUM waits only for its own session's writes", async () => {
  const cleaner = await connectClient(await startExtraProxy(fixture, {}));
  await sql(fixture.primary, 'CREATE TABLE queue (i int); CREATE MATERIALIZED VIEW summary AS SELECT 1');
  const queries = vi.spyOn(WalPositionMonitor.prototype, 'query');
  onTestFinished(() => queries.mockRestore());
  const waits = async (...texts: string[]): Promise<boolean> => {
    await sql(fixture.primary, INSERT);
    queries.mockClear();
    for (const text of texts) await cleaner.query(text);
    return queries.mock.calls.some(([text]) => text.includes('backend_xmin'));
  };
  expect(await waits('VACUUM queue')).toBe(false);
  expect(await waits('BEGIN', 'INSERT INTO queue VALUES (1)', 'COMMIT', 'VACUUM ANALYZE queue')).toBe(true);
  expect(await waits('ANALYZE t', 'REINDEX TABLE t', 'VACUUM (FREEZE) queue')).toBe(false);
  expect(await waits('REFRESH MATERIALIZED VIEW summary', 'VACUUM summary')).toBe(true);
  expect(await waits("SET application_name = 'vacuumdb'", 'VACUUM FULL queue')).toBe(true);
});
