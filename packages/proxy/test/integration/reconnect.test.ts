// Pooled backends are replaced on command and after the update of an extension, and no client notices.

import type pg from 'pg';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
  toRoutableServer,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ActivityService } from '../../src/activity/index.ts';
import { createServerSource, createSingleWorkerContext, ProxyPeers } from '../../src/index.ts';

const WRITE = 'INSERT INTO visits DEFAULT VALUES RETURNING id';

let first: ProxyFixture;
let second: ProxyFixture;

beforeAll(async () => {
  first = await startProxyFixture(1, { name: 'p1' });
  second = await startExtraProxy(first, { name: 'p2', peers: [`127.0.0.1:${first.port}`] });
  await sql(first.primary, 'CREATE TABLE visits (id serial); GRANT ALL ON visits, visits_id_seq TO public');
  await sql(first.primary, "CREATE EXTENSION hstore VERSION '1.4'; CREATE EXTENSION citext VERSION '1.4'");
  await sql(first.primary, 'CREATE DATABASE other');
});
afterAll(() => first.close());

async function reconnect(database?: string, ports = [first.port, second.port]): Promise<string> {
  const options = testProxyOptions({ peers: ports.map(port => `127.0.0.1:${port}`) });
  const peers = new ProxyPeers(options, createSingleWorkerContext(), () => undefined);
  const service = new ActivityService({
    routers: () => peers.listRouters(),
    servers: () => [createServerSource('n1', toRoutableServer(first.primary), options)],
  });
  return (await service.reconnect(database)).message;
}

async function createRole(user: string, attributes = ''): Promise<pg.ClientConfig> {
  await sql(first.primary, `CREATE ROLE ${user} LOGIN PASSWORD 'pw' ${attributes}`);
  return { user, password: 'pw' };
}

/** Returns the role's backends on all servers. */
async function listBackends(user: string, condition = 'true'): Promise<unknown[]> {
  const text = `SELECT pid FROM pg_stat_activity WHERE usename = '${user}' AND ${condition}`;
  const lists = await Promise.all([first.primary, ...first.replicas].map(member => sql(member, text)));
  return lists.flat().map(({ pid }) => pid);
}

const keepOld = (now: readonly unknown[], before: readonly unknown[]): unknown[] =>
  now.filter(pid => before.includes(pid));

/** Leaves backends of the role in the pools of both proxies, on both servers. */
async function fillPools(login: pg.ClientConfig): Promise<unknown[]> {
  for (const proxy of [first, second]) {
    const client = await connectClient(proxy, login);
    await client.query('SELECT FROM pg_am');
    await client.query('CREATE TEMP TABLE t () ON COMMIT DROP');
    await client.end();
  }
  return await listBackends(login.user!);
}

test('the backends of one database are replaced on every proxy and server', async () => {
  const login = await createRole('visitor');
  await fillPools(login);
  await fillPools({ ...login, database: 'other' });
  const [inPostgres, inOther] = [
    await listBackends('visitor', "datname = 'postgres'"),
    await listBackends('visitor', "datname = 'other'"),
  ];
  expect(inOther.length).toBeGreaterThanOrEqual(2);
  expect(await reconnect('other')).toBe(`Closed ${inOther.length} pooled backends.`);
  expect(new Set(await listBackends('visitor'))).toEqual(new Set(inPostgres));
  await reconnect();
  expect(await listBackends('visitor')).toEqual([]);
});

test('an unknown database and a proxy that does not answer are errors', async () => {
  await expect(reconnect('misspelled')).rejects.toThrow('There is no database "misspelled".');
  await expect(reconnect(undefined, [first.port, 1])).rejects.toThrow(/Proxy 127.0.0.1:1 .* did not answer/);
});

test('a transaction and a pinned session keep their backend, and no later client gets it', async () => {
  const login = await createRole('holder');
  const [writer, locker] = [await connectClient(first, login), await connectClient(first, login)];
  await writer.query(`BEGIN; ${WRITE}`);
  await locker.query('SELECT pg_advisory_lock(1)');
  const before = await listBackends('holder');
  expect(await reconnect()).toContain('2 more serve only their present client');
  await writer.query('COMMIT');
  expect((await locker.query('SELECT pg_advisory_unlock(1) AS held')).rows).toEqual([{ held: true }]);
  await Promise.all([writer.end(), locker.end()]);
  await until('their backends exit', async () => keepOld(await listBackends('holder'), before).length === 0);
});

