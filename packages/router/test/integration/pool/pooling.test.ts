import { type ProxyOptions } from '@understudy/proxy/options';
import { frontend } from '@understudy/wire';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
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
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';

/** One connection per server, so that all clients must share it. */
const SINGLE_CONNECTION: Partial<ProxyOptions> = { poolSize: 1 };

describe('backends shared by sessions', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1, SINGLE_CONNECTION);
  });

  afterAll(() => fixture?.close());

  const queryValue = async (c: pg.Client, text: string, values: readonly unknown[] = []): Promise<unknown> => {
    const row = (await c.query(text, [...values])).rows[0];
    return row === undefined ? undefined : Object.values(row)[0];
  };
  const onPrimary = (text: string): string => `/* understudy:primary */ ${text}`;
  /** Returns the number of client backends on the primary. */
  const countBackends = async (): Promise<number> => {
    const [row] = await sql(
      fixture.primary,
      "SELECT count(*)::int AS n FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename = 'postgres' AND pid <> pg_backend_pid()",
    );
    return Number(row?.['n']);
  };

  test('idle clients use no backend, and many active clients share one', async () => {
    const clients = await Promise.all(Array.from({ length: 20 }, () => connectClient(fixture)));
    expect(await countBackends()).toBe(1);
    await clients[0]?.query('CREATE TABLE shared (i int, by int)');
    await Promise.all(
      clients.map(async (c, n) => {
        for (let i = 0; i < 5; i++) {
          await c.query('BEGIN');
          await c.query('INSERT INTO shared VALUES ($1, $2)', [i, n]);
          expect(await queryValue(c, 'SELECT count(*)::int FROM shared WHERE by = $1', [n])).toBe(i + 1);
          await c.query('COMMIT');
          expect(await queryValue(c, 'SELECT count(*)::int FROM shared WHERE by = $1', [n])).toBe(i + 1);
        }
      }),
    );
    expect(await countBackends()).toBe(1);
  });

  describe('settings', () => {
    test('follow their client to any backend', async () => {
      const [a, b] = [
        await connectClient(fixture),
        await connectClient(fixture, { options: '-c work_mem=9MB', application_name: 'b' }),
      ];
      const workMem = (c: pg.Client): Promise<unknown> =>
        queryValue(c, onPrimary("SELECT current_setting('work_mem')"));
      const byDefault = await workMem(a);
      await a.query("SET work_mem = '11MB'");
      await a.query("SET app.tenant = 'a'");
      expect([await workMem(a), await workMem(b)]).toEqual(['11MB', '9MB']);
      expect((await queryValue(b, onPrimary("SELECT current_setting('app.tenant', true)"))) || null).toBeNull();
      await b.query("SET work_mem = '12MB'");
      expect([await workMem(a), await workMem(b)]).toEqual(['11MB', '12MB']);
      await a.query('RESET work_mem');
      await b.query('RESET ALL');
      expect([await workMem(a), await workMem(b)]).toEqual([byDefault, '9MB']);
      expect(await queryValue(b, 'SHOW application_name')).toBe('b');
      expect(await queryValue(a, onPrimary("SELECT current_setting('app.tenant')"))).toBe('a');
    });

    test('custom settings survive a full session audit, and are reset for other clients', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      const own = (c: pg.Client, name: string): Promise<unknown> =>
        queryValue(c, onPrimary(`SELECT current_setting('app.${name}', true)`));
      await a.query("SET app.kept = 'of a'");
      await a.query("SET app.empty = ''");
      // The router audits the whole session after statements that may have created or dropped session state.
      await a.query('CREATE TEMP TABLE looked (i int)');
      await a.query('DISCARD TEMP');
      await a.query("BEGIN; SELECT pg_advisory_lock(1); SET app.late = 'too'; SELECT pg_advisory_unlock(1); COMMIT");
      await a.query("RESET work_mem; SET app.beside = 'a reset'");
      for (const name of ['kept', 'late', 'beside']) expect([name, (await own(b, name)) || null]).toEqual([name, null]);
      expect([await own(a, 'kept'), await own(a, 'empty'), await own(a, 'late'), await own(a, 'beside')]).toEqual([
        'of a',
        '',
        'too',
        'a reset',
      ]);
      await a.query('RESET app.kept');
      expect((await own(a, 'kept')) || null).toBeNull();
      await a.query('DISCARD ALL');
      for (const name of ['late', 'beside']) expect([name, (await own(a, name)) || null]).toEqual([name, null]);
    });

    test('a role is reset before another client gets the backend', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query('CREATE ROLE guest');
      await a.query('SET ROLE guest');
      expect(await queryValue(b, onPrimary('SELECT current_user::text'))).toBe('postgres');
      expect(await queryValue(a, onPrimary('SELECT current_user::text'))).toBe('guest');
      await a.query("SET SESSION AUTHORIZATION 'guest'");
      expect(await queryValue(b, onPrimary('SELECT session_user::text'))).toBe('postgres');
      expect(await queryValue(a, onPrimary('SELECT session_user::text'))).toBe('guest');
    });

    test('settings made inside a function do not leak to the next client', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query(
        "CREATE FUNCTION hide() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.secret', 'a', false); PERFORM set_config('work_mem', '13MB', false); END $$",
      );
      await a.query('SELECT hide()');
      expect((await queryValue(b, onPrimary("SELECT current_setting('app.secret', true)"))) || null).toBeNull();
      expect(await queryValue(b, onPrimary("SELECT current_setting('work_mem')"))).not.toBe('13MB');
      expect(await queryValue(a, onPrimary("SELECT current_setting('work_mem')"))).toBe('13MB');
    });

    test('state left by a trigger, or by a function that it calls, does not leak to the next client', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query(
        `CREATE TABLE fired (i int);
         CREATE FUNCTION note_down() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('work_mem', '14MB', false); END $$;
         CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           PERFORM set_config('app.trigger', 'a', false); PERFORM note_down(); PERFORM pg_advisory_lock(99); RETURN NEW; END $$;
         CREATE TRIGGER fires AFTER INSERT ON fired FOR EACH ROW EXECUTE FUNCTION fire()`,
      );
      await a.query('INSERT INTO fired VALUES (1)');
      // The trigger took a session-level lock, so the client stays pinned to its backend until it unlocks.
      expect(await queryValue(a, onPrimary('SELECT pg_advisory_unlock(99)'))).toBe(true);
      expect((await queryValue(b, onPrimary("SELECT current_setting('app.trigger', true)"))) || null).toBeNull();
      expect(await queryValue(b, onPrimary("SELECT current_setting('work_mem')"))).not.toBe('14MB');
      expect(await queryValue(a, onPrimary("SELECT current_setting('work_mem')"))).toBe('14MB');
      await a.query('DROP TABLE fired');
    });

    test('statements are parsed with the settings of their own client', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      const named = { name: 'day', text: onPrimary("SELECT to_char('01/02/2020'::date, 'Mon')") };
      const month = async (c: pg.Client): Promise<unknown> => (await c.query(named)).rows[0]?.to_char;
      await b.query("SET datestyle = 'DMY'");
      expect([await month(a), await month(b), await month(a), await month(b)]).toEqual(['Jan', 'Feb', 'Jan', 'Feb']);
    });
  });

  describe('session state', () => {
    test('pins the backend for exactly as long as it exists', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      const states: readonly (readonly [make: string, drop: string])[] = [
        ['CREATE TEMP TABLE mine (i int)', 'DROP TABLE mine'],
        ['SELECT pg_advisory_lock(3)', 'SELECT pg_advisory_unlock(3)'],
        ['LISTEN bell', 'UNLISTEN bell'],
        ['DECLARE c CURSOR WITH HOLD FOR SELECT 1', 'CLOSE c'],
        ['PREPARE p AS SELECT 1', 'DEALLOCATE p'],
        ['DO $$ BEGIN PERFORM pg_advisory_lock(4); END $$', 'DO $$ BEGIN PERFORM pg_advisory_unlock(4); END $$'],
      ];
      const countPinned = (): number => fixture.proxy.stats().sessions.pinned;
      const backendOf = (c: pg.Client) => queryValue(c, onPrimary('SELECT pg_backend_pid() FROM pg_am LIMIT 1'));
      const before = countPinned();
      for (const [make, drop] of states) {
        await a.query(make);
        const pinned = await backendOf(a);
        expect(await backendOf(b), make).not.toBe(pinned);
        expect([await backendOf(a), countPinned()], make).toEqual([pinned, before + 1]);
        await a.query(drop);
        await until(`the pin ends after ${drop}`, async () => countPinned() === before);
      }
    });

    test('that was rolled back does not pin the backend', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query('BEGIN');
      await a.query('CREATE TEMP TABLE undone (i int)');
      await a.query('ROLLBACK');
      expect(await queryValue(b, onPrimary('SELECT 1 AS one'))).toBe(1);
    });

    test('of a disconnected client is discarded, along with its open transaction', async () => {
      const a = await connectClient(fixture);
      await a.query('CREATE TABLE kept (i int)');
      await a.query('CREATE TEMP TABLE left_over (i int)');
      await a.query("SET work_mem = '17MB'");
      await a.query('BEGIN');
      await a.query('INSERT INTO kept VALUES (1)');
      await a.end();
      const b = await connectClient(fixture);
      expect(await queryValue(b, 'SELECT count(*)::int FROM kept')).toBe(0);
      expect(await queryValue(b, onPrimary("SELECT to_regclass('left_over')"))).toBeNull();
      expect(await queryValue(b, onPrimary("SELECT current_setting('work_mem')"))).not.toBe('17MB');
    });

    test.each([1, 100])('sequences with CACHE %i: a write that draws nothing inherits no lastval()', async cache => {
      // A new role has a pool in which nobody has called lastval() yet.
      const user = `cache_${cache}`;
      await sql(
        fixture.primary,
        `CREATE ROLE ${user} SUPERUSER LOGIN PASSWORD 'pw'; CREATE TABLE ${user} (id int GENERATED ALWAYS AS IDENTITY (CACHE ${cache}))`,
      );
      const connect = (): Promise<pg.Client> => connectClient(fixture, { user, password: 'pw' });
      const [a, b] = [await connect(), await connect()];
      await until('the catalog has the table', async () => {
        await a.query(`TABLE ${user}`);
        return (await lastRoute(a)).startsWith('n2');
      });
      for (const [i, c] of [a, b, a].entries())
        expect(await queryValue(c, `INSERT INTO ${user} DEFAULT VALUES RETURNING id`)).toBe(i + 1);
      await b.query(`INSERT INTO ${user} SELECT WHERE false`);
      await expect(b.query('SELECT lastval()')).rejects.toMatchObject({ code: '55000' });
      await Promise.all([a.end(), b.end()]);
    });

    test('sequences: a request that rolls back and flushes inherits no lastval()', async () => {
      await sql(
        fixture.primary,
        "CREATE ROLE flusher SUPERUSER LOGIN PASSWORD 'pw'; CREATE TABLE flushed (id int GENERATED ALWAYS AS IDENTITY (CACHE 9))",
      );
      const a = await connectClient(fixture, { user: 'flusher', password: 'pw' });
      const b = await WireClient.login(fixture.port, 'flusher', 'pw');
      await until('the catalog has the table', async () => {
        await a.query('TABLE flushed');
        return (await lastRoute(a)).startsWith('n2');
      });
      await a.query('INSERT INTO flushed DEFAULT VALUES');
      const run = (text: string): Buffer =>
        Buffer.concat([frontend.encodeParse('', text), frontend.encodeBind(text, ''), frontend.encodeExecute(text)]);
      b.send(run('BEGIN'), frontend.SYNC, run('DELETE FROM flushed WHERE 1 / 0 = 1'), frontend.SYNC);
      await b.untilReady(2);
      b.send(run('ROLLBACK'), frontend.FLUSH);
      await b.until('C');
      b.send(run('SELECT lastval()'), frontend.SYNC);
      const answers = (await b.untilReady()).map(formatWireMessage);
      await Promise.all([a.end(), b.end()]);
      expect(answers).toContainEqual(expect.stringContaining('55000'));
    });

    test('a prepared statement is not read in another client_encoding than its own', async () => {
      const c = await connectClient(fixture);
      const statement = { name: 'accent', text: "SELECT length('é')" };
      await c.query(statement);
      await c.query('SET client_encoding = latin1');
      await expect(c.query(statement)).rejects.toMatchObject({ code: '0A000' });
    });

    test('sequences: currval returns the value of the same client or an error, never the value of another client', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query('CREATE SEQUENCE numbers');
      await a.query("SELECT nextval('numbers')");
      await b.query("SELECT nextval('numbers')");
      await expect(a.query("SELECT currval('numbers')")).rejects.toMatchObject({ code: '55000' });
      // The router now knows that this client calls currval, and lets it keep its backend.
      expect(await queryValue(a, "SELECT nextval('numbers')")).toBe('3');
      await b.query("SELECT nextval('numbers')");
      expect(await queryValue(a, "SELECT currval('numbers')")).toBe('3');
      await b.query('DISCARD ALL');
    });
  });

  describe('prepared statements', () => {
    test('with the same name but different texts do not collide', async () => {
      const clients = await Promise.all(Array.from({ length: 4 }, () => connectClient(fixture)));
      for (let round = 0; round < 3; round++) {
        const rows = await Promise.all(
          clients.map((c, n) =>
            c.query({ name: 's', text: onPrimary(`SELECT ${n} AS n, $1::int AS i`), values: [round] }),
          ),
        );
        expect(rows.map(r => r.rows[0])).toEqual(clients.map((_, n) => ({ n, i: round })));
      }
    });

    test('with the same text share one statement on the server', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      const text = onPrimary('SELECT $1::int + 1000 AS sum');
      for (const c of [a, b, a, b])
        expect((await c.query({ name: 'sum', text, values: [1] })).rows).toEqual([{ sum: 1001 }]);
      await a.query({ name: 'mine', text, values: [1] });
      const own = await queryValue(
        a,
        onPrimary("SELECT count(*)::int FROM pg_prepared_statements WHERE statement LIKE '%+ 1000%' AND name <> ''"),
      );
      expect(own).toBe(1);
    });

    // Only a generic plan evaluates the division, because it cannot drop the branch.
    const FAILS_IF_GENERIC = 'SELECT CASE WHEN $1::int > 0 THEN 1 ELSE 1 / 0 END';

    test.each([
      ['a read', FAILS_IF_GENERIC],
      ['a write', `${FAILS_IF_GENERIC}, txid_current()`],
    ])('get a generic plan for %s no sooner than on a server', async (_, text) => {
      const c = await connectClient(fixture);
      for (let i = 0; i < 20; i++) await c.query(text, [1]);
      for (let i = 0; i < 20; i++) await c.query({ name: `once${i}`, text, values: [1] });
      for (let i = 0; i < 20; i++) await c.query({ name: `five${i % 4}`, text, values: [1] });
      const repeat = async (): Promise<void> => {
        for (let i = 0; i < 50; i++) await c.query({ name: 'five0', text, values: [1] });
      };
      await expect(repeat()).rejects.toThrow('division by zero');
    });

    test('that are unnamed leave nothing on the server', async () => {
      const c = await connectClient(fixture);
      const text = onPrimary('SELECT count(*)::int AS copies FROM pg_prepared_statements WHERE statement LIKE $1');
      for (let i = 0; i < 10; i++) expect(await queryValue(c, text, ['%AS copies%'])).toBe(0);
    });

    test('survive a change to the table that they read', async () => {
      const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
      await a.query('CREATE TABLE growing (i int)');
      await a.query('INSERT INTO growing VALUES (1)');
      const named = { name: 'all', text: onPrimary('SELECT * FROM growing') };
      const unnamed = (c: pg.Client): Promise<pg.QueryResult> =>
        c.query(onPrimary('SELECT * FROM growing WHERE i = $1'), [1]);
      for (const c of [a, b]) {
        expect((await c.query(named)).rows).toEqual([{ i: 1 }]);
        expect((await unnamed(c)).rows).toEqual([{ i: 1 }]);
      }
      // Bypass the proxy, so that it cannot know about the change.
      await sql(fixture.primary, "ALTER TABLE growing ADD COLUMN t text DEFAULT 'new'");
      for (const c of [a, b]) {
        expect((await unnamed(c)).rows).toEqual([{ i: 1, t: 'new' }]);
        expect((await c.query({ ...named, name: 'again' })).rows).toEqual([{ i: 1, t: 'new' }]);
      }
    });
  });

  test('a read goes to the replica while its client is pinned to the primary', async () => {
    const c = await connectClient(fixture);
    await c.query('LISTEN here');
    await c.query('SELECT 1');
    expect(await lastRoute(c)).toMatch(/^n2/);
    await c.query('UNLISTEN *');
  });

  describe('limits and modes', () => {
    test('a client that waits too long for a backend gets an error', async () => {
      const other = await startExtraProxy(fixture, SINGLE_CONNECTION);
      const [a, b] = [await connectClient(other), await connectClient(other)];
      await a.query('BEGIN');
      await a.query(onPrimary('SELECT 1'));
      // Shorten the timeout only for this wait, because it also covers the time to open a connection.
      await other.proxy.reload(testProxyOptions({ roleConnections: { '*': 1 }, queueTimeoutMs: 200 }));
      await expect(b.query(onPrimary('SELECT 1'))).rejects.toMatchObject({ code: '53300' });
      await other.proxy.reload(testProxyOptions(SINGLE_CONNECTION));
      await a.query('COMMIT');
      expect(await queryValue(b, onPrimary('SELECT 1 AS one'))).toBe(1);
    });

    test('pool mode session: a client keeps its backend until it disconnects', async () => {
      const other = await startExtraProxy(fixture, { ...SINGLE_CONNECTION, poolMode: 'session' });
      const a = await connectClient(other);
      const b = await connectClient(other);
      await a.query("SELECT set_config('work_mem', '19MB', false)");
      const waiting = queryValue(b, onPrimary("SELECT current_setting('work_mem')"));
      expect(await queryValue(a, onPrimary("SELECT current_setting('work_mem')"))).toBe('19MB');
      await a.end();
      expect(await waiting).not.toBe('19MB');
    });

    test('pool mode transaction: session state is neither kept for its client nor leaked to others', async () => {
      const other = await startExtraProxy(fixture, { ...SINGLE_CONNECTION, poolMode: 'transaction' });
      const [a, b] = [await connectClient(other), await connectClient(other)];
      await a.query('CREATE TEMP TABLE brief (i int)');
      expect(await queryValue(b, onPrimary("SELECT to_regclass('brief')"))).toBeNull();
      expect(await queryValue(a, onPrimary("SELECT to_regclass('brief')"))).toBeNull();
    });

    test('a backend caches a limited number of prepared statements, and all of them keep working', async () => {
      const other = await startExtraProxy(fixture, { ...SINGLE_CONNECTION, maxServerStatements: 5 });
      const c = await connectClient(other);
      for (let round = 0; round < 2; round++) {
        for (let i = 0; i < 20; i++) {
          expect((await c.query({ name: `n${i}`, text: onPrimary(`SELECT ${i} AS n`) })).rows).toEqual([{ n: i }]);
        }
      }
      expect(
        Number(await queryValue(c, onPrimary('SELECT count(*)::int FROM pg_prepared_statements'))),
      ).toBeLessThanOrEqual(7);
    });

    test('an idle backend is closed', async () => {
      const before = await countBackends();
      const other = await startExtraProxy(fixture, { serverIdleMs: 100 });
      const c = await connectClient(other);
      await c.query(onPrimary('SELECT 1'));
      await until('the backend connection is closed', async () => (await countBackends()) <= before);
      expect(await queryValue(c, onPrimary('SELECT 1 AS one'))).toBe(1);
    });
  });
});
