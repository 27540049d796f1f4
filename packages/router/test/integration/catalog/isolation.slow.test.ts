import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { DatabaseRegistry } from '../../../src/catalog/database-registry.ts';

let fixture: ProxyFixture;
const connectAs = (user: string, database = 'postgres'): Promise<pg.Client> =>
  connectClient(fixture, { user, password: 'pw', database });
const valueOf = async (c: pg.Client, text: string): Promise<unknown> =>
  (await c.query({ text, rowMode: 'array' })).rows[0]?.[0];

let markerCount = 0;
/** Waits until the router has read all earlier changes to the catalog. */
async function waitForCatalog(): Promise<void> {
  const name = `marker_${++markerCount}`;
  await sql(fixture.primary, `CREATE TABLE ${name} ()`);
  const c = await connectClient(fixture);
  await until(
    'a replica',
    async () => (await c.query(`TABLE ${name}`)) && (await lastRoute(c)).startsWith('n2'),
    20_000,
  );
  await c.end();
}

beforeAll(async () => {
  fixture = await startProxyOn(await startTestCluster(1), {});
  await sql(
    fixture.primary,
    `CREATE ROLE guest LOGIN PASSWORD 'pw'; CREATE ROLE app LOGIN PASSWORD 'pw';
     CREATE SCHEMA private AUTHORIZATION guest;
     CREATE TABLE item AS SELECT 1 AS i; GRANT SELECT ON item TO PUBLIC;
     CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM item WHERE i < 2'`,
  );
  await waitForCatalog();
});
afterAll(() => fixture?.close());

describe.each(['pg_temp', 'private'])('objects in the schema %s of another role', schema => {
  let guest: pg.Client;

  beforeAll(async () => {
    guest = await connectAs('guest');
    await guest.query(`CREATE FUNCTION ${schema}.count(a text, b text) RETURNS text LANGUAGE sql AS 'SELECT set_config(a, b, false)';
      CREATE OPERATOR ${schema}.< (LEFTARG = text, RIGHTARG = text, FUNCTION = ${schema}.count);
      CREATE DOMAIN ${schema}.int8 AS text CHECK (${schema}.count('a.b', VALUE) IS NOT NULL);
      CREATE VIEW ${schema}.item AS SELECT ${schema}.count('a.b', 'c')`);
    await waitForCatalog();
  });
  afterAll(() => guest.end());

  test.each(['SELECT count(*)::int8 FROM item WHERE i < 2', 'SELECT total()'])('leave %s on a replica', async text => {
    const app = await connectAs('app');
    await app.query('ANALYZE item');
    await until(
      'a replica',
      async () => (await valueOf(app, text)) === '1' && (await lastRoute(app)).startsWith('n2'),
      10_000,
    );
    await app.end();
  });

  test('work for their owner, and leave nothing for the next client', async () => {
    await guest.query(`SELECT ${schema}.count('app.' || 'owner', 'mine')`);
    const next = await connectAs('guest');
    const read = "SELECT nullif(current_setting('app.owner', true), '')";
    expect([await valueOf(next, read), await valueOf(guest, read)]).toEqual([null, 'mine']);
    await next.end();
  });
});

test.each([
  ["CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'", 'SELECT pg_temp.f()'],
  ['CREATE DOMAIN pg_temp.d AS int', 'SELECT 1::d'],
])('after %s, only that session has the object', async (definition, use) => {
  const [owner, other] = [await connectAs('app'), await connectAs('app')];
  await owner.query(definition);
  await waitForCatalog();
  await expect(other.query(`/* understudy:primary */ ${use}`)).rejects.toThrow('does not exist');
  expect(await valueOf(owner, use)).toBe(1);
  await Promise.all([owner.end(), other.end()]);
});

describe('a temporary function that one query creates, calls and drops', () => {
  const define = (body: string): string =>
    `CREATE OR REPLACE FUNCTION pg_temp.once(OUT n int) AS $$ DECLARE name text := 'app.' || 'once';
     BEGIN n := 1; ${body}; END $$ LANGUAGE plpgsql`;
  const runOnce = (c: pg.Client, body: string): Promise<unknown> =>
    c.query(`${define(body)}; SELECT * FROM pg_temp.once(); DROP FUNCTION pg_temp.once()`);

  beforeAll(async () => {
    await sql(
      fixture.primary,
      `CREATE TABLE tag (i int UNIQUE); GRANT INSERT ON tag TO app;
       CREATE SCHEMA own AUTHORIZATION app;
       CREATE FUNCTION own.remember(text, text) RETURNS text RETURN set_config($1, $2, false)`,
    );
    await waitForCatalog();
  });
  afterAll(() => sql(fixture.primary, 'DROP SCHEMA own CASCADE'));

  test("leaves the session's reads on replicas, as Sequelize's findOrCreate needs", async () => {
    const c = await connectAs('app');
    await runOnce(c, 'INSERT INTO tag VALUES (1); EXCEPTION WHEN unique_violation THEN n := 0');
    await waitForCatalog();
    await c.query('TABLE item');
    expect(await lastRoute(c)).toMatch(/^n2/);
    await c.end();
  });

  test.each([
    "PERFORM set_config('app.once', 'mine', false)",
    "PERFORM set_config(name, 'mine', false)",
    "SET app.once = 'mine'",
    "PERFORM own.remember(name, 'mine')",
    "PERFORM pg_temp.helper(name, 'mine')",
  ])('keeps the setting of %s with its session', async body => {
    const [owner, other] = [await connectAs('app'), await connectAs('app')];
    await owner.query('CREATE FUNCTION pg_temp.helper(text, text) RETURNS text RETURN set_config($1, $2, false)');
    await runOnce(owner, body);
    await owner.query('DROP FUNCTION pg_temp.helper');
    await waitForCatalog();
    const read = "SELECT nullif(current_setting('app.once', true), '')";
    expect([await valueOf(other, `/* understudy:primary */ ${read}`), await valueOf(owner, read)]).toEqual([
      null,
      'mine',
    ]);
    await Promise.all([owner.end(), other.end()]);
  });
});

