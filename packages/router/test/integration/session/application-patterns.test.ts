// Patterns of applications that must get one server's results with the router's default settings.

import { once } from 'node:events';
import { DEFAULT_SETTINGS, toTimerMs } from '@understudy/core/cluster';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { advanceClock } from '../../../../../test/support/clock.ts';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let replica: TestMember;

const WHERE = 'SELECT pg_is_in_recovery() FROM t LIMIT 1';
const value = async (c: pg.Client, text: string, values?: unknown[]): Promise<unknown> =>
  Object.values((await c.query(text, values)).rows[0])[0];

async function connect(user = 'shop', on = fixture): Promise<pg.Client> {
  const c = await connectClient(on, user === 'postgres' ? {} : { user, password: 'secret' });
  onTestFinished(() => c.end());
  await until('a read goes to the replica', () => value(c, WHERE));
  return c;
}

async function run(c: pg.Client, ...texts: readonly string[]): Promise<pg.Client> {
  for (const text of texts) await c.query(text);
  return c;
}

const countBackends = async (member: TestMember, condition: string): Promise<number> =>
  (await sql(member, `SELECT FROM pg_stat_activity WHERE usename = 'shop' AND ${condition}`)).length;
const awaitBackends = (member: TestMember, condition: string, count: number): Promise<unknown> =>
  until(`${count} backends with ${condition}`, async () => (await countBackends(member, condition)) === count);
const IN_TRANSACTION = "state = 'idle in transaction'";

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  replica = fixture.replicas[0]!;
  await sql(
    fixture.primary,
    `CREATE ROLE shop LOGIN PASSWORD 'secret'; CREATE ROLE other LOGIN PASSWORD 'secret';
    CREATE ROLE operator LOGIN PASSWORD 'secret' IN ROLE pg_signal_backend;
    CREATE TABLE t (i int, at timestamptz DEFAULT now()); INSERT INTO t VALUES (1); GRANT ALL ON t TO PUBLIC;
    CREATE FUNCTION count_rows() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM t';
    CREATE FUNCTION use_a(wanted bool) RETURNS void LANGUAGE plpgsql AS $$ BEGIN IF wanted THEN PERFORM set_config('app.a', '1', true); END IF; END $$;
    CREATE FUNCTION use_b() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET LOCAL app.b = 1; END $$;
    CREATE FUNCTION use_c() RETURNS int LANGUAGE sql SET app.c = 1 SECURITY DEFINER AS 'SELECT 1'`,
  );
});
afterAll(() => fixture?.close());

describe('G10: lag fails no read-only transaction', () => {
  test.each(['READ COMMITTED', 'REPEATABLE READ'])('at %s', async level => {
    const c = await connect('shop', await startExtraProxy(fixture, { freshWaitMs: 20 }));
    const read = 'SELECT count(*)::int, now() FROM t';
    const before = (await value(await run(c, `BEGIN ISOLATION LEVEL ${level} READ ONLY`), read)) as number;
    await sql(replica, 'SELECT pg_wal_replay_pause()');
    onTestFinished(async () => void (await sql(replica, 'SELECT pg_wal_replay_resume()')));
    await sql(fixture.primary, 'INSERT INTO t VALUES (2)');
    await c.query("SELECT pg_relation_size('t')");
    expect(await value(c, read)).toBe(level === 'READ COMMITTED' ? before + 1 : before);
  });

  test('REPEATABLE READ uses a replica only on request, and the route says how to ask', async () => {
    const begin = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY';
    const c = await run(await connect(), begin, WHERE);
    expect(await lastRoute(c)).toContain('on the primary by default');
    expect(await value(await run(c, 'END', `/* understudy:replica */ ${begin}`), WHERE)).toBe(true);
    expect(await value(await run(c, 'END', "SET understudy.route = 'replica'", begin), WHERE)).toBe(true);
    const reporter = await connect('shop', await startExtraProxy(fixture, { roleReplicas: { shop: replica.id } }));
    expect(await value(await run(reporter, begin), WHERE)).toBe(true);
  });

  test('an idle READ COMMITTED transaction on a replica holds no snapshot on the primary', async () => {
    const c = await run(await connect(), "SET understudy.route = 'replica'", 'BEGIN READ ONLY');
    expect(await value(c, 'SELECT pg_is_in_recovery(), now(), count_rows() FROM t')).toBe(true);
    await awaitBackends(fixture.primary, 'backend_xmin IS NOT NULL', 0);
  });
});

