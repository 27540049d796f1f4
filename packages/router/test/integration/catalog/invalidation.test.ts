import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { CatalogIndex, PREPARE_CATALOG_POLLS_SQL, readCatalogChanges } from '@understudy/sql';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { buildTenantSql } from '../../../../../test/support/large-catalog.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { PREFER_INDEXES_SQL, PREFER_SCANS_SQL } from '../../../../sql/src/catalog/queries.ts';
import { CatalogPoller } from '../../../src/catalog/catalog-poller.ts';
import { buildResultTypeSql } from '../../../src/catalog/result-type-check.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyOn(await startTestCluster(1, { max_prepared_transactions: '2' }), {});
  await sql(
    fixture.primary,
    `CREATE ROLE migrator SUPERUSER LOGIN PASSWORD 'secret'; CREATE SCHEMA other; CREATE TYPE mood AS ENUM ('good');
     CREATE FUNCTION one() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
     CREATE FUNCTION two() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
     CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2 * $1';
     CREATE DOMAIN positive AS int CHECK (twice(VALUE) > 0);
     CREATE TABLE t (i int PRIMARY KEY, j int); CREATE TRIGGER fired BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION one();
     CREATE TABLE parted (i int) PARTITION BY LIST (i); CREATE TABLE part (i int);
     CREATE TYPE label AS ENUM ('x'); CREATE TABLE words AS SELECT 'old' AS word;
     CREATE FUNCTION word(numeric) RETURNS text STABLE LANGUAGE sql AS $$ SELECT 'old' $$;
     CREATE VIEW v AS SELECT 1 AS i; CREATE TABLE loose (i int)`,
  );
});

afterAll(() => fixture?.close());

/** Brings the index up to date, and returns what was read. */
async function refresh(index: CatalogIndex, client: pg.Client) {
  const types = { getTypeParser: () => (value: string) => value } as never;
  const reader = readCatalogChanges(index);
  let step = reader.next();
  while (!step.done) {
    const results = [await client.query({ text: step.value, rowMode: 'array', types })].flat();
    step = reader.next(results.at(-1)?.rows[0]?.[0] ?? null);
  }
  if (step.value !== null) index.apply(step.value);
  return step.value;
}

/** Returns everything that an index says about objects, in a form that does not depend on the order of loading. */
function listContents(index: CatalogIndex): readonly string[] {
  const { relations, functions, types, castTypes, operators, access, builtinCallers, foreignTables } = index;
  const objects = [relations, functions, types, castTypes, operators].flatMap(table => [...table.values()]);
  const sources = [...objects.flatMap(({ id }) => [id, `w${id.slice(1)}`]), ...index.globalEdgeSources];
  return [
    ...objects.map(object => `${access.getSchemaName(object.schema)} ${JSON.stringify(object)}`),
    ...sources.flatMap(id => index.getDependencies(id).map(to => `${id} uses ${to}`)),
    ...[...builtinCallers].flatMap(([name, ids]) => [...ids].map(id => `${id} calls ${name}`)),
    ...foreignTables,
    `rules: ${[...index.rewrittenWrites]}`,
  ].sort();
}

