// Session state costs the primary no statements of the router's, and the pool no connections.

import { readFileSync } from 'node:fs';
import type { ProxyOptions } from '@understudy/proxy/options';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let roleCount = 0;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(
    fixture.primary,
    `CREATE TABLE t (id serial); CREATE TABLE marked (n int); CREATE TABLE computed (n int);
    CREATE FUNCTION set_value(name text, value text) RETURNS void LANGUAGE plpgsql AS $$
      BEGIN PERFORM set_config(name, value, false); EXCEPTION WHEN OTHERS THEN RAISE 'set_value(%)', name; END $$;
    CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN PERFORM set_value('app.seen', new.n::text); RETURN NULL; END $$;
    CREATE FUNCTION compute() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN PERFORM set_value('app.seen', ''); PERFORM set_value('app.n' || new.n, 'set'); RETURN NULL; END $$;
    CREATE TRIGGER mark AFTER INSERT ON marked FOR EACH ROW EXECUTE FUNCTION mark();
    CREATE TRIGGER compute AFTER INSERT ON computed FOR EACH ROW EXECUTE FUNCTION compute()`,
  );
});
afterAll(() => fixture?.close());

const value = async (c: pg.Client, text: string, values: unknown[] = []): Promise<unknown> =>
  (await c.query({ text, values, rowMode: 'array' })).rows[0]?.[0];

/** Connects clients of a new role, whose statements the servers log, to a new proxy that knows the catalog. */
async function connectClients(count: number, options: Partial<ProxyOptions> = {}): Promise<pg.Client[]> {
  const user = `app_${++roleCount}`;
  await sql(
    fixture.primary,
    `CREATE ROLE ${user} LOGIN PASSWORD 'app' IN ROLE pg_read_all_data, pg_write_all_data; ALTER ROLE ${user} SET log_statement = 'all'`,
  );
  const proxy = await startExtraProxy(fixture, options);
  const clients: pg.Client[] = [];
  while (clients.length < count) clients.push(await connectClient(proxy, { user, password: 'app' }));
  onTestFinished(() => proxy.proxy.stop());
  await until('the catalog is known', () => readsOnReplica(clients[0]!));
  return clients;
}

async function readsOnReplica(c: pg.Client): Promise<boolean> {
  await c.query("SELECT hashtext('a') FROM t, marked, computed");
  return !(await lastRoute(c)).startsWith(fixture.primary.id);
}

/** Returns what the primary has run during `work`, without the queries for a commit's ID and for new definitions. */
async function logPrimary(work: () => Promise<unknown>): Promise<string[]> {
  const read = (): string => readFileSync(fixture.primary.spec.paths.logFile, 'utf8');
  const { length } = read();
  await work();
  const entries = read()
    .slice(length)
    .split(/LOG: {2}(?:statement|execute [^:]*): /);
  return entries.slice(1).filter(text => !/pg_current_xact_id|understudy_sentinel|\) definitions\b/.test(text));
}

async function runAll(c: pg.Client, texts: readonly string[]): Promise<void> {
  for (const text of texts) await c.query(text);
}

const getPinReasons = async (c: pg.Client): Promise<string[]> =>
  (await c.query('SHOW understudy.clients')).rows.filter(row => row.proxy).map(row => row.pinned_by);

