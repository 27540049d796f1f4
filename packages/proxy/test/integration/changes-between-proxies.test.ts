// Definitions change through one proxy, or directly, while the clients of another proxy use them.

import { once } from 'node:events';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import type pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ProxyPeers } from '../../src/peers/proxy-peers.ts';
import { createSingleWorkerContext } from '../../src/workers/worker-context.ts';

const WRITE = 'INSERT INTO visits DEFAULT VALUES;';
const SET_TENANT = "PERFORM set_config('app.tenant', 'acme', false); SET ROLE staff; PERFORM pg_advisory_lock(7);";
const STATE_SQL = "SELECT current_user AS role, nullif(current_setting('app.tenant', true), '') AS tenant";

let serving: ProxyFixture;
let migrating: ProxyFixture;

beforeAll(async () => {
  serving = await startProxyFixture(1, { peers: ['127.0.0.1:1'], roleConnections: { single: 1 } });
  migrating = await startExtraProxy(serving, { peers: [`127.0.0.1:${serving.port}`] });
  await sql(serving.primary, 'CREATE ROLE staff; CREATE TABLE visits (); GRANT ALL ON visits TO staff');
});
afterAll(() => serving.close());

const define = (name: string, body: string, type = 'void'): string =>
  `CREATE OR REPLACE FUNCTION ${name}() RETURNS ${type} LANGUAGE plpgsql AS $$ BEGIN ${body} END $$`;

/** Returns the row of a query on one of the primary's backends. */
async function queryInWrite(client: pg.Client, text: string): Promise<unknown> {
  const results = await client.query(`INSERT INTO visits DEFAULT VALUES; ${text}`);
  return [results].flat()[1]!.rows[0];
}

/** Returns a new client once the proxy has read the present catalog. Until then, it audits every statement. */
async function connectAfterPoll(): Promise<pg.Client> {
  const client = await connectClient(serving, { options: '-c search_path=api,public' });
  const name = `known_${process.hrtime.bigint()}`;
  await sql(serving.primary, `CREATE FUNCTION ${name}() RETURNS int STABLE RETURN 1`);
  await until('a read on the replica', async () => {
    const { rows } = await client.query(`SELECT ${name}(), pg_is_in_recovery() AS found FROM pg_am`);
    return rows[0].found;
  });
  return client;
}

const whenLockIsReleased = (): Promise<unknown> =>
  until(
    'the lock is released',
    async () => (await sql(serving.primary, "SELECT FROM pg_locks WHERE locktype = 'advisory'")).length === 0,
    15_000,
  );

test('G10: state from a function that has just changed through another proxy stays with its client', async () => {
  const migration = await connectClient(migrating);
  await migration.query(define('enter', WRITE));
  const acme = await connectAfterPoll();
  await migration.query(define('enter', WRITE + SET_TENANT));
  await acme.query('SELECT enter()');
  expect(await queryInWrite(await connectAfterPoll(), STATE_SQL)).toEqual({ role: 'postgres', tenant: null });
  expect(await queryInWrite(acme, STATE_SQL)).toEqual({ role: 'staff', tenant: 'acme' });
  await acme.end();
  await whenLockIsReleased();
});

test.each([
  ['a function', define('changed', WRITE), define('changed', WRITE + SET_TENANT), 'SELECT changed()'],
  [
    'a swap of schemas',
    `CREATE SCHEMA api; CREATE SCHEMA next; ${define('api.go', WRITE)}; ${define('next.go', WRITE + SET_TENANT)}`,
    'ALTER SCHEMA api RENAME TO former; ALTER SCHEMA next RENAME TO api',
    'SELECT go()',
  ],
  [
    'a trigger with a known function',
    `CREATE TABLE orders (); ${define('on_order', `${SET_TENANT} RETURN NULL;`, 'trigger')}`,
    'CREATE TRIGGER t AFTER INSERT ON orders EXECUTE FUNCTION on_order()',
    'INSERT INTO orders DEFAULT VALUES',
  ],
])('G10: %s that bypasses the router leaves no state on a backend', async (_what, before, change, call) => {
  await sql(serving.primary, before);
  const acme = await connectAfterPoll();
  await sql(serving.primary, change);
  await acme.query(call);
  await acme.end();
  await whenLockIsReleased();
  expect(await queryInWrite(await connectClient(serving), STATE_SQL)).toEqual({ role: 'postgres', tenant: null });
});