describe('G10: now() is not later than the reads of its transaction', () => {
  /** Another client's row arrives after the read. Returns true if now() precedes that row. */
  async function marksBeforeLaterRow(c: pg.Client): Promise<unknown> {
    await sql(fixture.primary, 'INSERT INTO t VALUES (3)');
    const isEarlier = await value(c, 'INSERT INTO t SELECT -1, max(at) FROM t RETURNING now() < at');
    await c.query('ROLLBACK');
    expect(await value(c, 'SELECT count(*) FROM t WHERE i = -1')).toBe('0');
    return isEarlier;
  }

  test.each(['SELECT 1', "SET LOCAL app.job = 'sync'"])('from the first run on, after %s', async first => {
    const c = await run(await connect(), "SET work_mem = '5MB'");
    for (let i = 0; i < 6; i++) {
      await run(c, 'BEGIN', first);
      expect(await value(c, `SELECT pg_is_in_recovery() AS job_${first.length} FROM t`)).toBe(true);
      expect(await marksBeforeLaterRow(c)).toBe(true);
    }
  });

  test('a familiar read involves the primary only once its transaction stays open', async () => {
    const c = await connect();
    for (let i = 0; i < 4; i++) await run(c, 'BEGIN', 'SELECT i AS page FROM t LIMIT 1', 'COMMIT');
    await awaitBackends(fixture.primary, IN_TRANSACTION, 0);
    await run(c, 'BEGIN', 'SELECT i AS page FROM t LIMIT 1');
    await awaitBackends(fixture.primary, IN_TRANSACTION, 1);
    expect(await value(c, WHERE)).toBe(true);
    expect(await marksBeforeLaterRow(c)).toBe(true);
  });

  test('an early BEGIN gives its connection to a client that waits for one', async () => {
    const small = await startExtraProxy(fixture, { poolSize: 2 });
    const [reader, ...writers] = [
      await connect('shop', small),
      await connect('shop', small),
      await connect('shop', small),
    ];
    await run(reader, 'BEGIN', 'SELECT i AS idle FROM t');
    await awaitBackends(fixture.primary, IN_TRANSACTION, 1);
    for (const writer of writers) await run(writer, 'BEGIN', 'INSERT INTO t VALUES (4)');
    expect(await countBackends(fixture.primary, IN_TRANSACTION)).toBe(2);
  });
});