describe("G11: the primary runs only the client's statements", () => {
  test.each([
    [
      'a lock',
      [
        'SELECT pg_advisory_lock(1)',
        "SELECT pg_try_advisory_lock(hashtext('a'))",
        'SELECT pg_advisory_unlock(1)',
        "SELECT pg_advisory_unlock(hashtext('a'))",
      ],
    ],
    ['a held cursor', ['DECLARE c CURSOR WITH HOLD FOR SELECT 1', 'FETCH 1 FROM c', 'CLOSE c']],
    [
      'a custom setting',
      ['INSERT INTO t DEFAULT VALUES', "SET app.user_id = '7'", 'DELETE FROM t', 'RESET app.user_id'],
    ],
    [
      'set_config()',
      ['DELETE FROM t', "SELECT set_config('app.user_id', '7', false)", 'DELETE FROM t', 'RESET app.user_id'],
    ],
  ])('for %s', async (_, texts) => {
    const [c] = await connectClients(1);
    await runAll(c!, texts);
    expect(await logPrimary(() => runAll(c!, texts))).toEqual(texts.map(text => expect.stringContaining(text)));
    expect(await getPinReasons(c!)).toEqual(['']);
  });

  test('and one query by name after a trigger that sets a custom setting through a helper', async () => {
    const [c] = await connectClients(1);
    await c!.query('INSERT INTO marked VALUES (1)');
    await readsOnReplica(c!);
    const logged = await logPrimary(async () => {
      await c!.query('INSERT INTO marked VALUES (2)');
      expect(await value(c!, "SELECT current_setting('app.seen')")).toBe('2');
    });
    expect(logged).toEqual([expect.stringContaining('marked'), expect.not.stringContaining('pg_show_all_settings')]);
  });
});

describe('G11: with a pool of two connections', () => {
  test.each([
    ['LISTEN', 'LISTEN jobs', 'UNLISTEN jobs'],
    ['advisory locks', 'SELECT pg_advisory_lock_shared(2)', 'SELECT pg_advisory_unlock_shared(2)'],
    [
      'advisory locks',
      'SELECT pg_advisory_lock_shared(n) FROM generate_series(3, 4) n',
      'SELECT pg_advisory_unlock_all()',
    ],
    ['statements prepared with SQL', 'PREPARE p AS SELECT 1', 'DEALLOCATE p'],
  ])('six clients are pinned by %s, another writes, and the pool shrinks afterwards', async (reason, pin, unpin) => {
    const [writer, ...others] = await connectClients(7, { poolSize: 2 });
    await Promise.all(others.map(c => c.query(pin)));
    await writer!.query('DELETE FROM t');
    expect(await getPinReasons(writer!)).toEqual(['', ...others.map(() => reason)]);
    await Promise.all(others.map(c => c.query(unpin)));
    await until('the pool has its size again', async () => {
      const { rows } = await writer!.query('SHOW understudy.pools');
      return Number(rows.find(row => row.role === 'primary').connections) <= 2;
    });
  });

  test('a setting whose name is a parameter or the constant argument of a helper pins nobody', async () => {
    const clients = await connectClients(6, { poolSize: 2 });
    const calls = ['set_config($1, $2, false)', 'set_value($1, $2)', "set_value('app.tenant', $1)"];
    for (const [n, c] of clients.entries())
      await c.query(`SELECT ${calls[n % 3]}`, n % 3 === 2 ? [n] : ['app.tenant', n]);
    expect(new Set(await getPinReasons(clients[0]!))).toEqual(new Set(['']));
    for (const [n, c] of clients.entries()) expect(await value(c, "SELECT current_setting('app.tenant')")).toBe(`${n}`);
  });

  test('a helper that is also called with a computed name pins its session', async () => {
    const [c] = await connectClients(1, { poolSize: 2 });
    await c!.query('INSERT INTO computed VALUES (1)');
    expect(await getPinReasons(c!)).toEqual(['settings that cannot be known']);
    expect(await value(c!, "SELECT current_setting('app.n1')")).toBe('set');
  });

  test('no lock is left to another client, however it was taken and released', async () => {
    const clients = await connectClients(8, { poolSize: 2 });
    const held = "SELECT count(*)::int FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";
    const forms = [
      'SELECT pg_advisory_$(#)',
      'SELECT pg_advisory_$(#) FROM generate_series(1, 1)',
      'BEGIN; SELECT pg_advisory_$(#); ROLLBACK',
    ];
    const work = async (c: pg.Client, n: number): Promise<void> => {
      for (let round = 0, count = 0; round < 27; round++) {
        const change = [1, 1, -1, -1, -1][round % 5]!;
        await c.query(forms[(round + n) % 3]!.replace('$', change > 0 ? 'lock' : 'unlock').replace('#', `${100 + n}`));
        count = Math.max(0, count + change);
        expect(await value(c, held)).toBe(Math.min(count, 1));
      }
    };
    await Promise.all(clients.map(work));
  });
});

