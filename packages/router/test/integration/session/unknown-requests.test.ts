import { MAX_RESETS } from '@understudy/sql';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  cancelQuery,
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { MAX_SETTING_NAMES } from '../../../src/requests/setting-names.ts';
import { MAX_UNKNOWN_TEXTS } from '../../../src/state/request-analysis.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(
    fixture.primary,
    `CREATE TABLE lines (v text); CREATE TABLE one AS SELECT 1 AS i;
     CREATE FUNCTION put(name text, value text) RETURNS text LANGUAGE sql AS 'SELECT set_config(name::text, value, false)'`,
  );
});
afterAll(() => fixture?.close());

const readSql = (name: string): string =>
  `SELECT concat(current_setting('${name}', true), CASE WHEN pg_is_in_recovery() THEN '@replica' ELSE '@primary' END) AS v FROM one`;
const read = async (client: pg.Client, name = 'app.tenant'): Promise<string> =>
  (await client.query(readSql(name))).rows[0].v;
const untilOnReplica = (client: pg.Client) =>
  until('a read on the replica', async () => (await read(client)).endsWith('@replica'));

async function connect(to = fixture): Promise<pg.Client> {
  const client = await connectClient(to);
  await untilOnReplica(client);
  return client;
}

/** Runs `work` while no router can read the catalog. */
async function withLockedCatalog(work: () => Promise<void>): Promise<void> {
  const locker = await connectDirectly(fixture);
  await locker.query('BEGIN; LOCK pg_enum');
  await work().finally(() => locker.end());
}

describe('a call of a setting helper leaves the session on the replicas', () => {
  test.each<[string, string, string[]?]>([
    ['with a cast and a comment', '/* why */ SELECT put($1::text, $2) AS put', ['app.tenant', 'a']],
    ['with CAST', 'SELECT public.put(CAST($2 AS text), $1)', ['a', 'app.tenant']],
    ['beside another', "SELECT put('work_mem', '5MB'), put('app.tenant', 'a') FROM one"],
    ['in a DO block', "DO $$ BEGIN PERFORM put('app.tenant', 'a'); END $$"],
    [
      'before a long list',
      `SELECT put('app.tenant', 'a'); INSERT INTO lines VALUES ${Array(10_000).fill(`('${'x'.repeat(300)}')`)}`,
    ],
    ['after many statements', `${"INSERT INTO lines VALUES ('x');".repeat(10_000)} SELECT put('app.tenant', 'a')`],
  ])('%s', async (_, text, values) => {
    const client = await connect();
    await client.query(text, values);
    await untilOnReplica(client);
    expect(await read(client)).toBe('a@replica');
  });
});

test.each([
  "SELECT put('app.other', 'b'), put('app.' || 'tenant', 'a')",
  "SELECT put('app.tenants'::varchar(10), 'a')",
  `SELECT put('app.other', 'b'), U&"p\\0075t"('app.tenant', 'a')`,
  `CREATE FUNCTION gone() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', 'a', false) $$; SELECT gone(); DROP FUNCTION gone`,
  `CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN SET app.tenant = 'a'; RETURN NULL; END $$;
   CREATE TRIGGER fired AFTER INSERT ON lines EXECUTE FUNCTION fired(); INSERT INTO lines SELECT; DROP FUNCTION fired CASCADE`,
  `CREATE FUNCTION twice() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.' || 'tenant', 'a', false) $$; SELECT twice();
   CREATE OR REPLACE FUNCTION twice() RETURNS text LANGUAGE sql AS $$ SELECT '' $$`,
])('a session keeps its backend if the name of a setting is unknown: %s', async text => {
  const client = await connect();
  await client.query(text);
  await connect();
  expect(await read(client)).toBe('a@primary');
});

test.each([
  [MAX_SETTING_NAMES, 'a@replica'],
  [MAX_SETTING_NAMES + 1, 'a@primary'],
])('a batch that is too large to keep sets %i settings by parameter', async (count, expected) => {
  const limited = await startExtraProxy(fixture, { maxRetainedBytes: 100 });
  await connect(limited);
  const client = await WireClient.login(limited.port, 'postgres', CREDENTIALS.superuser);
  const set = (i: number): Buffer[] => [frontend.encodeBind('', '', [`batch.n${i}`]), frontend.encodeExecute()];
  client.send(frontend.encodeParse('', "SELECT set_config($1, 'a', false)"), ...set(0), frontend.FLUSH);
  await client.until('C');
  client.send(...Array.from({ length: count - 1 }, (_, i) => set(i + 1)).flat(), frontend.SYNC);
  await client.untilReady();
  client.send(frontend.encodeQuery(readSql('batch.n0')));
  expect((await client.untilReady()).map(formatWireMessage).join()).toContain(expected);
  await client.end();
});