describe('G10: a signal by process ID', () => {
  const idOf = (c: pg.Client): number => (c as unknown as { processID: number }).processID;
  const SLEEPING = "wait_event = 'PgSleep'";
  const start = (c: pg.Client, text: string): Promise<unknown> => c.query(text).catch(({ code }) => code);

  test.each([
    ['shop', 'SELECT pg_sleep(600)', 'SELECT pg_cancel_backend($1);'],
    ['operator', 'INSERT INTO t SELECT 5 FROM pg_sleep(600)', 'select pg_catalog.pg_cancel_backend(ID) as done'],
  ])('from the login lets %s cancel %s', async (role, work, cancel) => {
    const [target, caller] = [await connect(), await connect(role)];
    const notices: unknown[] = [];
    caller.on('notice', notice => notices.push(notice));
    const outcome = start(target, work);
    await awaitBackends(work.startsWith('INSERT') ? fixture.primary : replica, SLEEPING, 1);
    const values = cancel.includes('$1') ? [idOf(target)] : [];
    expect(await value(caller, cancel.replace('ID', `${idOf(target)}`), values)).toBe(true);
    expect([await outcome, notices]).toEqual(['57014', []]);
  });

  test('needs the rights that PostgreSQL asks for, and fails where the router cannot deliver it', async () => {
    const [target, superuser] = [await connect(), await connect('postgres')];
    const terminate = (id: number): string => `SELECT pg_terminate_backend(${id})`;
    expect(await start(await connect('other'), terminate(idOf(target)))).toBe('42501');
    expect(await start(await connect('operator'), terminate(idOf(superuser)))).toBe('42501');
    expect(await start(await run(superuser, 'SET ROLE other'), terminate(idOf(target)))).toBe('42501');
    expect(await start(await run(superuser, 'RESET ROLE'), `${terminate(idOf(target))} FROM t`)).toBe('0A000');
    expect(await start(superuser, terminate(2 ** 31 - 1))).toBe('42704');
    await sql(
      fixture.primary,
      "CREATE ROLE lowered LOGIN PASSWORD 'secret' IN ROLE shop, other; ALTER ROLE lowered SET role = other",
    );
    expect(await start(await connect('lowered'), terminate(idOf(target)))).toBe('42501');
    await sql(fixture.primary, 'REVOKE EXECUTE ON FUNCTION pg_terminate_backend FROM PUBLIC');
    await expect((await connect()).query(terminate(idOf(target)))).rejects.toThrow(
      'permission denied to terminate process',
    );
    const ended = once(await run(target, 'SELECT 1'), 'error');
    expect(await value(superuser, terminate(idOf(target)))).toBe(true);
    expect(await ended).toMatchObject([{ code: '57P01' }]);
  });

  test('from pg_backend_pid() reaches that client, whose backend no other client gets', async () => {
    const single = await startExtraProxy(fixture, { poolSize: 1 });
    const [target, caller] = [await connect('shop', single), await connect('shop', single)];
    const pid = await value(target, 'SELECT pg_backend_pid()');
    expect(await value(caller, 'SELECT pg_backend_pid() FROM t')).not.toBe(pid);
    const outcome = start(target, 'SELECT pg_sleep(600)');
    await awaitBackends(fixture.primary, SLEEPING, 1);
    await caller.query('SELECT pg_cancel_backend($1)', [pid]);
    expect(await outcome).toBe('57014');
  });
});

describe("G10: another client's custom setting stays undefined", () => {
  test.each([
    ['app.a', 'SELECT use_a(true)', []],
    ['app.b', 'SELECT use_b()', []],
    ['app.b', 'DO $$ BEGIN PERFORM use_b(); END $$', []],
    ['app.c', 'SELECT use_c()', []],
    ['app.d', 'SELECT set_config($1, $2, true)', ['App.D', '1']],
    ['app.e', "DO $$ BEGIN PERFORM set_config('app.e', '1', true); END $$", []],
  ])('%s after %s', async (name, text, values) => {
    const single = await startExtraProxy(fixture, { poolSize: 1 });
    const [web, job] = [await connect('postgres', single), await connect('postgres', single)];
    for (const route of ['auto', 'primary'])
      for (const [begin, end] of [
        ['', ''],
        ['BEGIN', 'ROLLBACK'],
        ['BEGIN READ ONLY', 'COMMIT'],
      ] as const) {
        for (const c of [web, job]) await c.query(`SET understudy.route = '${route}'`);
        await (await run(web, begin)).query(text, values);
        await run(web, WHERE, end);
        await job.query('SELECT use_a(false)');
        const read = `SELECT current_setting('${name}', true)`;
        expect([route, begin, await value(job, read), await value(web, read)]).toEqual([route, begin, null, '']);
      }
  });
});

test('the address says that it is a primary', async () => {
  expect(await value(await connect(), 'SELECT pg_is_in_recovery()')).toBe(false);
});

test('G13: reads return to the replicas after COMMIT and BEGIN in one string', async () => {
  const c = await run(await connect(), 'BEGIN');
  for (const earlier of [WHERE, 'INSERT INTO t VALUES (6)', 'SELECT 1 / 0']) {
    await c.query(earlier).catch(() => undefined);
    expect(await value(await run(c, 'COMMIT; BEGIN TRANSACTION'), WHERE)).toBe(true);
  }
  expect(await value(c, 'SELECT count(*) FROM t WHERE i = 6')).toBe('1');
});