describe('G10: lastval() after an INSERT in autocommit mode', () => {
  const save = async (c: pg.Client): Promise<void> => {
    const id = await value(c, 'INSERT INTO t DEFAULT VALUES RETURNING id');
    expect(Number(await value(c, 'SELECT lastval()'))).toBe(id);
  };

  test('works at once while the pool has room', async () => {
    // Routers with the same limit share it, and a new one begins with too small a part.
    await Promise.all((await connectClients(12, { maxServerConnections: 60 })).map(save));
  });

  test('works for new clients of a full pool once it has followed that statement', async () => {
    const [first, ...others] = await connectClients(13, { poolSize: 2 });
    await save(first!);
    await Promise.all(others.map(save));
  });
});

test('G10: currval() works in several writes after the one that drew the value, on a full pool', async () => {
  const clients = await connectClients(6, { poolSize: 2 });
  const saveWithChildren = async (c: pg.Client): Promise<void> => {
    const id = await value(c, 'INSERT INTO t DEFAULT VALUES RETURNING id');
    for (let i = 0; i < 2; i++)
      expect(await value(c, "INSERT INTO t VALUES (currval('t_id_seq')) RETURNING id")).toBe(id);
  };
  for (const c of clients) await saveWithChildren(c);
  await Promise.all(clients.map(saveWithChildren));
});

test('the error for a server that is full of pinned sessions names them, and not the size of the pool', async () => {
  const [writer, inReserve, ...others] = await connectClients(6, {
    maxServerConnections: 9,
    poolSize: 2,
    queueTimeoutMs: 2_000,
  });
  await Promise.all(others.map(c => c.query('LISTEN jobs')));
  await runAll(inReserve!, ['BEGIN', 'DELETE FROM t']);
  await expect(writer!.query('DELETE FROM t')).rejects.toMatchObject({
    code: '53300',
    hint: expect.stringMatching(/pinned to 4 of them.*proxy\.maxServerConnections/),
  });
  await inReserve!.query('ROLLBACK');
});

test('after a change of a default that cannot be restored, idle clients are closed and the others go on', async () => {
  const [busy, next, idle] = await connectClients(3);
  const closed = new Promise(resolve => idle!.once('error', resolve));
  await runAll(busy!, ['BEGIN', 'DELETE FROM t']);
  await sql(fixture.primary, `ALTER ROLE app_${roleCount} SET session_replication_role = replica`);
  await next!.query('BEGIN');
  const waiting = next!.query('DELETE FROM marked').catch(({ severity }) => severity);
  expect(await closed).toMatchObject({ severity: 'FATAL', code: '55000' });
  expect(await waiting).toBe('FATAL');
  await busy!.query('COMMIT');
});

test('nothing follows the FATAL error of a session whose request waits for a connection', async () => {
  const [holder, waiter] = await connectClients(2, { roleConnections: { '*': 1 } });
  await runAll(holder!, ['BEGIN', 'DELETE FROM t']);
  const severities: string[] = [];
  const { connection, processID } = waiter as unknown as { connection: NodeJS.EventEmitter; processID: number };
  connection.on('errorMessage', ({ severity }) => severities.push(severity));
  const ended = new Promise(resolve => connection.once('end', resolve));
  void waiter!.query('DELETE FROM marked').catch(() => undefined);
  const isWaiting = async () => (await holder!.query('SHOW understudy.pools')).rows.some(row => row.waiting === '1');
  await until('the request waits', isWaiting);
  await holder!.query(`SELECT pg_terminate_backend(${processID})`);
  await ended;
  expect(severities).toEqual(['FATAL']);
});
