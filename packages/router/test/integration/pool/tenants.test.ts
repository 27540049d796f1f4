import type { ProxyOptions } from '@understudy/proxy/options';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { renderWaitingTenants } from '../../../../server/src/cli/output/tenants-view.ts';
import { BackendConnection } from '../../../src/backend/connection.ts';

/** The part of `maxServerConnections` that is set aside for the router's own queries. */
const INTERNAL = 4;
let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await fixture.proxy.stop();
  await sql(
    fixture.primary,
    `CREATE ROLE web LOGIN PASSWORD 'pw'; CREATE ROLE jobs LOGIN PASSWORD 'pw';
     CREATE TABLE orders (i int); CREATE TABLE locked (i int); GRANT ALL ON orders, locked TO PUBLIC`,
  );
});
afterEach(() => Promise.all(fixture.extraProxies.splice(0).map(proxy => proxy.stop())));
afterAll(() => fixture?.close());

const times = <T>(length: number, make: () => Promise<T>): Promise<T[]> => Promise.all(Array.from({ length }, make));
const login = (proxy: ProxyFixture, user: string, database = 'postgres'): Promise<pg.Client> =>
  connectClient(proxy, { user, password: 'pw', database });
const write = (client: pg.Client): Promise<unknown> => client.query('INSERT INTO orders VALUES (1)');
const hold = (client: pg.Client): Promise<unknown> => client.query('BEGIN; INSERT INTO orders VALUES (1)');
const untilWaiting = ({ proxy }: ProxyFixture, count: number): Promise<unknown> =>
  until(`${count} clients wait`, async () => proxy.stats().pools.some(({ waiting }) => waiting === count));
const countBackends = async (where = 'true'): Promise<number> =>
  (
    await sql(
      fixture.primary,
      `SELECT FROM pg_stat_activity WHERE usename IN ('web', 'jobs', 'understudy_router') AND ${where}`,
    )
  ).length;

describe('the budget of a server', () => {
  test('a waiter gets the room of a connection that another role returns, and status names both', async () => {
    const proxy = await startExtraProxy(fixture, { maxServerConnections: INTERNAL + 2 });
    const jobs = await login(proxy, 'jobs');
    const web = await times(2, () => login(proxy, 'web'));
    await Promise.all(web.map(hold));
    const written = write(jobs);
    await untilWaiting(proxy, 1);
    expect(renderWaitingTenants(proxy.proxy.stats().tenants, 200)[0]).toBe(
      'Waiting for a connection to n1: jobs in postgres (1). Holding the most: web in postgres (2). `understudy activity list` shows those clients.',
    );
    await web[0]!.query('COMMIT');
    await written;
  });

  test('lets a few writers that use their process IDs keep their backends, although it is half full', async () => {
    const room = 12;
    const proxy = await startExtraProxy(fixture, { maxServerConnections: INTERNAL + room });
    const others = await times(room / 2, () => login(proxy, 'jobs'));
    await Promise.all(others.map(hold));
    await Promise.all(others.map(client => client.query('COMMIT')));
    // Concurrent logins would each open a connection.
    const writers = [await login(proxy, 'web'), await login(proxy, 'web')];
    const pids: number[] = [];
    for (const client of [...writers, ...writers]) {
      pids.push((await client.query('INSERT INTO orders VALUES (pg_backend_pid()) RETURNING i')).rows[0].i);
    }
    expect(pids.map(pid => pids.indexOf(pid))).toEqual([0, 1, 0, 1]);
  });

  test('does not keep replacing the backends of tenants that connect for each request', async () => {
    const roles = ['t1', 't2', 't3', 't4', 't5', 't6'];
    await sql(fixture.primary, roles.map(role => `CREATE ROLE ${role} LOGIN PASSWORD 'pw';`).join(''));
    const proxy = await startExtraProxy(fixture, { maxServerConnections: INTERNAL + 8 });
    const opened = vi.spyOn(BackendConnection.prototype, 'joinPool');
    onTestFinished(() => opened.mockRestore());
    for (let round = 0; round < 3; round++) {
      opened.mockClear();
      for (const role of roles) {
        const writers = [await login(proxy, role), await login(proxy, role)];
        for (const client of writers) {
          await write(client);
        }
        await Promise.all(writers.map(client => client.end()));
      }
    }
    expect(opened.mock.calls.length).toBeLessThan(roles.length);
  });

  test('covers logins and catalogs, and an idle database has no connection', async () => {
    const databases = ['d1', 'd2', 'd3', 'd4'];
    await Promise.all(databases.map(name => sql(fixture.primary, `CREATE DATABASE ${name}`)));
    const limits = { maxServerConnections: INTERNAL + 2 };
    const proxy = await startExtraProxy(fixture, limits);
    for (const client of await Promise.all(databases.map(name => login(proxy, 'web', name)))) {
      await client.query('SELECT txid_current()');
      expect(await countBackends()).toBeLessThanOrEqual(limits.maxServerConnections);
    }
    await proxy.proxy.reload(testProxyOptions({ ...limits, serverIdleMs: 100 }));
    await until('the connections are closed', async () => (await countBackends("datname LIKE 'd_'")) === 0, 30_000);
  });

  test('is shared by proxies, and moves to the one that needs it', { tags: 'slow' }, async () => {
    const proxies = await times(2, () => startExtraProxy(fixture, { maxServerConnections: 20 }));
    await until('each has half', async () => (await countBackends("application_name LIKE '%claim=10 %'")) === 2);
    for (const proxy of proxies) {
      // One proxy can get ten, of which one is the reserve.
      const clients = await times(9, () => login(proxy, 'web'));
      await Promise.all(clients.map(hold));
      expect(await countBackends()).toBeLessThanOrEqual(20);
      await Promise.all(clients.map(client => client.query('COMMIT')));
    }
  });
});