describe('a text that is too long for the parser', () => {
  const repeat = (make: (name: string) => string): string[] =>
    Array.from({ length: 1_200 }, (_, i) => make(`${'c'.repeat(55)}${i}`));
  const wide = `(SELECT ${repeat(name => `i AS ${name}`)} FROM one) wide`;
  const migration = repeat(name => `ALTER TABLE lines DROP IF EXISTS ${name}`).join(';');

  test.each<[string, string, string, string[]?]>([
    ['a SELECT', '', `SELECT FROM ${wide}`],
    ['an INSERT with a parameter', '', `INSERT INTO lines (v) SELECT $1 FROM ${wide}`, ['x']],
    ['an UPDATE in a script', '', `BEGIN; UPDATE one SET i = 1 FROM ${wide}; COMMIT`],
    ['an INSERT of 17 MB', '', `INSERT INTO lines VALUES (left('${'x'.repeat(17 * 2 ** 20)}', 1))`],
    ['a migration', 'a', `BEGIN; ${migration}; SET app.tenant = 'a'; UPDATE one SET i = 1; COMMIT`],
    ['a call of a setting helper', 'a', `SELECT put('app.tenant', 'a') FROM ${wide}`],
  ])('leaves the session on the replicas: %s', async (_, tenant, text, values) => {
    const client = await connect();
    await client.query(text, values);
    await untilOnReplica(client);
    expect([await read(client), await read(await connect())]).toEqual([`${tenant}@replica`, '@replica']);
  });

  test('pins the session if it leaves state through a view that the router does not know yet', async () => {
    const client = await connect();
    await withLockedCatalog(async () => {
      await sql(fixture.primary, "CREATE VIEW unseen AS SELECT put('app.' || 'hidden', 'a')");
      await client.query(`SELECT put FROM unseen, ${wide}`);
    });
    await connect();
    expect(await read(client, 'app.hidden')).toBe('a@primary');
  });
});

test('a script with a syntax error in a query runs none of its statements', async () => {
  const client = await connect();
  await expect(client.query("BEGIN; SET app.tenant = 'a'; SELECT 1 LIMIT")).rejects.toMatchObject({ code: '42601' });
  await untilOnReplica(client);
  expect(await read(client)).toBe('@replica');
});

test('a text over the limit keeps its backend until DISCARD ALL, and no other client gets that backend', async () => {
  const client = await connect(await startExtraProxy(fixture, { maxAnalyzedBytes: 200 }));
  await client.query("SELECT put('app.tenant', 'a')".padEnd(200));
  await expect(client.query('SELEC'.padEnd(201))).rejects.toMatchObject({ code: '42601' });
  expect(await read(client)).toBe('a@replica');
  const { rows } = await client.query("SELECT put('app.unseen', 'b'), pg_backend_pid() AS pid".padEnd(201));
  expect((await client.query('SHOW understudy.clients')).rows.filter(row => row.proxy)).toMatchObject([
    { pinned_by: 'effects of SQL that is too long to analyze' },
  ]);
  expect(await read(client, 'app.unseen')).toBe('b@primary');
  await client.query('DISCARD ALL');
  await untilOnReplica(client);
  await until(
    'the backend has ended',
    async () => (await sql(fixture.primary, `SELECT FROM pg_stat_activity WHERE pid = ${rows[0].pid}`)).length === 0,
  );
});

test.each([
  [0, 'a@replica'],
  [MAX_UNKNOWN_TEXTS, 'a@primary'],
])(
  'a session that has run new code after %i other texts keeps its backend until the catalog is read',
  async (count, expected) => {
    const [admin, client] = [await connect(), await connect()];
    const name = `late.n${count}`;
    await withLockedCatalog(async () => {
      await admin.query(
        `CREATE OR REPLACE FUNCTION late() RETURNS text LANGUAGE sql AS $$ SELECT set_config('${name}', 'a', false) $$`,
      );
      for (let i = 0; i < count; i++) await client.query(`UPDATE one AS t${i} SET i = 1 WHERE false`);
      await client.query("INSERT INTO lines VALUES (late()), (put('app.tenant', 'a'))");
    });
    await connect();
    expect([await read(client, name), await read(client)]).toEqual([expected, expected]);
  },
);