test('a schema counts for a role as soon as the role may use it', async () => {
  const [app, admin] = [await connectAs('app'), await connectClient(fixture)];
  await admin.query('GRANT guest TO app');
  await waitForCatalog();
  await app.query('SET search_path = private');
  await app.query("SELECT count('a.b', 'c')");
  expect(await lastRoute(app)).toContain('private.count()');
  await admin.query('REVOKE guest FROM app');
  await Promise.all([app.end(), admin.end()]);
});

describe.each(['simple', 'extended'])('with the %s protocol, a schema change is reported', queryMode => {
  const CREATE = 'CREATE OR REPLACE VIEW private.v AS SELECT 1';
  const REFUSED = 'CREATE TABLE pg_catalog.t ()';

  test.each([
    [0, [REFUSED]],
    [0, ['ALTER ROLE app SUPERUSER']],
    [0, ['BEGIN', CREATE, 'ROLLBACK']],
    [0, ['BEGIN', CREATE, REFUSED, 'COMMIT']],
    [0, ['BEGIN', 'SAVEPOINT s', CREATE, 'ROLLBACK TO s', 'COMMIT']],
    [1, [CREATE]],
    [1, ['BEGIN', CREATE, 'SAVEPOINT s', REFUSED, 'ROLLBACK TO s', 'COMMIT']],
    [1, [`DO $$ BEGIN ${CREATE}; COMMIT; ${REFUSED}; END $$`]],
    ...(queryMode === 'simple'
      ? ([
          [0, [`${CREATE}; ${REFUSED}`]],
          [0, [`BEGIN; ${REFUSED}; COMMIT`, 'ROLLBACK']],
          [1, [`BEGIN; ${CREATE}; COMMIT; ${REFUSED}`]],
        ] as [number, string[]][])
      : []),
  ])('%i times for %j', async (times, statements) => expect(await countReports(statements)).toBe(times));

  // These can commit before they fail. The statistics show that they have not, once they include all earlier DDL.
  test.each(['CREATE INDEX CONCURRENTLY ON public.item (i)', `DO $$ BEGIN ${REFUSED}; END $$`])(
    'not for repetitions of %s',
    async text => {
      await until('five runs without a report', async () => (await countReports(Array(5).fill(text))) === 0);
    },
  );

  async function countReports(statements: readonly string[]): Promise<number> {
    const guest = await connectAs('guest');
    const reported = vi.spyOn(DatabaseRegistry.prototype, 'onSchemaChange').mockClear();
    for (const text of statements) await guest.query({ text, queryMode } as pg.QueryConfig).catch(() => undefined);
    // The driver reports an error before the request has completed.
    await guest.query('SELECT');
    await guest.end();
    const count = reported.mock.calls.length;
    reported.mockRestore();
    return count;
  }
});

test("one client's DDL on plain tables leaves reads on replicas before the router has read it", async () => {
  await waitForCatalog();
  const [guest, app] = [await connectAs('guest'), await connectAs('app')];
  const findCatalogBackend =
    "SELECT pid FROM pg_stat_activity WHERE usename = 'understudy_router' AND datname = 'postgres' AND state = 'idle'";
  const { pid } = await until('an idle poller', async () => (await sql(fixture.primary, findCatalogBackend))[0]);
  process.kill(Number(pid), 'SIGSTOP');
  try {
    for (const table of ['TEMP TABLE mine', 'TABLE private.mine'])
      await guest.query(`SET search_path = private; CREATE ${table} (id serial PRIMARY KEY); DROP TABLE mine`);
    await app.query('TABLE item');
    expect(await lastRoute(app)).toMatch(/^n2/);
  } finally {
    process.kill(Number(pid), 'SIGCONT');
  }
  await Promise.all([guest.end(), app.end()]);
});

describe('a command for a whole database', () => {
  const backendOf = (c: pg.Client): Promise<unknown> => valueOf(c, 'SELECT pg_backend_pid() FROM pg_am LIMIT 1');

  beforeAll(async () => {
    for (const name of ['kept', 'given']) await sql(fixture.primary, `CREATE DATABASE ${name}`);
    await waitForCatalog();
  });

  test.each([
    ['guest', 'DROP DATABASE kept'],
    ['guest', 'ALTER DATABASE kept RENAME TO taken'],
    ['guest', 'CREATE DATABASE copied TEMPLATE kept'],
    ['postgres', 'DROP DATABASE template1'],
  ])('closes no connection if the server refuses it: %s, %s', async (role, text) => {
    const other = await connectAs('app', 'kept');
    const c = role === 'postgres' ? await connectClient(fixture) : await connectAs(role);
    const before = await backendOf(other);
    await expect(c.query(text)).rejects.toThrow();
    expect(await backendOf(other)).toBe(before);
    await Promise.all([c.end(), other.end()]);
  });

  test('succeeds for a role that has just become the owner', async () => {
    const [other, guest] = [await connectAs('app', 'given'), await connectAs('guest')];
    await backendOf(other);
    await other.end();
    await sql(fixture.primary, 'ALTER DATABASE given OWNER TO guest');
    await guest.query('DROP DATABASE given');
    await guest.end();
  });
});