describe('one tenant cannot starve the others', () => {
  test.each<[string, Partial<ProxyOptions>, Partial<ProxyOptions>]>([
    ['roleConnections', { roleConnections: { '*': 1 } }, { roleQueueTimeoutMs: { web: 20 } }],
    ['databaseConnections', { databaseConnections: { postgres: 1 } }, { databaseQueueTimeoutMs: { postgres: 20 } }],
  ])('%s and its queue timeout change while clients are connected', async (setting, limit, timeout) => {
    const proxy = await startExtraProxy(fixture, limit);
    const [holder, patient, impatient] = await times(3, () => login(proxy, 'web'));
    await hold(holder!);
    const written = write(patient!);
    await untilWaiting(proxy, 1);
    await (await login(proxy, 'jobs', 'template1')).query('SELECT txid_current()');
    await proxy.proxy.reload(testProxyOptions({ ...limit, ...timeout }));
    await expect(write(impatient!)).rejects.toMatchObject({
      code: '53300',
      message: expect.stringContaining(' 20 ms'),
      detail: expect.stringContaining(setting),
    });
    await proxy.proxy.reload(testProxyOptions({}));
    await written;
  });

  test('reads that fall back to the primary leave room for writes', async () => {
    const proxy = await startExtraProxy(fixture, { roleConnections: { web: 3 }, freshWaitMs: 20, lanes: 'off' });
    const [writer, ...readers] = await times(5, () => login(proxy, 'web'));
    const locker = await login(proxy, 'jobs');
    await until('the replica serves reads', async () => {
      await writer!.query('SELECT * FROM locked');
      return (await lastRoute(writer!)).startsWith('n2');
    });
    await sql(fixture.replicas[0]!, 'SELECT pg_wal_replay_pause()');
    try {
      await write(locker);
      await locker.query('BEGIN; LOCK locked');
      const reads = Promise.all(readers.map(reader => reader.query('SELECT * FROM locked')));
      await untilWaiting(proxy, 2);
      await write(writer!);
      await locker.query('COMMIT');
      await reads;
    } finally {
      await sql(fixture.replicas[0]!, 'SELECT pg_wal_replay_resume()');
    }
  });

  test('idle sessions that an unknown C function has pinned use up neither the pool nor the server', async () => {
    await sql(
      fixture.primary,
      "CREATE FUNCTION unknown_code(text) RETURNS text LANGUAGE c STRICT AS 'fuzzystrmatch', 'soundex'; ALTER EXTENSION plpgsql ADD FUNCTION unknown_code",
    );
    const proxy = await startExtraProxy(fixture, { poolSize: 1, maxServerConnections: INTERNAL + 3 });
    const [writer, ...pinned] = await times(4, () => login(proxy, 'web'));
    const firstError = new Promise(resolve => pinned[0]!.once('error', resolve));
    for (const client of pinned) await client.query("SELECT unknown_code('a')");
    await write(writer!);
    expect(await firstError).toMatchObject({ code: '53300', severity: 'FATAL' });
    await Promise.all(pinned.slice(1).map(write));
  });
});