describe('reading the changes to the catalog', () => {
  const index = new CatalogIndex();
  let direct: pg.Client;

  beforeAll(async () => {
    direct = await connectDirectly(fixture);
    // Put the objects that the changes create into another range of OIDs than the objects that they refer to.
    await direct.query('SELECT count(lo_unlink(lo_create(0))) FROM generate_series(1, 1100)');
    await direct.query(PREPARE_CATALOG_POLLS_SQL);
    await refresh(index, direct);
  });

  test.each([
    'CREATE OR REPLACE TRIGGER fired BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION two()',
    'ALTER TABLE parted ATTACH PARTITION part FOR VALUES IN (1)',
    'ALTER TABLE t ALTER j TYPE positive',
    'ALTER TABLE t ADD k positive',
    'ALTER TABLE t ADD CHECK (random() < 2)',
    'CREATE INDEX ON t (twice(i))',
    'ALTER VIEW v RENAME TO w',
    'ALTER VIEW w SET SCHEMA other',
    'ALTER TABLE loose SET UNLOGGED',
    'ALTER DOMAIN positive RENAME TO above_zero',
    'CREATE SEQUENCE other.t',
    "ALTER TYPE mood RENAME VALUE 'good' TO 'fine'",
    'ALTER SCHEMA other RENAME TO another; ALTER SCHEMA another RENAME TO other',
    'CREATE POLICY p ON loose USING (twice(i) > 0)',
    "ALTER POLICY p ON loose USING (current_setting('a.b') = '')",
    'DROP POLICY p ON loose',
    'ALTER TABLE t ALTER j SET DEFAULT twice(1)',
    'ALTER TABLE t ALTER j DROP DEFAULT',
    'ALTER DOMAIN above_zero ADD CHECK (pg_try_advisory_lock(1))',
    'CREATE TABLE child (i int REFERENCES t ON DELETE CASCADE)',
    'DROP TABLE child',
    'CREATE RULE r AS ON DELETE TO loose DO ALSO DELETE FROM part',
    'DROP RULE r ON loose',
    'ALTER EXTENSION plpgsql ADD FUNCTION twice',
    'ALTER EXTENSION plpgsql DROP FUNCTION twice',
    'CREATE OPERATOR @@@ (RIGHTARG = int, FUNCTION = twice)',
    'CREATE CAST (mood AS label) WITH INOUT',
    'ALTER TYPE mood RENAME TO temper',
    'ALTER FUNCTION twice SECURITY DEFINER',
    'DROP INDEX t_twice_idx',
    'CREATE VIEW oddly_named AS SELECT random() AS ":funcid"',
    'ALTER TABLE parted DETACH PARTITION part',
  ])('detects %s, with the same result as a full load', async change => {
    await direct.query(change);
    expect(await refresh(index, direct)).not.toBeNull();
    const fresh = new CatalogIndex();
    await refresh(fresh, direct);
    expect(listContents(index)).toEqual(listContents(fresh));
  });

  test('finds no change after routine application work', async () => {
    const c = await connectDirectly(fixture);
    for (const statement of [
      'INSERT INTO t VALUES (1)',
      'VACUUM ANALYZE t',
      'TRUNCATE t',
      'REINDEX TABLE t',
      'GRANT SELECT ON t TO PUBLIC',
    ])
      await c.query(statement);
    await c.query('CREATE TEMP TABLE scratch (i int PRIMARY KEY CHECK (i > 0), j above_zero)');
    expect(await refresh(index, direct)).toBeNull();
  });

  /** Creates a name in two schemas, and makes the objects differ in each way that a RowDescription does not show. */
  async function expectAmbiguitiesAreFound(): Promise<void> {
    for (const [change, isAmbiguous] of [
      ['CREATE SCHEMA a CREATE TABLE twin (c text); CREATE SCHEMA b CREATE TABLE twin (c text)', false],
      ['ALTER TABLE a.twin ALTER c TYPE text COLLATE "C"', true],
      ['CREATE TABLE twin ()', true],
      ['DROP TABLE twin', true],
      ['ALTER TABLE a.twin RENAME TO single', false],
      ['CREATE DOMAIN a.d AS text; CREATE TABLE a.twin (c a.d)', true],
      ['ALTER TABLE b.twin ALTER c TYPE a.d', false],
      ['DROP TABLE a.twin; CREATE DOMAIN b.d AS text', true],
      ['DROP DOMAIN b.d; CREATE COLLATION a.c FROM "C"', false],
      ['CREATE COLLATION b.c FROM "C"', true],
      ['DROP SCHEMA a, b CASCADE', false],
    ] as const) {
      await direct.query(change);
      await refresh(index, direct);
      const results = [await direct.query(buildResultTypeSql(index))].flat();
      expect([change, results.some(({ rows }) => rows.length > 0)]).toEqual([change, isAmbiguous]);
    }
  }

  test('finds result types that depend on the search path', expectAmbiguitiesAreFound);

  test('reads an unchanged table only for the fingerprint, and only once', async () => {
    const tableCount = 300;
    /** Runs the statements twice, and returns the rows of these catalogs that they read once the caches are warm. */
    const countRowsRead = async (catalogs: string, statements: string): Promise<number> => {
      const count = `SELECT sum(pg_stat_get_xact_tuples_returned(id)) FROM unnest('{${catalogs}}'::regclass[]) catalog,
        unnest(ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = catalog) || catalog::oid) id`;
      const results = [await direct.query(`${statements}; RESET ALL; ${count};`.repeat(2))].flat();
      const [before, after] = results.flatMap(({ rows }) => rows[0]?.sum ?? []);
      return after - before;
    };
    const measure = async (): Promise<readonly [fingerprint: number, rest: number]> => {
      await direct.query('VACUUM ANALYZE pg_class, pg_attribute, pg_type, pg_depend');
      await refresh(index, direct);
      const rest = `${buildResultTypeSql(index)}; ${PREFER_INDEXES_SQL}; EXECUTE catalog_objects (16384, 17407)`;
      return [
        await countRowsRead('pg_class', `${PREFER_SCANS_SQL}; EXECUTE catalog_fingerprint`),
        await countRowsRead('pg_class,pg_attribute,pg_type,pg_depend,pg_proc', rest),
      ];
    };
    const [, restBefore] = await measure();
    await direct.query(Array.from({ length: tableCount }, (_, i) => `CREATE TABLE unchanged_${i} (i int)`).join(';'));
    const [fingerprint, rest] = await measure();
    // The planner may choose a scan that includes the built-in relations.
    const { rowCount } = await direct.query('SELECT FROM pg_class');
    expect(fingerprint).toBeGreaterThanOrEqual(tableCount);
    expect(fingerprint).toBeLessThan(rowCount! + tableCount / 2);
    expect(rest - restBefore).toBeLessThan(tableCount / 2);
    expect(rest).toBeLessThan(1_000);
  });

  test('reads only the neighbors of a new table', async () => {
    for (let tenant = 0; tenant < 8; tenant++) await direct.query(buildTenantSql(tenant));
    const countRelations = async (): Promise<number | undefined> =>
      (await refresh(index, direct))?.objects.flatMap(({ relations }) => relations).length;
    expect(await countRelations()).toBeGreaterThanOrEqual(800);
    await direct.query('CREATE TABLE one_more ()');
    expect(await countRelations()).toBeLessThan(350);
    expect([index.relations.named('one_more').length, index.relations.named('ledger_0').length]).toEqual([1, 8]);
  });

  test('finds result types that depend on the search path among many shared names', expectAmbiguitiesAreFound);
});

