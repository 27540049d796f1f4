import { once } from 'node:events';
import { connect } from 'node:net';
import { encodeCancelRequest, frontend, readErrorFields } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';

describe('sessions through the proxy', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(2);
  });

  afterAll(() => fixture?.close());

  const queryValue = async (c: Awaited<ReturnType<typeof connectClient>>, text: string): Promise<unknown> => {
    const row = (await c.query(text)).rows[0];
    return row === undefined ? undefined : Object.values(row)[0];
  };

  describe('settings apply on every server that serves a session', () => {
    const onReplica = (name: string): string =>
      `SELECT current_setting('${name}', true) || CASE WHEN pg_is_in_recovery() THEN ' on a replica' ELSE ' on the primary' END FROM pg_am LIMIT 1`;

    test('SET, RESET, SET LOCAL and transactions that roll back', async () => {
      const c = await connectClient(fixture);
      const workMem = (): Promise<unknown> => queryValue(c, onReplica('work_mem'));
      const byDefault = await workMem();
      expect(byDefault).toMatch(/ on a replica$/);
      await c.query("SET work_mem = '11MB'");
      expect(await workMem()).toBe('11MB on a replica');
      await c.query('BEGIN');
      await c.query("SET work_mem = '12MB'");
      await c.query('ROLLBACK');
      expect(await workMem()).toBe('11MB on a replica');
      await c.query('BEGIN');
      await c.query("SET LOCAL work_mem = '13MB'");
      expect(await workMem()).toBe('13MB on a replica');
      await c.query('SELECT pg_current_xact_id()');
      expect(await workMem()).toBe('13MB on the primary');
      await c.query('COMMIT');
      expect(await workMem()).toBe('11MB on a replica');
      await c.query('BEGIN');
      await c.query('SAVEPOINT a');
      await c.query("SET work_mem = '14MB'");
      await c.query('ROLLBACK TO a');
      await c.query('COMMIT');
      expect(await workMem()).toBe('11MB on a replica');
      await c.query("BEGIN; SET work_mem = '15MB'; COMMIT");
      expect(await workMem()).toBe('15MB on a replica');
      await c.query('RESET work_mem');
      expect(await workMem()).toBe(byDefault);
    });

    test('set_config with parameters, and custom settings with odd values', async () => {
      const c = await connectClient(fixture);
      await c.query("SELECT set_config('app.user', $1, false)", ["o'brien \\ é"]);
      expect(await queryValue(c, onReplica('app.user'))).toBe("o'brien \\ é on a replica");
      await c.query("SELECT set_config('app.user', $1, true)", ['gone']);
      expect(await queryValue(c, onReplica('app.user'))).toBe("o'brien \\ é on a replica");
      const name = 'app.other';
      await c.query('SELECT set_config($1, $2, false)', [name, 'x']);
      expect(await queryValue(c, onReplica('app.other'))).toBe('x on a replica');
      await c.query('SELECT set_config(lower($1), $2, false)', [name, 'y']);
      expect(await queryValue(c, onReplica('app.other'))).toBe('y on the primary');
    });

    test('a role, the time zone and the search path', async () => {
      const c = await connectClient(fixture);
      await c.query('CREATE ROLE painter');
      await c.query(
        'CREATE SCHEMA gallery; CREATE TABLE gallery.pictures (title text); GRANT ALL ON SCHEMA gallery TO painter; GRANT ALL ON ALL TABLES IN SCHEMA gallery TO painter',
      );
      await c.query("SET TIME ZONE 'Asia/Tokyo'");
      await c.query('SET search_path TO gallery');
      await c.query('SET ROLE painter');
      expect(
        await queryValue(
          c,
          "SELECT current_user || current_setting('TimeZone') || pg_is_in_recovery() FROM pg_am LIMIT 1",
        ),
      ).toBe('painterAsia/Tokyotrue');
      expect((await c.query('SELECT * FROM pictures')).rows).toEqual([]);
      expect(await lastRoute(c)).toMatch(/^n[23]/);
      await c.query('DISCARD ALL');
      expect(await queryValue(c, 'SELECT current_user::text || pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(
        'postgrestrue',
      );
      await expect(c.query('SELECT * FROM pictures')).rejects.toMatchObject({ code: '42P01' });
    });

    test('startup options', async () => {
      const c = await connectClient(fixture, { options: '-c work_mem=9MB', application_name: 'tester' });
      expect(
        await queryValue(
          c,
          "SELECT current_setting('work_mem') || current_setting('application_name') || pg_is_in_recovery() FROM pg_am LIMIT 1",
        ),
      ).toBe('9MBtestertrue');
    });

    test('a serializable default keeps reads on the primary, because replicas do not support it', async () => {
      const c = await connectClient(fixture);
      await c.query("SET default_transaction_isolation = 'serializable'");
      expect(await queryValue(c, 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(false);
      const d = await connectClient(fixture, { options: '-c default_transaction_isolation=serializable' });
      expect(await queryValue(d, 'SELECT 1')).toBe(1);
    });
  });

  describe('state on one backend', () => {
    test('temporary tables keep reads on the primary until DISCARD drops them', async () => {
      const c = await connectClient(fixture);
      await c.query('CREATE TEMP TABLE mine AS SELECT 1 AS i');
      expect(await queryValue(c, 'SELECT i FROM mine')).toBe(1);
      await c.query('DISCARD TEMP');
      await expect(c.query('SELECT i FROM mine')).rejects.toMatchObject({ code: '42P01' });
      expect(await queryValue(c, 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(true);
    });

    test('advisory locks are taken on the primary and exclude each other', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      expect(await queryValue(a, 'SELECT pg_try_advisory_lock(7)')).toBe(true);
      expect(await queryValue(b, 'SELECT pg_try_advisory_lock(7)')).toBe(false);
      expect(await queryValue(a, 'SELECT pg_advisory_unlock(7)')).toBe(true);
      expect(await queryValue(b, 'SELECT pg_try_advisory_lock(7)')).toBe(true);
    });

    test('an idle client receives notifications after LISTEN', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query('LISTEN orders');
      const notified = once(a, 'notification');
      await b.query("NOTIFY orders, 'created'");
      expect((await notified)[0]).toMatchObject({ channel: 'orders', payload: 'created' });
    });

    test('sequences', async () => {
      const c = await connectClient(fixture);
      await c.query('CREATE SEQUENCE s');
      expect(await queryValue(c, "SELECT nextval('s')")).toBe('1');
      expect(await queryValue(c, "SELECT currval('s')")).toBe('1');
    });
  });

  describe('routing', () => {
    test('a function that writes is retried on the primary after a replica rejects it, and goes there directly from then on', async () => {
      const c = await connectClient(fixture);
      await c.query('CREATE TABLE log (t text)');
      await c.query(
        'CREATE FUNCTION sly() RETURNS int LANGUAGE plpgsql STABLE AS $$ BEGIN PERFORM sly_inner(); RETURN 1; END $$',
      );
      await c.query(
        "CREATE FUNCTION sly_inner() RETURNS int LANGUAGE plpgsql VOLATILE AS $$ BEGIN INSERT INTO log VALUES ('x'); RETURN 1; END $$",
      );
      const refusals = (): number => fixture.proxy.stats().retries['25006'] ?? 0;
      expect(await queryValue(c, '/* understudy:replica */ SELECT sly()')).toBe(1);
      expect(await queryValue(c, 'SELECT count(*)::int FROM log')).toBe(1);
      // A background refresh of the catalog may make the proxy reclassify the statement once more.
      await until('the refusal is remembered', async () => {
        const before = refusals();
        expect(await queryValue(c, '/* understudy:replica */ SELECT sly()')).toBe(1);
        return refusals() === before;
      });
    });

    test('user-defined functions run on replicas if they only read, regardless of their declared volatility', async () => {
      const c = await connectClient(fixture);
      await c.query('CREATE FUNCTION calm() RETURNS bool LANGUAGE sql STABLE AS $$ SELECT pg_is_in_recovery() $$');
      await c.query('CREATE FUNCTION wild() RETURNS bool LANGUAGE sql VOLATILE AS $$ SELECT pg_is_in_recovery() $$');
      await until('calm() is in the catalog snapshot', async () => (await queryValue(c, 'SELECT calm()')) === true);
      await until('wild() is in the catalog snapshot', async () => (await queryValue(c, 'SELECT wild()')) === true);
      await c.query(
        'CREATE OR REPLACE FUNCTION calm() RETURNS bool LANGUAGE sql STABLE AS $$ SELECT pg_is_in_recovery() FROM pg_advisory_xact_lock(1) $$',
      );
      expect(await queryValue(c, 'SELECT calm()')).toBe(false);
    });

    test('SET understudy.route and hints choose the server', async () => {
      const c = await connectClient(fixture);
      await c.query("SET understudy.route = 'primary'");
      expect(await queryValue(c, 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(false);
      await c.query('RESET understudy.route');
      expect(await queryValue(c, 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(true);
      expect(await queryValue(c, '/* understudy:primary */ SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe(false);
      await expect(c.query("SET understudy.route = 'moon'")).rejects.toMatchObject({ code: '22023' });
      await expect(c.query('SHOW understudy.nonsense')).rejects.toMatchObject({ code: '42704' });
      expect(await queryValue(c, 'SHOW understudy.route')).toBe('auto');
    });

    test('a token makes a write visible to another session', async () => {
      const [writer, reader] = [await connectClient(fixture), await connectClient(fixture)];
      await reader.query("SET understudy.consistency = 'session'");
      await writer.query('CREATE TABLE carried (i int)');
      for (let i = 1; i <= 50; i++) {
        await writer.query('INSERT INTO carried VALUES ($1)', [i]);
        const token = String(await queryValue(writer, 'SHOW understudy.token'));
        await reader.query(`SET understudy.token = '${token}'`);
        expect(await queryValue(reader, 'SELECT count(*)::int FROM carried')).toBe(i);
      }
      await expect(reader.query("SET understudy.token = 'u1:1:1:0/0'")).rejects.toMatchObject({ code: '22023' });
    });

    test('prepared statements work on whichever server a read goes to', async () => {
      const c = await connectClient(fixture);
      const named = { name: 'where', text: 'SELECT pg_is_in_recovery() AS r, $1::int AS i FROM pg_am LIMIT 1' };
      expect((await c.query({ ...named, values: [1] })).rows).toEqual([{ r: true, i: 1 }]);
      await c.query('/* understudy:primary */ BEGIN');
      expect((await c.query({ ...named, values: [2] })).rows).toEqual([{ r: false, i: 2 }]);
      await c.query('COMMIT');
      for (let i = 0; i < 20; i++) expect((await c.query({ ...named, values: [i] })).rows).toEqual([{ r: true, i }]);
    });
  });

  describe('cancel', () => {
    async function cancelWith(key: Parameters<typeof encodeCancelRequest>[0]): Promise<void> {
      const socket = connect(fixture.port, '127.0.0.1');
      socket.write(encodeCancelRequest(key));
      socket.resume();
      await once(socket, 'close');
    }

    test('cancels the rest of a split query string if the part in flight completes', async () => {
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
      const find = "SELECT pid FROM pg_stat_activity WHERE query LIKE '%before_split'";
      const pid = await until('a transaction on a replica', async () => {
        for (const text of [
          'rollback',
          '/* understudy:replica */ begin isolation level repeatable read read only',
          'select 1 as before_split',
        ]) {
          c.send(frontend.encodeQuery(text));
          await c.untilReady();
        }
        return Number((await Promise.all(fixture.replicas.map(replica => sql(replica, find)))).flat()[0]?.['pid']);
      });
      // A backend ignores a cancel that arrives before it has read its query.
      process.kill(pid, 'SIGSTOP');
      c.send(frontend.encodeQuery('savepoint s; select 2'));
      await cancelWith(c.key!).finally(() => process.kill(pid, 'SIGCONT'));
      const error = (await c.untilReady()).find(({ type }) => type === 'E');
      expect(error && readErrorFields(error.frame).code).toBe('57014');
      await c.end();
    });

    test.each([
      [0, 4],
      [2, 32],
    ])('cancels a statement (protocol 3.%i, a key of %i bytes), but not with a wrong key', async (minor, bytes) => {
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, {}, minor);
      const key = c.key;
      if (key === null) throw new Error('no key');
      expect(key.secret.length).toBe(bytes);
      for (const text of ['select pg_sleep(30)', 'begin; select pg_sleep(30)']) {
        c.send(frontend.encodeQuery(text));
        await until('it runs', async () => {
          for (const server of [fixture.primary, ...fixture.replicas]) {
            if ((await sql(server, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).length > 0)
              return true;
          }
          return false;
        });
        await cancelWith({ ...key, secret: Buffer.alloc(bytes, 1) });
        expect(c.pending.replaceAll(/[TC]/g, '')).toBe('');
        await cancelWith(key);
        const received = await c.untilReady();
        const error = received.find(m => m.type === 'E');
        expect(error && readErrorFields(error.frame).code).toBe('57014');
      }
      await cancelWith(key);
      c.send(frontend.encodeQuery('rollback'));
      await c.untilReady();
      await c.end();
    });
  });

  describe('large results', () => {
    const ROW_BYTES = 1_000_000;
    const ROWS = 300;

    test('trap 18: backpressure bounds memory while a client stops reading, and the client still gets everything', async () => {
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
      c.socket.pause();
      global.gc?.();
      const before = process.memoryUsage().rss;
      c.send(frontend.encodeQuery(`SELECT repeat('x', ${ROW_BYTES}) FROM generate_series(1, ${ROWS})`));
      const waitingOnClient =
        "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'ClientWrite' AND query LIKE '%generate_series%'";
      await until('the server waits for the client', async () =>
        (await Promise.all([fixture.primary, ...fixture.replicas].map(s => sql(s, waitingOnClient)))).some(
          rows => rows.length > 0,
        ),
      );
      expect(process.memoryUsage().rss - before).toBeLessThan(100_000_000);
      c.socket.resume();
      let bytes = 0;
      for (;;) {
        const { type, frame } = await c.next();
        if (type === 'D') bytes += frame.length - 11;
        if (type === 'Z') break;
      }
      expect(bytes).toBe(ROWS * ROW_BYTES);
      await c.end();
    });
  });
});