describe.each([
  ['a replica', {}],
  ['the primary', { readsInTransactions: 'primary', continuity: 'off' }],
] as const)('tenants that connect for each request, on %s', (_, options) => {
  const READ =
    "SELECT inet_client_port() AS port, current_setting('app.a', true) AS a, current_setting('app.b', true) AS b";

  test.each([
    ['BEGIN', 'SET LOCAL app.NAME = VALUE'],
    ['BEGIN', "SELECT set_config('app.NAME', 'VALUE', true)"],
    ['BEGIN', 'SET app.NAME = VALUE'],
    ['BEGIN ISOLATION LEVEL REPEATABLE READ', 'SET LOCAL app.NAME = VALUE'],
  ])('share connections, but no name or value, with %s; %s', async (begin, set) => {
    // A lane would take one of the two connections for the set_config calls. The next test covers that path.
    const proxy = await startExtraProxy(fixture, { ...options, lanes: 'off' });
    const isQuiet = async (): Promise<boolean> => proxy.proxy.stats().tenants.length === 0;
    await (await login(proxy, 'web')).query('SELECT FROM orders');
    const ports = new Set<number>();
    for (const [value, names] of ['ab', 'a', 'ab', 'a', 'ab'].entries()) {
      const client = await login(proxy, 'web');
      await client.query(begin);
      for (const name of names) await client.query(set.replace('NAME', name).replace('VALUE', `${value}`));
      const [{ port, ...seen }] = (await client.query(READ)).rows;
      expect(seen).toEqual({ a: `${value}`, b: names === 'ab' ? `${value}` : null });
      ports.add(port);
      await client.query('COMMIT');
      await client.end();
      await until('the connection is back in its pool', isQuiet);
    }
    expect(ports.size).toBe(2);
  });

  test('start no backend for each request when lanes take their set_config calls', async () => {
    const proxy = await startExtraProxy(fixture, options);
    const opened = vi.spyOn(BackendConnection.prototype, 'joinPool');
    onTestFinished(() => opened.mockRestore());
    await (await login(proxy, 'web')).query('SELECT FROM orders');
    opened.mockClear();
    for (let value = 0; value < 20; value++) {
      const names = value % 2 === 0 ? 'ab' : 'a';
      const client = await login(proxy, 'web');
      await client.query('BEGIN');
      for (const name of names) await client.query(`SELECT set_config('app.${name}', $1, true)`, [value]);
      expect((await client.query(READ)).rows).toMatchObject([{ a: `${value}`, b: names === 'ab' ? `${value}` : null }]);
      await client.query('COMMIT');
      await client.end();
      await until('only the first client is connected', async () => proxy.proxy.stats().clients === 1);
    }
    // Each of the two sets of names needs at most a lane and a connection for the transaction.
    expect(opened.mock.calls.length).toBeLessThanOrEqual(4);
  });
});