test('a statement that changes no definition leaves the catalog in use, and one that does makes it stale', async () => {
  // Other backends report their earlier changes late, so this test has servers of its own.
  const own = await startProxyFixture(1, { freshWaitMs: 1_000 });
  try {
    const locker = await connectDirectly(own);
    await locker.query('CREATE TABLE one AS SELECT 1 AS i; SELECT pg_stat_force_next_flush()');
    const [writer, reader] = [await connect(own), await connect(own)];
    const block = (condition: boolean): string =>
      `DO $$ BEGIN UPDATE one SET i = 1; IF ${condition} THEN CREATE VIEW v AS SELECT; END IF; END $$`;
    const run = async (): Promise<void> => {
      for (const text of [block(false), 'CREATE SCHEMA IF NOT EXISTS public', 'CREATE EXTENSION IF NOT EXISTS plpgsql'])
        await writer.query(text);
    };
    const countStaleReads = async (): Promise<number> => {
      await read(reader);
      return own.proxy.stats().readRoutes.total['catalog-stale'] ?? 0;
    };
    await run();
    await untilOnReplica(reader);
    await locker.query('BEGIN; LOCK pg_enum');
    const before = await countStaleReads();
    await run();
    expect(await countStaleReads()).toBe(before);
    await writer.query(block(true));
    expect(await countStaleReads()).toBe(before + 1);
  } finally {
    await own.close();
  }
});

describe('a text that is too long to analyze', () => {
  async function beginWithTimeZone(): Promise<pg.Client> {
    const client = await connectClient(await startExtraProxy(fixture, { maxAnalyzedBytes: 200 }), {
      options: '-c timezone=Asia/Tokyo',
    });
    await client.query("BEGIN; INSERT INTO lines VALUES ('')");
    return client;
  }

  test.each([
    ['many other settings', 'SET a.b = 1;'.repeat(1_001)],
    ['a very long string', `SELECT length('${'x'.repeat(17 * 2 ** 20)}');`],
    ['the most resets that are allowed', 'RESET timezone;'.repeat(MAX_RESETS - 1)],
  ])('resets a setting to its startup value after %s', async (_, before) => {
    const client = await beginWithTimeZone();
    const results = [await client.query(`${before} RESET timezone; SHOW timezone`)].flat();
    expect(results.at(-1)!.rows).toEqual([{ TimeZone: 'Asia/Tokyo' }]);
  });

  test('resets a setting to its startup value with a long comment inside the statement', async () => {
    const client = await beginWithTimeZone();
    const results = [await client.query(`RESET /* ${'x'.repeat(100_000)} */ timezone; SHOW timezone`)].flat();
    expect(results.at(-1)!.rows).toEqual([{ TimeZone: 'Asia/Tokyo' }]);
  });

  test('is refused if it has too many resets of startup settings', async () => {
    const client = await beginWithTimeZone();
    await expect(client.query('RESET timezone;'.repeat(MAX_RESETS + 1))).rejects.toMatchObject({ code: '54000' });
    await expect(client.query('SELECT 1')).rejects.toMatchObject({ code: '54000' });
  });

  test.each(['simple', 'extended'])('can be cancelled during its scan (%s protocol)', async queryMode => {
    const client = await beginWithTimeZone();
    // The scan takes a turn of the event loop for each SET, and the cancel request only a few.
    const query = { text: 'SET a.b = 1;'.repeat(900), queryMode };
    const result = client.query(query);
    cancelQuery(client);
    await expect(result).rejects.toMatchObject({ code: '57014' });
    await expect(client.query('SELECT 1')).rejects.toMatchObject({ code: '25P02' });
  });

  test.each([
    ['skipped after an error', [frontend.encodeParse('', 'SELEC')]],
    [
      'preceded by a statement that has not been sent',
      [frontend.encodeParse('', 'SELECT pg_sleep(1000)'), frontend.encodeBind('', ''), frontend.encodeExecute()],
    ],
  ])('gives its batch one error if it is cancelled and %s', async (_, before) => {
    const { port } = await startExtraProxy(fixture, { maxAnalyzedBytes: 200 });
    const client = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    client.send(...before, frontend.encodeQuery('SET a.b = 1;'.repeat(900)), frontend.SYNC);
    await client.cancel();
    expect((await client.untilReady()).map(message => formatWireMessage(message)[0])).toEqual(['E', 'Z']);
    client.send(frontend.encodeQuery('SELECT 41 + 1'));
    expect((await client.untilReady()).map(formatWireMessage).join()).toContain('42');
    await client.end();
  });

  test('has the position of a syntax error in characters', async () => {
    const before = `SELECT '${'é'.repeat(200)}'; RESET ALL; `;
    const client = await beginWithTimeZone();
    await expect(client.query(`${before}SELEC`)).rejects.toMatchObject({ position: String(before.length + 1) });
  });
});
