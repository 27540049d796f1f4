import { once } from 'node:events';
import { backend, frontend, readErrorFields } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';

const {
  encodeBind,
  encodeClose,
  encodeDescribe: describeTarget,
  encodeExecute,
  encodeParse,
  encodeQuery,
  SYNC,
} = frontend;
const statement = (name: string) => ({ kind: 'statement', name }) as const;

/**
 * More concurrent clients than pooled connections, so that any state that one client leaves on a backend is found by
 * another.
 */
const CLIENTS = 6;
const SHARED = { poolSize: 3 };
/** Number of clients that can pin a connection while one connection is left to share. */
const HOLDERS = 2;

describe('clients that share a few backends are isolated from each other', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1, SHARED);
  });

  afterAll(() => fixture?.close());

  const connectClients = (count = CLIENTS): Promise<pg.Client[]> =>
    Promise.all(Array.from({ length: count }, () => connectClient(fixture)));
  const endAll = (clients: readonly pg.Client[]): Promise<unknown> => Promise.all(clients.map(c => c.end()));
  const queryValue = async (c: pg.Client, text: string, values: unknown[] = []): Promise<unknown> => {
    const row = (await c.query(text, values)).rows[0] as Record<string, unknown> | undefined;
    return row === undefined ? undefined : Object.values(row)[0];
  };
  const opened: WireClient[] = [];
  const wire = async (more: Readonly<Record<string, string>> = {}): Promise<WireClient> => {
    const wireClient = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, more);
    opened.push(wireClient);
    return wireClient;
  };
  // A test that fails midway must not keep connections that later tests need.
  afterEach(async () => {
    for (const { socket } of opened.splice(0)) socket.destroy();
    await endAll(fixture.clients.splice(0));
  });
  /** Sends the messages, and returns the first column of every row and the SQLSTATE of every error in the response. */
  const roundTrip = async (c: WireClient, ...send: Buffer[]): Promise<string[]> => {
    c.send(...send);
    const received = await c.untilReady(send.filter(m => m[0] === 0x51 || m[0] === 0x53).length);
    return received.flatMap(({ type, frame }) => {
      if (type === 'D') return [backend.readDataRow(frame)[0] ?? 'NULL'];
      return type === 'E' ? [`error ${readErrorFields(frame).code}`] : [];
    });
  };

  test('a domain that a parameter names only by OID takes its lock on the primary, for its own client', async () => {
    const [observer] = (await connectClients(1)) as [pg.Client];
    await observer.query('CREATE DOMAIN locking AS int CHECK (pg_try_advisory_lock(VALUE))');
    const oid = Number(await queryValue(observer, "SELECT oid FROM pg_type WHERE typname = 'locking'"));
    const holder = await wire();
    const isOnReplica = async () =>
      (await roundTrip(holder, encodeQuery('SELECT pg_is_in_recovery() FROM pg_am LIMIT 1')))[0] === 't';
    await until('the catalog', isOnReplica);
    await roundTrip(holder, encodeParse('', 'SELECT $1', [oid]), encodeBind('', '', ['77']), encodeExecute(), SYNC);
    expect(await queryValue(observer, 'SELECT pg_try_advisory_lock(77)')).toBe(false);
    await observer.query('DROP DOMAIN locking');
  });

  test("a listener's connection is not given to another client after it has refused a setting", async () => {
    const proxy = await startExtraProxy(fixture, {});
    const listener = await connectClient(proxy);
    // Loading PL/pgSQL reserves its prefix on the connection to the primary, but not on the one to the replica.
    await listener.query('DO $$ BEGIN END $$');
    await listener.query('LISTEN kept');
    await until('the catalog', () => queryValue(listener, 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1'));
    for (const text of ['BEGIN READ ONLY', 'SELECT 1', 'SET plpgsql.nothing = 1', 'COMMIT']) await listener.query(text);
    await expect(listener.query('NOTIFY kept')).rejects.toMatchObject({ severity: 'FATAL', code: '57P01' });
    const channels = '/* understudy:primary */ SELECT pg_listening_channels()';
    expect(await queryValue(await connectClient(proxy), channels)).toBeUndefined();
  });

  describe('settings', () => {
    const NAMES = [
      'work_mem',
      'search_path',
      'app.tenant',
      'statement_timeout',
      'TimeZone',
      'application_name',
    ] as const;
    const valueOf = (name: (typeof NAMES)[number], i: number): string => {
      switch (name) {
        case 'work_mem':
          return `${i + 10}MB`;
        case 'search_path':
          return `s${i}`;
        case 'statement_timeout':
          return `${i + 61}s`;
        case 'TimeZone':
          return `Etc/GMT-${i + 1}`;
        default:
          return `v${i}`;
      }
    };

    test('trap 24: of every kind, reported or not, apply only to their own client', async () => {
      const clients = await connectClients();
      await Promise.all(
        clients.map(async (c, i) => {
          for (const name of NAMES) {
            await c.query(`SELECT set_config('${name}', $1, false)`, [valueOf(name, i)]);
            for (const seen of NAMES.slice(0, NAMES.indexOf(name) + 1)) {
              expect(await queryValue(c, `SELECT current_setting('${seen}')`)).toBe(valueOf(seen, i));
              // In a transaction the query runs on the primary; outside of one it may run on a replica.
              await c.query('BEGIN');
              expect(await queryValue(c, `SELECT current_setting('${seen}')`)).toBe(valueOf(seen, i));
              await c.query(`SET LOCAL work_mem = '99MB'`);
              await c.query(i % 2 === 0 ? 'COMMIT' : 'ROLLBACK');
            }
          }
        }),
      );
      const fresh = await connectClient(fixture);
      const direct = (name: string): Promise<unknown> =>
        sql(fixture.primary, `SELECT current_setting('${name}', true) AS v`).then(rows => rows[0]?.['v']);
      for (const name of NAMES.filter(n => n !== 'application_name')) {
        expect([name, (await queryValue(fresh, `SELECT current_setting('${name}', true)`)) || null]).toEqual([
          name,
          (await direct(name)) || null,
        ]);
      }
      await endAll([...clients, fresh]);
    });

    test('trap 24: the search_path of one client never affects the table that another reads', async () => {
      const [admin] = await connectClients(1);
      for (let i = 0; i < CLIENTS; i++)
        await admin?.query(`CREATE SCHEMA own${i}; CREATE TABLE own${i}.things AS SELECT ${i} AS owner`);
      const clients = await connectClients();
      await Promise.all(clients.map((c, i) => c.query(`SET search_path TO own${i}`)));
      for (let round = 0; round < 10; round++) {
        const owners = await Promise.all(clients.map(c => queryValue(c, 'SELECT owner FROM things')));
        expect(owners).toEqual(clients.map((_, i) => i));
        const prepared = await Promise.all(
          clients.map(c => c.query({ name: 'same', text: 'SELECT owner FROM things' })),
        );
        expect(prepared.map(({ rows }) => rows[0].owner)).toEqual(clients.map((_, i) => i));
      }
      await endAll(clients);
    });

    test('trap 25: a SET that is rolled back, also to a savepoint, is undone even when other clients run in between', async () => {
      const clients = await connectClients();
      await Promise.all(
        clients.map(async (c, i) => {
          const own = `${i + 20}MB`;
          await c.query(`SET work_mem = '${own}'`);
          for (let round = 0; round < 5; round++) {
            await c.query('BEGIN');
            await c.query("SET work_mem = '77MB'");
            await c.query('SAVEPOINT a');
            await c.query("SET work_mem = '78MB'");
            await c.query('ROLLBACK TO a');
            expect(await queryValue(c, 'SHOW work_mem')).toBe('77MB');
            await c.query('ROLLBACK');
            expect(await queryValue(c, 'SHOW work_mem')).toBe(own);
            await c.query("BEGIN; SET LOCAL work_mem = '79MB'; SELECT 1; COMMIT");
            expect(await queryValue(c, 'SHOW work_mem')).toBe(own);
            await expect(c.query("BEGIN; SET work_mem = '80MB'; SELECT 1/0; COMMIT")).rejects.toMatchObject({
              code: '22012',
            });
            await c.query('ROLLBACK');
            expect(await queryValue(c, 'SHOW work_mem')).toBe(own);
          }
        }),
      );
      await endAll(clients);
    });

    test('trap 25: options in the startup message apply, with escapes and several at once', async () => {
      const clients = await Promise.all(
        Array.from({ length: CLIENTS }, (_, i) =>
          connectClient(fixture, {
            options: `-c work_mem=${i + 30}MB -c app.name=a\\ b${i} --statement_timeout=${i + 1}min`,
          }),
        ),
      );
      for (let round = 0; round < 3; round++) {
        const seen = await Promise.all(
          clients.map(c =>
            queryValue(
              c,
              "SELECT concat_ws('|', current_setting('work_mem'), current_setting('app.name'), current_setting('statement_timeout'))",
            ),
          ),
        );
        expect(seen).toEqual(clients.map((_, i) => `${i + 30}MB|a b${i}|${i + 1}min`));
      }
      await clients[0]?.query("SET work_mem = '1MB'");
      await clients[0]?.query('RESET work_mem');
      expect(await queryValue(clients[0] as pg.Client, 'SHOW work_mem')).toBe('30MB');
      await endAll(clients);
    });

    test('trap 28: DISCARD ALL and RESET ALL of one client do not reset the settings of others', async () => {
      const clients = await connectClients();
      await Promise.all(clients.map((c, i) => c.query(`SET work_mem = '${i + 40}MB'`)));
      await clients[0]?.query('DISCARD ALL');
      await clients[1]?.query('RESET ALL');
      const byDefault = (await sql(fixture.primary, 'SHOW work_mem'))[0]?.['work_mem'];
      const seen = await Promise.all(clients.map(c => queryValue(c, 'SHOW work_mem')));
      expect(seen).toEqual([byDefault, byDefault, ...clients.slice(2).map((_, i) => `${i + 42}MB`)]);
      await endAll(clients);
    });

    test('trap 33: row-level security works with SET LOCAL ROLE and a per-transaction tenant', async () => {
      const [admin] = await connectClients(1);
      await admin?.query(
        `CREATE ROLE tenant; CREATE TABLE notes (tenant text, body text); GRANT SELECT ON notes TO tenant;
         ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
         CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true));
         INSERT INTO notes SELECT 't' || i, 'of ' || i FROM generate_series(0, 9) i`,
      );
      const clients = await connectClients();
      await Promise.all(
        clients.map(async (c, i) => {
          for (let round = 0; round < 10; round++) {
            await c.query('BEGIN');
            await c.query('SET LOCAL ROLE tenant');
            await c.query("SELECT set_config('app.tenant', $1, true)", [`t${i}`]);
            expect((await c.query('SELECT body FROM notes')).rows).toEqual([{ body: `of ${i}` }]);
            await c.query('COMMIT');
            expect(await queryValue(c, 'SELECT current_user::text')).toBe('postgres');
            expect(await queryValue(c, "SELECT coalesce(current_setting('app.tenant', true), '')")).toBe('');
          }
        }),
      );
      await endAll(clients);
    });

    test('trap 24: SET ROLE and SET SESSION AUTHORIZATION stay with their client', async () => {
      await sql(fixture.primary, 'CREATE ROLE actor');
      const [a, b, c] = (await connectClients(3)) as [pg.Client, pg.Client, pg.Client];
      await a.query('SET ROLE actor');
      await b.query('SET SESSION AUTHORIZATION actor');
      for (let round = 0; round < 10; round++) {
        const seen = await Promise.all([a, b, c].map(x => queryValue(x, "SELECT current_user || ' ' || session_user")));
        expect(seen).toEqual(['actor postgres', 'actor actor', 'postgres postgres']);
      }
      await endAll([a, b, c]);
      expect(await queryValue(await connectClient(fixture), "SELECT current_user || ' ' || session_user")).toBe(
        'postgres postgres',
      );
    });

    test('a setting that one client may not set, or may no longer reset, does not affect other clients', async () => {
      await sql(
        fixture.primary,
        "CREATE ROLE plain LOGIN PASSWORD 'plain'; CREATE TABLE for_all (i int); GRANT ALL ON for_all TO public",
      );
      const asPlain = (): Promise<pg.Client> => connectClient(fixture, { user: 'plain', password: 'plain' });
      const NAME = 'session_replication_role';
      for (const text of [
        `SET ${NAME} = origin`,
        `RESET ${NAME}`,
        `SELECT set_config('${NAME}', 'origin', false)`,
        `BEGIN; RESET ${NAME}; COMMIT`,
      ]) {
        const [denied, other] = [await asPlain(), await asPlain()];
        await expect(denied.query(text)).rejects.toMatchObject({ code: '42501' });
        await denied.query('ROLLBACK');
        for (const c of [denied, other]) await c.query('INSERT INTO for_all VALUES (1)');
        await endAll([denied, other]);
      }
      await sql(fixture.primary, `GRANT SET ON PARAMETER ${NAME} TO plain`);
      const [once, other] = [await asPlain(), await asPlain()];
      await once.query(`SET ${NAME} = local`);
      await sql(fixture.primary, `REVOKE SET ON PARAMETER ${NAME} FROM plain`);
      await other.query('INSERT INTO for_all VALUES (1)');
      await endAll([once, other]);
    });

    test('trap 27: clients with the same settings cause no extra SET on the servers', async () => {
      await sql(fixture.primary, 'CREATE DATABASE quiet');
      const options = { database: 'quiet', options: '-c DateStyle=iso -c extra_float_digits=2' };
      const [a, b] = [await connectClient(fixture, options), await connectClient(fixture, options)];
      await a.query('CREATE TABLE t (i int)');
      // Force the backends to flush their statistics now. The two queries run concurrently, so that each uses a
      // different backend.
      const transactions = async (): Promise<number> => {
        await Promise.all([a, b].map(c => c.query('SELECT pg_stat_force_next_flush(), pg_sleep(0.05)')));
        return Number(
          (await sql(fixture.primary, "SELECT xact_commit AS n FROM pg_stat_database WHERE datname = 'quiet'"))[0]?.[
            'n'
          ],
        );
      };
      // Until the router knows that no trigger in this database changes session state, it audits the session after
      // every write. The check of its definitions is always a second transaction.
      await until('the proxy has loaded the catalog of the database', async () => {
        const start = await transactions();
        for (let i = 0; i < 10; i++) await (i % 2 === 0 ? a : b).query('INSERT INTO t VALUES (1)');
        return (await transactions()) - start < 25;
      });
      const before = await transactions();
      for (let i = 0; i < 100; i++) await (i % 2 === 0 ? a : b).query('INSERT INTO t VALUES (1)');
      await until('the transactions are counted', async () => (await transactions()) - before >= 200);
      expect((await transactions()) - before).toBeLessThan(250);
      await endAll([a, b]);
    });
  });

  describe('prepared statements', () => {
    test('trap 11: unnamed statements of different shapes are never mixed up', async () => {
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => wire()));
      for (let round = 0; round < 20; round++) {
        const seen = await Promise.all(
          clients.map((c, i) => {
            const columns = Array.from({ length: i + 1 }, (_, n) => `${i * 100 + n} AS c${n}`).join(', ');
            c.send(
              encodeParse('', `SELECT ${columns}`),
              encodeBind('', ''),
              describeTarget({ kind: 'portal', name: '' }),
              encodeExecute(),
              SYNC,
            );
            return c.untilReady();
          }),
        );
        seen.forEach((received, i) => {
          const row = received.find(m => m.type === 'D');
          expect(row && backend.readDataRow(row.frame)).toEqual(
            Array.from({ length: i + 1 }, (_, n) => String(i * 100 + n)),
          );
          expect(received.find(m => m.type === 'T')?.frame.readUInt16BE(5)).toBe(i + 1);
        });
      }
      await Promise.all(clients.map(c => c.end()));
    });

    test('trap 10: an unnamed statement survives until the next request, even when other clients run in between', async () => {
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => wire()));
      for (let round = 0; round < 10; round++) {
        await Promise.all(
          clients.map((c, i) =>
            roundTrip(c, encodeParse('', `SELECT $1::int + ${i}`), describeTarget(statement('')), SYNC),
          ),
        );
        const seen = await Promise.all(
          clients.map(c => roundTrip(c, encodeBind('', '', ['1000']), encodeExecute(), SYNC)),
        );
        expect(seen).toEqual(clients.map((_, i) => [String(1000 + i)]));
        const again = await Promise.all(
          clients.map(c => roundTrip(c, encodeBind('', '', ['2000']), encodeExecute(), SYNC)),
        );
        expect(again).toEqual(clients.map((_, i) => [String(2000 + i)]));
      }
      await Promise.all(clients.map(c => c.end()));
    });

    describe('trap 10: the unnamed statement that another client left on the backend is not visible', () => {
      const BIND = [encodeBind('', ''), encodeExecute(), SYNC];
      const text = "SELECT 'of its own'";
      const GROUPS: Readonly<Record<string, readonly (readonly Buffer[])[]>> = {
        'for one that has parsed nothing': [BIND],
        'for one that describes without a Parse': [[describeTarget(statement('')), SYNC]],
        'for one that has closed its own': [[encodeParse('', text), SYNC], [encodeClose(statement('')), SYNC], BIND],
        'for one whose simple Query has dropped its own': [
          [encodeParse('', text), SYNC],
          [encodeQuery('SELECT 1')],
          BIND,
        ],
        'for one whose Parse has failed': [
          [encodeParse('', text), SYNC],
          [encodeParse('', 'SELECT no_such_column'), SYNC],
          BIND,
        ],
        'for one whose Parse was passed over': [
          [encodeParse('x', 'SELECT no_such_column'), encodeParse('', text), SYNC],
          BIND,
        ],
        'while its own still is': [[encodeParse('', text), SYNC], BIND, BIND],
      };
      const responses = async (c: WireClient, group: readonly Buffer[]): Promise<string[]> => {
        c.send(...group);
        return (await c.untilReady()).map(formatWireMessage);
      };

      test.each(Object.entries(GROUPS))('%s', async (name, groups) => {
        const one = await startExtraProxy(fixture, { poolSize: 1 });
        const login = (): Promise<WireClient> =>
          WireClient.login(one.port, 'postgres', CREDENTIALS.superuser, { 'understudy.route': 'primary' });
        const direct = await WireClient.login(fixture.primary.spec.settings.port, 'postgres', CREDENTIALS.superuser);
        const [owner, other] = await Promise.all([login(), login()]);
        for (const [i, group] of groups.entries()) {
          // A query text seen only once gets no name on the server, so it becomes the unnamed statement of the one
          // shared backend.
          expect(await roundTrip(owner, encodeParse('', `SELECT 'of the owner ${name} ${i}'`), SYNC)).toEqual([]);
          expect(await responses(other, group)).toEqual(await responses(direct, group));
        }
        await Promise.all([owner, other, direct].map(c => c.end()));
        // Stop the extra proxy, because it holds connections and the servers have few.
        await fixture.extraProxies.pop()?.stop();
      });
    });

    test('trap 7: messages pipelined behind a failing Parse find no statement', async () => {
      const [c, direct] = [
        await wire(),
        await WireClient.login(fixture.primary.spec.settings.port, 'postgres', CREDENTIALS.superuser),
      ];
      const responses = async (to: WireClient): Promise<string[]> => {
        to.send(encodeParse('s', 'SELECT no_such_column'), encodeParse('', "SELECT 'passed over'"), SYNC);
        for (const name of ['', 's'])
          to.send(encodeBind('', name), encodeExecute(), SYNC, describeTarget(statement(name)), SYNC);
        return (await to.untilReady(5)).map(formatWireMessage);
      };
      for (let round = 0; round < 5; round++) {
        expect(await responses(c)).toEqual(await responses(direct));
        for (const to of [c, direct])
          expect(await roundTrip(to, encodeParse('s', 'SELECT 1'), encodeBind('', 's'), encodeExecute(), SYNC)).toEqual(
            ['1'],
          );
        for (const to of [c, direct]) expect(await roundTrip(to, encodeClose(statement('s')), SYNC)).toEqual([]);
      }
      await Promise.all([c.end(), direct.end()]);
    });

    test('trap 9: Describe alone of a named statement works on every server connection', async () => {
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => wire()));
      await Promise.all(
        clients.map((c, i) => roundTrip(c, encodeParse('s', `SELECT ${i} AS one, $1::text AS two`), SYNC)),
      );
      for (let round = 0; round < 10; round++) {
        await Promise.all(
          clients.map(async c => {
            c.send(describeTarget(statement('s')), SYNC);
            expect((await c.untilReady()).map(m => m.type).join('')).toBe('tTZ');
          }),
        );
      }
      await Promise.all(clients.map(c => c.end()));
    });

    test('trap 12: DEALLOCATE ALL and DISCARD ALL of one client keep the statements of others', async () => {
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => wire()));
      await Promise.all(clients.map((c, i) => roundTrip(c, encodeParse('s', `SELECT ${i}`), SYNC)));
      expect(await roundTrip(clients[0] as WireClient, encodeQuery('DEALLOCATE ALL'))).toEqual([]);
      expect(await roundTrip(clients[1] as WireClient, encodeQuery('DISCARD ALL'))).toEqual([]);
      for (let round = 0; round < 5; round++) {
        const seen = await Promise.all(clients.map(c => roundTrip(c, encodeBind('', 's'), encodeExecute(), SYNC)));
        expect(seen).toEqual([['error 26000'], ['error 26000'], ...clients.slice(2).map((_, i) => [String(i + 2)])]);
      }
      await Promise.all(clients.map(c => c.end()));
    });

    test('trap 13: a PREPARE that failed, or that belongs to another client, cannot be executed', async () => {
      const [a, b, c] = await Promise.all([wire(), wire(), wire()]);
      for (let round = 0; round < 10; round++) {
        const name = `p${round}`;
        const [failed, foreign] = await Promise.all([
          roundTrip(a, encodeQuery(`PREPARE ${name} AS SELECT broken_column`)),
          roundTrip(b, encodeQuery(`EXECUTE ${name}`)),
        ]);
        expect([failed, foreign]).toEqual([['error 42703'], ['error 26000']]);
        expect(await roundTrip(a, encodeQuery(`PREPARE ${name} AS SELECT 'of a'`))).toEqual([]);
        expect(await roundTrip(c, encodeQuery(`EXECUTE ${name}`))).toEqual(['error 26000']);
        expect(await roundTrip(c, encodeQuery(`PREPARE ${name} AS SELECT 'of c'`))).toEqual([]);
        expect(
          await Promise.all([
            roundTrip(a, encodeQuery(`EXECUTE ${name}`)),
            roundTrip(c, encodeQuery(`EXECUTE ${name}`)),
          ]),
        ).toEqual([['of a'], ['of c']]);
        expect(await roundTrip(b, encodeQuery(`EXECUTE ${name}`))).toEqual(['error 26000']);
        expect(await roundTrip(c, encodeQuery(`DEALLOCATE ${name}`))).toEqual([]);
        expect(await roundTrip(a, encodeQuery(`EXECUTE ${name}`))).toEqual(['of a']);
        expect(await roundTrip(a, encodeQuery(`DEALLOCATE ${name}`))).toEqual([]);
      }
      await Promise.all([a, b, c].map(x => x.end()));
    });

    test('trap 7: a failed Parse does not break the same statement for other clients', async () => {
      const [a, b] = await Promise.all([wire(), wire()]);
      const text = 'SELECT i FROM made_later';
      expect(await roundTrip(a, encodeParse('s', text), SYNC)).toEqual(['error 42P01']);
      expect(await roundTrip(a, encodeClose(statement('s')), SYNC)).toEqual([]);
      expect(await roundTrip(b, encodeQuery('CREATE TABLE made_later AS SELECT 5 AS i'))).toEqual([]);
      for (const c of [a, b, a, b]) {
        expect(await roundTrip(c, encodeParse('s', text), encodeBind('', 's'), encodeExecute(), SYNC)).toEqual(['5']);
        expect(await roundTrip(c, encodeClose(statement('s')), SYNC)).toEqual([]);
      }
      await Promise.all([a.end(), b.end()]);
    });

    test('trap 14: statements prepared again after a table change work for all clients', async () => {
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => wire()));
      const [admin] = await connectClients(1);
      await admin?.query('CREATE TABLE shifting AS SELECT 1 AS a');
      await Promise.all(
        clients.map(c =>
          roundTrip(c, encodeParse('s', 'SELECT * FROM shifting'), encodeBind('', 's'), encodeExecute(), SYNC),
        ),
      );
      await admin?.query('ALTER TABLE shifting ADD COLUMN b int DEFAULT 2');
      // PostgreSQL itself rejects the old plan (0A000). A statement with the same text but another name must work
      // immediately.
      await Promise.all(
        clients.map(async c => {
          c.send(
            encodeParse('s2', 'SELECT * FROM shifting'),
            describeTarget(statement('s2')),
            encodeBind('', 's2'),
            encodeExecute(),
            SYNC,
          );
          const received = await c.untilReady();
          expect(received.find(m => m.type === 'T')?.frame.readUInt16BE(5)).toBe(2);
          const row = received.find(m => m.type === 'D');
          expect(row && backend.readDataRow(row.frame)).toEqual(['1', '2']);
        }),
      );
      const old = await Promise.all(clients.map(c => roundTrip(c, encodeBind('', 's'), encodeExecute(), SYNC)));
      for (const seen of old) expect([['error 0A000'], ['1']]).toContainEqual(seen);
      await Promise.all(clients.map(c => c.end()));
    });

    test('trap 15: a client may keep more statements than a backend caches', async () => {
      const [a, b] = await Promise.all([wire(), wire()]);
      const COUNT = 1_200;
      for (let from = 0; from < COUNT; from += 200) {
        const names = Array.from({ length: 200 }, (_, i) => from + i);
        await Promise.all(
          [a, b].map((c, n) =>
            roundTrip(c, ...names.map(i => encodeParse(`s${i}`, `SELECT ${i} + ${n} * 10000`)), SYNC),
          ),
        );
      }
      for (const i of [0, 1, 250, 600, COUNT - 1, 0]) {
        const seen = await Promise.all([a, b].map(c => roundTrip(c, encodeBind('', `s${i}`), encodeExecute(), SYNC)));
        expect(seen).toEqual([[String(i)], [String(i + 10000)]]);
      }
      await Promise.all([a.end(), b.end()]);
    });
  });

  describe('state on a server connection', () => {
    test('temporary tables of the same name', async () => {
      const clients = await connectClients(HOLDERS);
      await Promise.all(clients.map((c, i) => c.query(`CREATE TEMP TABLE mine AS SELECT ${i} AS owner`)));
      const fresh = await connectClient(fixture);
      await expect(fresh.query('SELECT * FROM mine')).rejects.toMatchObject({ code: '42P01' });
      for (let round = 0; round < 5; round++) {
        expect(await Promise.all(clients.map(c => queryValue(c, 'SELECT owner FROM mine')))).toEqual(
          clients.map((_, i) => i),
        );
      }
      await endAll(clients);
      await expect(fresh.query('SELECT * FROM mine')).rejects.toMatchObject({ code: '42P01' });
      await endAll([fresh]);
    });

    test('advisory locks are held until they are unlocked or their client disconnects', async () => {
      const [a, b, ...others] = (await connectClients()) as [pg.Client, pg.Client, ...pg.Client[]];
      await a.query('SELECT pg_advisory_lock(11)');
      for (const c of [b, ...others]) expect(await queryValue(c, 'SELECT pg_try_advisory_lock(11)')).toBe(false);
      expect(await queryValue(a, 'SELECT pg_try_advisory_lock(11)')).toBe(true);
      await a.query('SELECT pg_advisory_unlock(11)');
      await a.query('SELECT pg_advisory_unlock(11)');
      expect(await queryValue(b, 'SELECT pg_try_advisory_lock(11)')).toBe(true);
      await b.end();
      await until('the lock is free', async () => (await queryValue(a, 'SELECT pg_try_advisory_lock(11)')) === true);
      await endAll([a, ...others]);
      await until(
        'no lock is left',
        async () => (await sql(fixture.primary, "SELECT 1 FROM pg_locks WHERE locktype = 'advisory'")).length === 0,
      );
    });

    test('cursors with hold, currval, and LISTEN', async () => {
      const [a, b] = (await connectClients(2)) as [pg.Client, pg.Client];
      await a.query('CREATE SEQUENCE shared_numbers');
      await a.query('DECLARE kept CURSOR WITH HOLD FOR SELECT generate_series(1, 3)');
      await a.query("SELECT nextval('shared_numbers')");
      await a.query('LISTEN own');
      const receivedByB: unknown[] = [];
      b.on('notification', n => receivedByB.push(n));
      const notified = once(a, 'notification');
      for (let round = 0; round < 3; round++) {
        await expect(b.query('FETCH 1 FROM kept')).rejects.toMatchObject({ code: '34000' });
        await expect(b.query("SELECT currval('shared_numbers')")).rejects.toMatchObject({ code: '55000' });
      }
      await b.query("NOTIFY own, 'x'");
      expect((await notified)[0]).toMatchObject({ channel: 'own', payload: 'x' });
      expect((await a.query('FETCH 2 FROM kept')).rows).toHaveLength(2);
      expect(await queryValue(a, "SELECT currval('shared_numbers')")).toBe('1');
      expect(await queryValue(b, 'SELECT count(*)::int FROM pg_listening_channels()')).toBe(0);
      expect(receivedByB).toEqual([]);
      await endAll([a, b]);
    });

    test('trap 8: a portal with a row limit resumes where it stopped', async () => {
      const clients = await Promise.all(Array.from({ length: HOLDERS }, () => wire()));
      await Promise.all(clients.map(c => roundTrip(c, encodeQuery('BEGIN'))));
      await Promise.all(
        clients.map((c, i) =>
          roundTrip(
            c,
            encodeParse('', `SELECT generate_series(${i * 100}, ${i * 100 + 3})`),
            encodeBind('c', ''),
            encodeExecute('c', 1),
            SYNC,
          ),
        ),
      );
      for (let n = 1; n <= 3; n++) {
        expect(await Promise.all(clients.map(c => roundTrip(c, encodeExecute('c', 1), SYNC)))).toEqual(
          clients.map((_, i) => [String(i * 100 + n)]),
        );
      }
      await Promise.all(clients.map(c => roundTrip(c, encodeQuery('COMMIT'))));
      await Promise.all(clients.map(c => c.end()));
    });

    test('trap 45: the open transaction of a client that disconnects leaves no trace', async () => {
      const [admin] = await connectClients(1);
      await admin?.query('CREATE TABLE left_behind (i int primary key)');
      for (let round = 0; round < 10; round++) {
        const c = await wire();
        expect(
          await roundTrip(
            c,
            encodeQuery('BEGIN'),
            encodeQuery('INSERT INTO left_behind VALUES (1)'),
            encodeQuery("SET LOCAL work_mem = '66MB'"),
          ),
        ).toEqual([]);
        if (round % 2 === 0) c.socket.destroy();
        else await c.end();
      }
      const clients = await connectClients();
      await Promise.all(
        clients.map(async (c, i) => {
          await c.query('INSERT INTO left_behind VALUES ($1)', [i]);
          expect(await queryValue(c, 'SHOW work_mem')).not.toBe('66MB');
        }),
      );
      expect(await queryValue(admin as pg.Client, 'SELECT count(*)::int FROM left_behind')).toBe(CLIENTS);
      await endAll(clients);
    });

    test('trap 20: a failed or abandoned COPY leaves the backend usable for the next client', async () => {
      const [admin] = await connectClients(1);
      await admin?.query('CREATE TABLE copied (i int)');
      const data = (text: string): Buffer => frame(0x64, Buffer.from(text));
      const DONE = frame(0x63, Buffer.alloc(0));
      for (let round = 0; round < 5; round++) {
        const [bad, gone] = await Promise.all([wire(), wire()]);
        bad.send(encodeQuery('COPY copied FROM STDIN'));
        await bad.until('G');
        bad.send(data('no number\n'), data('1\n'), DONE);
        expect((await bad.untilReady()).map(m => m.type).join('')).toBe('EZ');
        expect(await roundTrip(bad, encodeQuery('SELECT 1'))).toEqual(['1']);
        gone.send(encodeQuery('COPY copied FROM STDIN'));
        await gone.until('G');
        gone.send(data('2\n'));
        gone.socket.destroy();
        await bad.end();
      }
      const clients = await connectClients();
      expect(await Promise.all(clients.map(c => queryValue(c, 'SELECT count(*)::int FROM copied')))).toEqual(
        clients.map(() => 0),
      );
      await endAll(clients);
    });

    test('trap 43: a connection that its server has closed is not checked out', async () => {
      const clients = await connectClients();
      await Promise.all(clients.map(c => c.query('SELECT 1')));
      for (const server of [fixture.primary, ...fixture.replicas]) {
        await sql(
          server,
          "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
        );
      }
      expect(await Promise.all(clients.map(c => queryValue(c, 'SELECT 1')))).toEqual(clients.map(() => 1));
      await Promise.all(clients.slice(0, HOLDERS).map(c => c.query('CREATE TEMP TABLE again (i int)')));
      await endAll(clients);
    });
  });

  describe('cancel', () => {
    test('trap 21: a late cancel never hits the statement of another client', async () => {
      const [victims, cancellers] = [await Promise.all([wire(), wire(), wire()]), await Promise.all([wire(), wire()])];
      for (let round = 0; round < 20; round++) {
        const late = cancellers.map(async c => {
          c.send(encodeQuery('SELECT 1'));
          const cancelled = c.cancel();
          const codes = (await c.untilReady()).filter(m => m.type === 'E').map(m => readErrorFields(m.frame).code);
          expect(codes.filter(code => code !== '57014')).toEqual([]);
          await cancelled;
        });
        const seen = await Promise.all(
          victims.map(c => roundTrip(c, encodeQuery('SELECT pg_sleep(0.01)'), encodeQuery('SELECT 7'))),
        );
        expect(seen).toEqual(victims.map(() => ['', '7']));
        await Promise.all(late);
      }
      await Promise.all([...victims, ...cancellers].map(c => c.end()));
    });

    test('trap 23: a flood of valid and invalid cancel requests does not affect other clients', async () => {
      const [target, bystander] = await Promise.all([wire(), wire()]);
      target.send(encodeQuery('SELECT pg_sleep(60)'));
      await until('the backend is sleeping', async () =>
        (
          await Promise.all(
            [fixture.primary, ...fixture.replicas].map(s =>
              sql(s, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"),
            ),
          )
        ).some(rows => rows.length > 0),
      );
      const wrong = { processId: target.key?.processId ?? 0, secret: Buffer.alloc(4, 9) };
      await Promise.all(Array.from({ length: 100 }, (_, i) => target.cancel(i % 2 === 0 ? wrong : target.key)));
      expect((await target.untilReady()).filter(m => m.type === 'E').map(m => readErrorFields(m.frame).code)).toEqual([
        '57014',
      ]);
      expect(await roundTrip(bystander, encodeQuery('SELECT 8'))).toEqual(['8']);
      expect(await roundTrip(target, encodeQuery('SELECT 9'))).toEqual(['9']);
      await Promise.all([target.end(), bystander.end()]);
    });
  });

  describe('streams', () => {
    test('trap 17: a client that sends everything before it reads gets every response', async () => {
      const c = await wire();
      const COUNT = 400;
      const payload = 'x'.repeat(50_000);
      c.socket.pause();
      for (let i = 0; i < COUNT; i++)
        c.send(encodeParse('', 'SELECT $1::text'), encodeBind('', '', [`${i}${payload}`]), encodeExecute(), SYNC);
      // The data exceeds all buffers in between, so everything stalls until the client reads.
      await until(
        'backpressure has built up',
        async () =>
          (
            await Promise.all(
              [fixture.primary, ...fixture.replicas].map(s =>
                sql(s, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"),
              ),
            )
          ).some(rows => rows.length > 0) || c.socket.writableLength > 0,
      );
      c.socket.resume();
      const rows = (await c.untilReady(COUNT)).filter(m => m.type === 'D').map(m => backend.readDataRow(m.frame)[0]);
      expect(rows.length).toBe(COUNT);
      expect(rows.every((row, i) => row?.startsWith(`${i}x`))).toBe(true);
      await c.end();
    });

    test('trap 16: a Bind with 65,535 parameters, and messages that arrive byte by byte', async () => {
      const c = await wire();
      const COUNT = 65_535;
      const list = Array.from({ length: COUNT }, (_, i) => `$${i + 1}::int`).join(',');
      expect(
        await roundTrip(
          c,
          encodeParse('', `SELECT cardinality(array[${list}])`),
          encodeBind(
            '',
            '',
            Array.from({ length: COUNT }, () => '1'),
          ),
          encodeExecute(),
          SYNC,
        ),
      ).toEqual([String(COUNT)]);
      const slow = Buffer.concat([
        encodeParse('', 'SELECT $1::text'),
        encodeBind('', '', ['piece by piece']),
        encodeExecute(),
        SYNC,
      ]);
      for (const byte of slow) {
        c.socket.write(Buffer.of(byte));
        await new Promise(resolve => setImmediate(resolve));
      }
      const row = (await c.untilReady()).find(m => m.type === 'D');
      expect(row && backend.readDataRow(row.frame)).toEqual(['piece by piece']);
      await c.end();
    });

    test('trap 19: a row of 100 MB is streamed through in chunks', async () => {
      const c = await wire();
      const BYTES = 100_000_000;
      c.send(encodeQuery(`SELECT repeat('x', ${BYTES})`));
      const rows = (await c.untilReady()).filter(m => m.type === 'D');
      expect(rows.map(m => m.frame.length)).toEqual([BYTES + 11]);
      await c.end();
    });
  });

  describe('logins', () => {
    test('trap 39: a failed login does not affect others, and reports the error of the server', async () => {
      for (const text of [
        "CREATE ROLE reader LOGIN PASSWORD 'pw'",
        'CREATE DATABASE closed',
        'REVOKE CONNECT ON DATABASE closed FROM PUBLIC',
      ]) {
        await sql(fixture.primary, text);
      }
      const attempts = await Promise.allSettled([
        connectClient(fixture, { user: 'reader', password: 'wrong' }),
        connectClient(fixture, { user: 'reader', password: 'pw', database: 'closed' }),
        connectClient(fixture, { user: 'reader', password: 'pw', database: 'nowhere' }),
        connectClient(fixture, { user: 'reader', password: 'pw' }),
        connectClient(fixture, { database: 'closed' }),
      ]);
      expect(attempts.map(a => (a.status === 'rejected' ? (a.reason as { code: string }).code : 'in'))).toEqual([
        '28P01',
        '42501',
        '3D000',
        'in',
        'in',
      ]);
      expect(
        await queryValue(await connectClient(fixture, { user: 'reader', password: 'pw' }), 'SELECT current_user::text'),
      ).toBe('reader');
    });

    test('trap 16: a startup message that arrives byte by byte, and one close to the maximum size', async () => {
      const c = await wire({ options: `-c app.long=${'x'.repeat(9_000)}` });
      expect(await roundTrip(c, encodeQuery("SELECT length(current_setting('app.long'))"))).toEqual(['9000']);
      await c.end();
      await expect(wire({ options: `-c app.long=${'x'.repeat(11_000)}` })).rejects.toThrow(/closed/);
    });
  });
});

function frame(type: number, body: Buffer): Buffer {
  const header = Buffer.alloc(5);
  header[0] = type;
  header.writeInt32BE(4 + body.length, 1);
  return Buffer.concat([header, body]);
}