test('a client that has just inserted a row still gets its ID', async () => {
  const login = await createRole('inserter');
  const [earlier, client] = [await connectClient(first, login), await connectClient(first, login)];
  await earlier.query(WRITE);
  await earlier.end();
  const { rows } = await client.query(WRITE);
  await first.proxy.askClients({ kind: 'replace-backends', workerIndex: 0, database: null });
  expect((await client.query('SELECT lastval()::int AS id')).rows).toEqual(rows);
  await client.end();
});

test('a client whose password has been rotated goes on', async () => {
  const client = await connectClient(first, await createRole('rotated'));
  await client.query('CREATE TEMP TABLE t () ON COMMIT DROP');
  await client.query('SELECT FROM pg_am');
  await sql(first.primary, "ALTER ROLE rotated PASSWORD 'new'");
  await first.proxy.askClients({ kind: 'replace-backends', workerIndex: 0, database: null });
  await client.query(WRITE);
  await client.query('SELECT FROM pg_am');
  await expect(client.query('ALTER EXTENSION plpgsql UPDATE')).rejects.toThrow('must be owner');
  await client.end();
});

test.each([
  ['loader', 'ALTER ROLE loader SET session_preload_libraries = auto_explain'],
  ['leaver', 'REVOKE team_of_leaver FROM leaver'],
])('an idle client goes on if a new backend would differ from its own: %s', async (user, change) => {
  const login = await createRole(user);
  await sql(first.primary, `CREATE ROLE team_of_${user} ROLE ${user}; ALTER ROLE ${user} SET role = team_of_${user}`);
  const client = await connectClient(first, login);
  await client.query('SELECT FROM pg_am');
  await sql(first.primary, change);
  const [{ now } = {}] = await sql(first.primary, 'SELECT now()::text');
  await first.proxy.askClients({ kind: 'replace-backends', workerIndex: 0, database: null });
  const isUntouched = `backend_start < '${now}' AND state_change < '${now}'`;
  await until('each backend is closed or reset', async () => (await listBackends(user, isUntouched)).length === 0);
  await client.query(WRITE);
  expect((await client.query('SELECT current_user FROM pg_am')).rows[0].current_user).toBe(`team_of_${user}`);
  await client.end();
});

test('a client from before a change of its defaults gets a new backend too, and keeps its defaults', async () => {
  const login = await createRole('veteran');
  await sql(first.primary, "ALTER ROLE veteran SET work_mem = '1MB'");
  const client = await connectClient(first, login);
  await sql(first.primary, "ALTER ROLE veteran SET work_mem = '2MB'");
  const before = await fillPools(login);
  expect(await reconnect()).not.toContain('stayed open');
  expect(keepOld(await listBackends('veteran'), before)).toEqual([]);
  expect((await client.query(`${WRITE}, current_setting('work_mem') AS size`)).rows[0].size).toBe('1MB');
  await client.end();
});

test('ALTER EXTENSION runs on a new backend, and those of other roles and proxies are replaced after it', async () => {
  const [dba, app] = [await createRole('dba', 'SUPERUSER'), await createRole('app')];
  const client = await connectClient(second, dba);
  const [ofDba, ofApp] = [await fillPools(dba), await fillPools(app)];
  await client.query('BEGIN');
  await client.query('ALTER EXTENSION hstore UPDATE');
  const running = await listBackends('dba', "state = 'idle in transaction'");
  expect([running.length, keepOld(running, ofDba)]).toEqual([1, []]);
  expect(keepOld(await listBackends('app'), ofApp)).toEqual(ofApp);
  await client.query('COMMIT');
  const next = await connectClient(first, app);
  expect(ofApp).not.toContain((await next.query('SELECT pg_backend_pid() AS pid')).rows[0].pid);
  await until('the old backends exit', async () => keepOld(await listBackends('app'), ofApp).length === 0);
});

test('an update directly on the primary has the same effect', async () => {
  const login = await createRole('reader');
  const client = await connectClient(first, login);
  await until('the router has read the extension', async () => {
    const { rows } = await client.query("SELECT pg_is_in_recovery() AS found, citext_eq('a', 'A') FROM pg_am");
    return rows[0].found;
  });
  const before = await listBackends('reader');
  await sql(first.primary, 'ALTER EXTENSION citext UPDATE');
  await until('the old backends exit', async () => {
    await client.query('SELECT FROM pg_am');
    return keepOld(await listBackends('reader'), before).length === 0;
  });
});