test.each([
  [
    'an enum label that is redefined',
    "SELECT 'x'::label::text",
    "ALTER TYPE label RENAME VALUE 'x' TO 'old'; ALTER TYPE label ADD VALUE 'x'",
    'x',
  ],
  ['a table that shadows another', 'SELECT word FROM words', "CREATE TABLE other.words AS SELECT 'new' AS word", 'new'],
  [
    'a better overload',
    'SELECT word(1)',
    "CREATE FUNCTION word(int) RETURNS text STABLE LANGUAGE sql AS $$ SELECT 'new' $$",
    'new',
  ],
])('a frequently prepared query is parsed again after %s', async (_, text, change, expected) => {
  const config = { options: '-c search_path=other,public' };
  // A different role uses a different pool.
  const [c, migrator] = [
    await connectClient(fixture, config),
    await connectClient(fixture, { ...config, user: 'migrator', password: 'secret' }),
  ];
  const runQuery = async (): Promise<unknown> => {
    const query = { text: `/* understudy:primary */ ${text}`, rowMode: 'array' as const, name: randomUUID() };
    return (await c.query(query)).rows[0]?.[0];
  };
  // The router shares no prepared statements while its catalog is stale.
  const waitForCatalog = (): Promise<unknown> =>
    until(
      'the catalog snapshot is loaded',
      async () => (await migrator.query(text)) && (await lastRoute(migrator)).startsWith('n2'),
    );
  await waitForCatalog();
  for (let i = 0; i < 4; i++) await runQuery();
  await migrator.query(change);
  await waitForCatalog();
  expect([await runQuery(), await runQuery(), await runQuery()]).toEqual([expected, expected, expected]);
});

test('G11: during a run of table migrations, only a statement that waits for the catalog causes a poll', async () => {
  const spy = vi.spyOn(CatalogPoller.prototype, 'keepPolling');
  await (await connectClient(fixture)).query('TABLE words');
  const poller = spy.mock.contexts.at(-1) as CatalogPoller;
  spy.mockRestore();
  await until('the catalog is loaded', () => !poller.isStale);
  poller.recordMinorChange('plain-tables');
  for (const names of [[], ['just_created']]) poller.recordUse(names);
  expect(poller.hasPostponedPoll).toBe(true);
  const loading = poller.waitForLoad(60_000);
  expect(poller.hasPostponedPoll).toBe(false);
  await loading;
  expect(poller.areKnownMissing(['just_created'])).toBe(true);
});