test('G10: a client is closed rather than given a later default that the router cannot undo', async () => {
  await sql(fixture.primary, "CREATE ROLE loader LOGIN PASSWORD 'secret'");
  const c = await connect('loader');
  const show = "/* understudy:primary */ SELECT current_setting('session_replication_role')";
  const replaceBackends = (change: string) =>
    sql(fixture.primary, `ALTER ROLE loader SET ${change}`).then(() =>
      sql(fixture.primary, "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'loader'"),
    );
  await replaceBackends('log_statement = ddl');
  expect(await value(c, show)).toBe('origin');
  const closed = once(c, 'error').then(([error]) => error);
  await replaceBackends('session_replication_role = replica');
  const outcome = await value(c, show).catch(error => (error.code ? error : closed));
  expect(outcome).toMatchObject({ code: '55000', message: expect.stringContaining('session_replication_role') });
  expect(await value(await connect('loader'), show)).toBe('replica');
});

describe('G10: a constant of a prepared statement never gets another value', () => {
  const EPOCH = "SELECT extract(epoch FROM '1970-01-02'::timestamptz)::int";
  const execute = (c: pg.Client, name: string, text = EPOCH): Promise<unknown> =>
    c.query({ name, text, rowMode: 'array' }).then(
      ({ rows }) => rows[0]![0],
      ({ code, routine }) => `${code} ${routine}`,
    );

  test.each([
    ['', "SET timezone = 'Asia/Tokyo'", "SET timezone = 'UTC'"],
    ['BEGIN', "SET LOCAL timezone = 'Asia/Tokyo'", 'ROLLBACK'],
    ['BEGIN', "SELECT set_config(lower('TimeZone'), 'Asia/Tokyo', true)", 'ROLLBACK'],
  ])('after %s %s', async (begin, change, undo) => {
    const c = await run(await connect(), "SET timezone = 'UTC'");
    const withOffset = EPOCH.replace('02', '02 00:00+00');
    expect([await execute(c, 'early'), await execute(c, 'fixed', withOffset)]).toEqual([86_400, 86_400]);
    await run(c, begin, change);
    expect([await execute(c, 'fixed', withOffset), await execute(c, 'late')]).toEqual([86_400, 54_000]);
    expect(await execute(c, 'early')).toBe(86_400);
    await run(c, undo);
    expect([await execute(c, 'early'), await execute(c, 'late')]).toEqual([86_400, 54_000]);
  });

  test('after a change of a setting that the server does not report', async () => {
    const [c, text] = [await connect(), "SELECT ('{NULL}'::text[])[1]"];
    expect(await execute(c, 'array', text)).toBeNull();
    expect(await execute(await run(c, 'BEGIN', 'SET LOCAL array_nulls = off'), 'array', text)).toBeNull();
    expect(await execute(await run(c, 'ROLLBACK'), 'array', text)).toBeNull();
    expect(await execute(await run(c, 'SET array_nulls = off'), 'array', text)).toBeNull();
  });
});

test('G10: in session mode, even a RESET that the router cannot see returns to the startup value', async () => {
  const c = await connectClient(await startExtraProxy(fixture, { poolMode: 'session' }), {
    options: '-c work_mem=7MB',
  });
  onTestFinished(() => c.end());
  await run(c, 'BEGIN', "SET work_mem = '8MB'", "SELECT set_config('work_mem', NULL, false)");
  expect(await value(c, 'SHOW work_mem')).toBe('7MB');
});

test('a transaction leaves a replica that stays behind, even if statements may wait for a primary for ever', async () => {
  const patient = await startExtraProxy(fixture, { holdTimeoutMs: toTimerMs(0), freshWaitMs: 20 });
  const [c, other] = [await connect('shop', patient), await connect('shop', patient)];
  // A move would change now(), and a read beside the transaction would lack the setting.
  await run(c, '/* understudy:replica */ BEGIN READ ONLY', "SET LOCAL work_mem = '5MB'");
  expect(await value(c, '/* understudy:replica */ SELECT pg_is_in_recovery(), now() FROM t')).toBe(true);
  await sql(replica, 'SELECT pg_wal_replay_pause()');
  onTestFinished(async () => void (await sql(replica, 'SELECT pg_wal_replay_resume()')));
  await other.query('INSERT INTO t VALUES (5)');
  const outcome = value(c, WHERE).catch(({ code }) => code);
  expect(await value(other, WHERE)).toBe(false);
  advanceClock(DEFAULT_SETTINGS.proxy.holdTimeoutMs + 1000);
  expect(await outcome).toBeOneOf([false, '40001']);
});