test('a client keeps its sequence values across a migration that defines code with state', async () => {
  await sql(serving.primary, 'CREATE SEQUENCE ids');
  const migration = await connectClient(serving);
  await migration.query(define('unused', SET_TENANT));
  const client = await connectAfterPoll();
  await client.query("SELECT nextval('ids')");
  await migration.query(define('unused', `${SET_TENANT} NULL;`));
  await migration.query('SELECT count(*) FROM visits');
  expect((await client.query('SELECT lastval()::int')).rows).toEqual([{ lastval: 1 }]);
});

test.each([
  ['a new password', 'rotated', "PASSWORD 'new'"],
  ['NOLOGIN', 'disabled', 'NOLOGIN'],
  ['CONNECTION LIMIT 0', 'limited', 'CONNECTION LIMIT 0'],
  ['a new password at the limit of the role', 'single', "PASSWORD 'new'"],
])('after %s, clients keep working across new code with state, and see none of it', async (_what, user, change) => {
  await sql(serving.primary, `CREATE ROLE ${user} LOGIN PASSWORD 'old' IN ROLE staff; ${define(user, WRITE)}`);
  await connectAfterPoll();
  const login = { user, password: 'old' };
  const [acme, other] = [await connectClient(serving, login), await connectClient(serving, login)];
  await sql(serving.primary, `ALTER ROLE ${user} ${change}; ${define(user, WRITE + SET_TENANT)}`);
  await acme.query(`SELECT ${user}()`);
  await acme.end();
  await whenLockIsReleased();
  expect(await queryInWrite(other, STATE_SQL)).toEqual({ role: user, tenant: null });
});

test('a client without a valid password waits for the backend that another client keeps after new code', async () => {
  await sql(serving.primary, "CREATE ROLE waiting LOGIN PASSWORD 'old' IN ROLE staff");
  await connectAfterPoll();
  const login = { user: 'waiting', password: 'old' };
  const [first, second] = [await connectClient(serving, login), await connectClient(serving, login)];
  const migration = await connectClient(serving);
  await sql(serving.primary, "ALTER ROLE waiting PASSWORD 'new'");
  await first.query(WRITE);
  await migration.query(define('not_called', SET_TENANT));
  await connectAfterPoll();
  expect(await queryInWrite(second, STATE_SQL)).toEqual({ role: 'waiting', tenant: null });
});

test('new code without state closes no backend', async () => {
  const client = await connectAfterPoll();
  const backend = await queryInWrite(
    client,
    "SELECT pid FROM pg_locks WHERE relation = 'visits'::regclass AND mode = 'RowExclusiveLock'",
  );
  await client.end();
  await sql(serving.primary, `${define('harmless', '')}; ALTER TABLE visits ADD note text`);
  await connectAfterPoll();
  expect(await sql(serving.primary, 'SELECT pid FROM pg_stat_activity')).toContainEqual(backend);
});

test("another proxy's idle backends do not prevent DROP DATABASE", async () => {
  const migration = await connectClient(migrating);
  await migration.query('CREATE DATABASE old');
  const client = await connectClient(serving, { database: 'old' });
  await client.query('CREATE TABLE t ()');
  await client.end();
  await expect(migration.query('DROP DATABASE old')).resolves.toMatchObject({ command: 'DROP' });
});

test('G18: a silent proxy is awaited once', async () => {
  const sockets: Socket[] = [];
  const silent = createServer(socket => void sockets.push(socket)).listen(0, '127.0.0.1');
  await once(silent, 'listening');
  const { port } = silent.address() as AddressInfo;
  const warnings: string[] = [];
  const options = testProxyOptions({ discoveredPeers: [{ host: '127.0.0.1', port }] });
  const peers = new ProxyPeers(options, createSingleWorkerContext(), message => warnings.push(message));
  onTestFinished(() => {
    peers.stop();
    for (const socket of sockets) socket.destroy();
    silent.close();
  });
  const notify = () => peers.notify({ kind: 'definition-changed', database: 'postgres', change: 'any' });
  await notify();
  expect(warnings).toEqual([expect.stringContaining(`127.0.0.1:${port}`)]);
  const nextTurn = new Promise(resolve => setImmediate(resolve, 'still waiting'));
  expect(await Promise.race([notify(), nextTurn])).toBe(0);
});