test('a view that replaces a table without the router seeing it is classified by what it does', async () => {
  await sql(
    fixture.primary,
    'CREATE TABLE numbers AS SELECT 1::bigint AS n; CREATE SEQUENCE s; CREATE VIEW drawn AS SELECT last_value AS n FROM s',
  );
  const c = await connectClient(fixture);
  const read = async (): Promise<string> =>
    `${(await c.query('SELECT n FROM numbers')).rows[0].n} from ${await lastRoute(c)}`;
  await until('a replica answers', async () => (await read()).startsWith('1 from n2'));
  // A replica sees a sequence 32 values ahead of the primary.
  await sql(
    fixture.primary,
    "SELECT nextval('s'), nextval('s'); ALTER TABLE numbers RENAME TO old; ALTER VIEW drawn RENAME TO numbers",
  );
  await until('the primary answers', async () => (await read()).startsWith('2 from n1'));
});

test('a frequently prepared query is parsed again after a configuration reload changes the time zone', async () => {
  await sql(fixture.primary, 'CREATE TABLE events (at timestamptz, i int)');
  const c = await connectClient(fixture);
  const text = "INSERT INTO events VALUES ('2020-01-01', $1) RETURNING at::time = '00:00' AS local";
  const isLocal = async (): Promise<boolean> =>
    (await c.query({ name: randomUUID(), text, values: [1] })).rows[0].local;
  // The router shares no prepared statements while its catalog is stale.
  await until(
    'the catalog snapshot is loaded',
    async () => (await c.query('TABLE events')) && (await lastRoute(c)).startsWith('n2'),
  );
  for (let i = 0; i < 4; i++) await isLocal();
  await sql(fixture.primary, "ALTER SYSTEM SET timezone = 'Asia/Kathmandu'");
  await sql(fixture.primary, 'SELECT pg_reload_conf()');
  const offset = async (): Promise<unknown> =>
    (await c.query("INSERT INTO events VALUES (now()) RETURNING to_char(at, 'OF') AS o")).rows[0].o;
  await until('the server has reloaded its configuration', async () => (await offset()) === '+05:45');
  await until(
    'the constant is read in the new zone',
    async () => (await isLocal()) && (await isLocal()) && (await isLocal()),
  );
});

test('a catalog that has changed but cannot be read is treated as stale', { tags: 'slow' }, async () => {
  await sql(fixture.primary, "CREATE FUNCTION memory() RETURNS text LANGUAGE sql AS $$ SELECT 'none' $$");
  const c = await connectClient(fixture);
  const isServedBy = async (id: string): Promise<boolean> =>
    (await c.query('SELECT memory()')) && (await lastRoute(c)).startsWith(id);
  await until('a replica answers', () => isServedBy('n2'));
  // The fingerprint query does not read this table, but loading the catalog does.
  await sql(
    fixture.primary,
    "REVOKE SELECT ON pg_language FROM PUBLIC; CREATE OR REPLACE FUNCTION memory() RETURNS text LANGUAGE sql AS $$ SELECT set_config('work_mem', '7MB', false) $$",
  );
  try {
    await until('the primary answers', () => isServedBy('n1'));
    expect((await c.query("SELECT current_setting('work_mem') AS set, txid_current()")).rows).toMatchObject([
      { set: '7MB' },
    ]);
    await until('the proxy reports the catalog', async () => fixture.proxy.stats().unreadableCatalogs === 1);
    // The router cannot know the name of this setting, and must still keep it from the next client.
    await sql(
      fixture.primary,
      "CREATE FUNCTION unseen() RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.unseen', 'mine', false) $$",
    );
    await c.query('SELECT unseen()');
    const next = await connectClient(fixture);
    expect((await next.query("SELECT current_setting('app.unseen', true) AS seen")).rows[0].seen).not.toBe('mine');
  } finally {
    await sql(fixture.primary, 'GRANT SELECT ON pg_language TO PUBLIC');
  }
  await until(
    'the catalog snapshot is loaded',
    async () => (await c.query('TABLE words')) && (await lastRoute(c)).startsWith('n2'),
  );
  expect(fixture.proxy.stats().unreadableCatalogs).toBeUndefined();
});

test('a schema change that another session commits with COMMIT PREPARED takes effect immediately', async () => {
  await sql(fixture.primary, "CREATE FUNCTION phased() RETURNS text LANGUAGE sql AS $$ SELECT 'none' $$");
  const [c, preparer, committer] = [
    await connectClient(fixture),
    await connectClient(fixture),
    await connectClient(fixture),
  ];
  await preparer.query(`BEGIN; CREATE OR REPLACE FUNCTION phased() RETURNS text LANGUAGE sql AS $$ SELECT set_config('work_mem', '7MB', false) $$;
    PREPARE TRANSACTION 'defines'`);
  await preparer.query("BEGIN; PREPARE TRANSACTION 'other'");
  await preparer.query("COMMIT PREPARED 'other'");
  await until(
    'a replica answers',
    async () => (await c.query('SELECT phased()')) && (await lastRoute(c)).startsWith('n2'),
  );
  await committer.query("COMMIT PREPARED 'defines'");
  await c.query('SELECT phased()');
  expect((await c.query("SELECT current_setting('work_mem') AS set, txid_current()")).rows).toMatchObject([
    { set: '7MB' },
  ]);
});

describe('a run of DDL', () => {
  const connect = async (): Promise<pg.Client> => {
    const c = await connectClient(fixture, { database: 'migrated' });
    await until('the catalog', async () => (await c.query('SELECT 1')) && (await lastRoute(c)).startsWith('n2'));
    return c;
  };

  beforeAll(async () => {
    await sql(fixture.primary, 'CREATE DATABASE migrated');
    await sql(fixture.primary, "ALTER DATABASE migrated SET log_statement = 'all'");
    await (await connect()).query(`CREATE TABLE filled AS SELECT 1 AS i;
      CREATE FUNCTION stateful() RETURNS text LANGUAGE sql AS $$ SELECT set_config('work_mem', '7MB', false) $$`);
  });

  test('causes no audit and few other statements on the primary, also under an advisory lock', async () => {
    const c = await connect();
    await c.query('SELECT pg_advisory_lock(1)');
    const statements = Array.from({ length: 30 }, (_, i) => [
      `CREATE TYPE e${i} AS ENUM ('a')`,
      `CREATE TABLE t${i} (id serial, parent int, e e${i} DEFAULT 'a')`,
      `ALTER TABLE t${i} OWNER TO migrator`,
      `CREATE FUNCTION f${i}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := abs(NEW.id); RETURN NEW; END'`,
      `CREATE TRIGGER f BEFORE INSERT ON t${i} FOR EACH ROW EXECUTE FUNCTION f${i}()`,
      'BEGIN',
      `CREATE UNIQUE INDEX ON t${i} (id)`,
      `ALTER TABLE t${i} ADD FOREIGN KEY (parent) REFERENCES t${i} (id)`,
      'COMMIT',
      `CREATE VIEW v${i} AS TABLE t${i}`,
    ]).flat();
    for (const statement of statements) await c.query(statement);
    const log = readFileSync(fixture.primary.spec.paths.logFile, 'utf8').split('CREATE TYPE e0')[1]!;
    expect(log.match(/pg_lock_status\(/g)).toBeNull();
    // Each COMMIT needs the transaction's ID, and the regular polls continue.
    expect(log.match(/@migrated LOG: +(statement|execute)/g)?.length).toBeLessThan(1.5 * statements.length);
    await c.query('TABLE v29');
    expect(await lastRoute(c)).toMatch(/^n2/);
  });

  test.each([
    ['a known function', 'ALTER TABLE filled ADD a text DEFAULT stateful()'],
    [
      'a new function',
      "CREATE FUNCTION wrapper() RETURNS text LANGUAGE sql AS 'SELECT stateful()'",
      'ALTER TABLE filled ADD b text DEFAULT wrapper()',
    ],
    ['a new domain', "CREATE DOMAIN d AS int CHECK (stateful() > '')", 'ALTER TABLE filled ADD c d DEFAULT 1'],
    [
      'a constraint',
      "ALTER TABLE filled ADD CONSTRAINT k CHECK (stateful() > '') NOT VALID",
      'ALTER TABLE filled VALIDATE CONSTRAINT k',
    ],
  ])('keeps a setting that it changes through %s in its session', async (name, ...statements) => {
    const [c, other] = [await connect(), await connect()];
    for (const statement of [`CREATE SEQUENCE "${name}"`, ...statements]) await c.query(statement);
    const show = "SELECT current_setting('work_mem') AS value, txid_current()";
    expect((await other.query(show)).rows[0].value).not.toBe('7MB');
    expect((await c.query(show)).rows[0].value).toBe('7MB');
  });

  test.each([
    ['SET search_path = pg_temp', 'CREATE TABLE mine ()'],
    ['BEGIN', 'SET LOCAL search_path = pg_temp', 'CREATE TABLE mine ()', 'COMMIT'],
  ])('keeps a table that the search path makes temporary in its session: %s', async (...statements) => {
    const [c, other] = [await connect(), await connect()];
    for (const statement of statements) await c.query(statement);
    await expect(other.query('DROP TABLE mine')).rejects.toThrow('does not exist');
    await c.query('DROP TABLE mine');
  });
});
