import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;
let lastId = 0;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(
    fixture.primary,
    `CREATE TABLE one AS SELECT 1 AS i; CREATE ROLE member; CREATE ROLE visitor; GRANT SELECT ON one TO PUBLIC;
     CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; END $$;
     ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC`,
  );
});
afterAll(() => fixture?.close());
afterEach(async () => {
  await Promise.all(fixture.clients.splice(0).map(client => client.end()));
  await Promise.all(fixture.extraProxies.splice(0).map(proxy => proxy.stop()));
});

const select = async (client: pg.Client, expression: string): Promise<unknown> =>
  (await client.query(`SELECT ${expression} AS v FROM one`)).rows[0].v;

const SET = "set_config('app.tenant§', 'acme', false)";
const define = (body: string, traits = 'RETURNS int'): string =>
  `CREATE OR REPLACE FUNCTION f§() ${traits} LANGUAGE plpgsql AS $$ BEGIN ${body}; RETURN NULL; END $$`;
const STABLE = 'RETURNS int STABLE';
const TRIGGER = 'CREATE TRIGGER g AFTER INSERT ON t§ FOR EACH ROW EXECUTE FUNCTION f§()';
const INSERT = 'INSERT INTO t§ (i) VALUES (1)';

/** `§` makes names unique. `before` and `migration` run directly, and `t§` is a table with one row. */
interface Case {
  readonly before?: string;
  readonly migration: string;
  readonly statement?: string;
  /** True in a session that has the state. */
  readonly hasState?: string;
  readonly options?: string;
}

const changeFunction = (body: string, traits?: string): Case => ({
  before: define('NULL', traits),
  migration: define(body, traits),
});

const CASES: Readonly<Record<string, Case>> = {
  'a function sets a tenant': changeFunction(`PERFORM ${SET}`),
  'a function on a lane sets a tenant': changeFunction(`PERFORM ${SET}`, STABLE),
  'a function sets the role': { ...changeFunction('SET ROLE member'), hasState: "current_user = 'member'" },
  'a function in a transaction sets a tenant': {
    ...changeFunction(`PERFORM ${SET}`),
    statement: 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY | SELECT f§() | COMMIT',
  },
  'a function makes a temporary table': {
    ...changeFunction('CREATE TEMP TABLE mine ()'),
    hasState: "to_regclass('mine') IS NOT NULL",
  },
  'a function on a lane takes a session lock': {
    ...changeFunction('PERFORM pg_advisory_lock(§)', STABLE),
    hasState: 'pg_advisory_unlock(§)',
  },
  'a function is dropped and created again': {
    before: define('NULL'),
    migration: `DROP FUNCTION f§; ${define(`PERFORM ${SET}`)}`,
  },
  'a function is changed by another': {
    before: define('NULL'),
    migration: `SELECT run($run$ ${define(`PERFORM ${SET}`)} $run$)`,
  },
  'a view sets a tenant': {
    before: "CREATE VIEW v§ AS SELECT ''::text AS v; CREATE VIEW outer§ AS TABLE v§",
    migration: `CREATE OR REPLACE VIEW v§ AS SELECT ${SET} AS v`,
    statement: 'SELECT * FROM outer§',
  },
  'a view takes the place of a table': {
    migration: `ALTER TABLE t§ RENAME TO old§; CREATE VIEW t§ AS SELECT * FROM old§ WHERE ${SET} <> ''`,
    statement: 'SELECT i FROM t§',
  },
  'a first policy sets a tenant': {
    migration: `ALTER TABLE t§ ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t§ USING (${SET} <> '')`,
    statement: 'SELECT i FROM t§',
    options: '-c role=visitor',
  },
  'a default sets a tenant': { migration: `ALTER TABLE t§ ALTER v SET DEFAULT ${SET}`, statement: INSERT },
  'a first trigger sets a tenant': {
    migration: `${define(`PERFORM ${SET}`, 'RETURNS trigger')}; ${TRIGGER}`,
    statement: `BEGIN | ${INSERT} | COMMIT`,
  },
  'a trigger takes a session lock': {
    before: `${define('NULL', 'RETURNS trigger')}; ${TRIGGER}`,
    migration: define('PERFORM pg_advisory_lock(§)', 'RETURNS trigger'),
    statement: INSERT,
    hasState: 'pg_advisory_unlock(§)',
  },
  'a function in a DO block sets a tenant': {
    ...changeFunction(`PERFORM ${SET}`),
    statement: 'DO $$ BEGIN PERFORM f§(); END $$',
  },
  'a function whose name is computed sets a tenant': {
    before: `${define('NULL')}; CREATE FUNCTION call§(id int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT f' || id || '()'; END $$`,
    migration: define(`PERFORM ${SET}`),
    statement: 'SELECT call§(§)',
  },
  'a table whose name is computed gets a default': {
    before: `CREATE FUNCTION call§(id int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'INSERT INTO t' || id || ' (i) VALUES (1)'; END $$`,
    migration: `ALTER TABLE t§ ALTER v SET DEFAULT ${SET}`,
    statement: 'SELECT call§(§)',
  },
  "a domain's function sets a tenant": {
    before: `${define('NULL')}; CREATE DOMAIN d§ AS int CHECK (f§() IS NULL); ALTER TABLE t§ ALTER i TYPE d§`,
    migration: define(`PERFORM ${SET}`),
    statement: INSERT,
  },
  'a new partition sets a tenant': {
    before: `CREATE TABLE p§ (i int) PARTITION BY LIST (i); CREATE TABLE first§ PARTITION OF p§ DEFAULT`,
    migration: `DROP TABLE first§; CREATE TABLE second§ PARTITION OF p§ (CHECK (${SET} <> '')) DEFAULT`,
    statement: 'INSERT INTO p§ VALUES (1)',
  },
  'an older table with a default takes the name': {
    before: `CREATE TABLE next§ (i int, v text DEFAULT ${SET})`,
    migration: 'ALTER TABLE t§ RENAME TO old§; ALTER TABLE next§ RENAME TO t§',
    statement: INSERT,
  },
  'an older schema takes the name': {
    before: `CREATE SCHEMA api§; CREATE FUNCTION api§.g() RETURNS text RETURN '';
      CREATE SCHEMA next§; CREATE FUNCTION next§.g() RETURNS text RETURN ${SET}`,
    migration: 'ALTER SCHEMA api§ RENAME TO old§; ALTER SCHEMA next§ RENAME TO api§',
    statement: 'SELECT api§.g()',
  },
  'an operator gets an older function': {
    before: `CREATE TYPE e§ AS ENUM ('a'); ALTER TABLE t§ ADD e e§ DEFAULT 'a';
      CREATE FUNCTION same§(e§, e§) RETURNS bool RETURN ${SET} <> ''`,
    migration: 'CREATE OPERATOR = (LEFTARG = e§, RIGHTARG = e§, FUNCTION = same§)',
    statement: 'SELECT e = e FROM t§',
  },
  'a view hides a table': {
    before: 'CREATE SCHEMA s§',
    migration: `CREATE VIEW s§.t§ AS SELECT * FROM public.t§ WHERE ${SET} <> ''`,
    statement: 'SELECT i FROM t§',
    options: '-c search_path=s§,public',
  },
  'a table with many namesakes gets a default': {
    before: Array.from({ length: 20 }, (_, i) => `CREATE SCHEMA s§_${i} CREATE TABLE t§ (i int)`).join(';'),
    migration: `ALTER TABLE t§ ALTER v SET DEFAULT ${SET}`,
    statement: INSERT,
  },
};

/**
 * Runs the case's statement right after its migration, while no router can read the catalog. Returns whether another
 * client has the state then, and whether the statement's client has it afterwards.
 */
async function migrate(each: Case, connect: (options: string) => Promise<pg.Client>): Promise<readonly unknown[]> {
  const id = String(++lastId);
  const name = (text: string): string => text.replaceAll('§', id);
  const hasState = name(each.hasState ?? "current_setting('app.tenant§', true) IS NOT DISTINCT FROM 'acme'");
  await sql(fixture.primary, name(`CREATE TABLE t§ AS SELECT 1 AS i, ''::text AS v; ${each.before ?? ''}`));
  const [own, other] = [await connect(name(each.options ?? '')), await connect(name(each.options ?? ''))];
  const run = async (): Promise<void> => {
    for (const text of name(each.statement ?? 'SELECT f§()').split('|')) await own.query(text);
  };
  for (let i = 0; i < 10; i++) await run();
  const locker = await connectDirectly(fixture);
  await locker.query('BEGIN; LOCK pg_enum');
  await sql(fixture.primary, name(each.migration));
  await run();
  const ofOther = await select(other, hasState).finally(() => locker.end());
  return [ofOther, await select(own, hasState)];
}

describe('G16: state that a direct migration makes a statement leave stays with its client', () => {
  test.each(Object.entries(CASES))('%s, on one server', async (_, each) => {
    const connect = async (options: string): Promise<pg.Client> => {
      const client = await connectDirectly(fixture);
      if (options !== '') await client.query(options.replace('-c', 'SET'));
      return client;
    };
    expect(await migrate(each, connect)).toEqual([false, true]);
  });

  describe.each(['auto', 'primary'])('with the route %s', route => {
    test.each(Object.entries(CASES))('%s', async (_, each) => {
      const proxy = await startExtraProxy(fixture, { freshWaitMs: 100 });
      const connect = async (options: string): Promise<pg.Client> => {
        const client = await connectClient(proxy, { options });
        await until('the catalog', async () => (await select(client, 'pg_is_in_recovery()')) === true);
        await client.query(`SET understudy.route = '${route}'`);
        return client;
      };
      expect(await migrate(each, connect)).toEqual([false, true]);
    });
  });
});

test.each(['auto', 'primary'])('a read on a lane that now writes does so once, with the route %s', async route => {
  const name = (text: string): string => text.replaceAll('§', `_${route}`);
  await sql(fixture.primary, name(`CREATE TABLE t§ (i int); ${define('NULL', STABLE)}`));
  const client = await connectClient(fixture);
  await until('the catalog', async () => (await select(client, name('f§() IS NULL AND pg_is_in_recovery()'))) === true);
  await client.query(`SET understudy.route = '${route}'`);
  for (let i = 0; i < 10; i++) await select(client, name('f§()'));
  await sql(fixture.primary, name(define(INSERT)));
  await select(client, name('f§()'));
  expect((await client.query(name('TABLE t§'))).rowCount).toBe(1);
});

test('a lane on the primary does not show its clients that it is read-only', async () => {
  const topology = fixture.topology.current();
  fixture.topology.set({ ...topology, replicas: [] });
  onTestFinished(() => fixture.topology.set(topology));
  const client = await connectClient(fixture);
  const { laneReads } = fixture.proxy.stats();
  await until('reads have used a lane', async () => {
    expect(await select(client, "current_setting('default_transaction_read_only')")).toBe('off');
    await select(client, 'i');
    return fixture.proxy.stats().laneReads > laneReads + 20;
  });
});

test.each([
  ['takes a session lock', 'PERFORM pg_advisory_lock(§)', 'SELECT f§()', 'pg_advisory_unlock(§)'],
  [
    'sets a tenant after a savepoint',
    `PERFORM ${SET}`,
    'BEGIN | SAVEPOINT s | SELECT f§() | COMMIT',
    "current_setting('app.tenant§', true) = 'acme'",
  ],
])('a client whose read on a replica now %s keeps that, or gets 40001', async (_, body, statement, hasState) => {
  const id = String(++lastId);
  const name = (text: string): string => text.replaceAll('§', id);
  await sql(fixture.primary, name(define('NULL')));
  const client = await connectClient(fixture);
  const lost = new Promise(resolve => client.on('error', error => resolve((error as pg.DatabaseError).code)));
  await until('the catalog', async () => (await select(client, name('f§() IS NULL AND pg_is_in_recovery()'))) === true);
  await sql(fixture.primary, name(define(body)));
  const run = async (): Promise<unknown> => {
    for (const text of name(statement).split('|')) await client.query(text);
    return select(client, name(hasState));
  };
  expect([true, '40001']).toContain(await run().catch(error => error.code ?? lost));
});

test('a client keeps its state if the primary is slow to answer the check', async () => {
  const name = (text: string): string => text.replaceAll('§', '_slow');
  await sql(fixture.primary, name(`CREATE TABLE t§ (i int); ${define('NULL')}`));
  const client = await connectClient(fixture);
  await until('the catalog', () =>
    select(client, name('f§() IS NULL AND NOT EXISTS (TABLE t§) AND pg_is_in_recovery()')),
  );
  await client.query('INSERT INTO one SELECT 1 WHERE false');
  const locker = await connectDirectly(fixture);
  await locker.query('BEGIN; LOCK pg_enum');
  await sql(fixture.primary, name(define(`PERFORM ${SET}`)));
  await locker.query('LOCK pg_depend');
  const write = client.query(name('INSERT INTO t§ SELECT f§()'));
  const waits = "SELECT FROM pg_locks WHERE relation = 2608 AND waitstart < clock_timestamp() - interval '1.5 s'";
  await until(
    'the check has waited beyond its limit on a replica',
    async () => (await locker.query(waits)).rowCount === 1,
  );
  await locker.end();
  await write;
  expect(await select(client, name("current_setting('app.tenant§', true)"))).toBe('acme');
});

test('a backend that has no room for another sentinel still notices a change', async () => {
  const tables = Array.from({ length: 201 }, (_, i) => `many_${i}`);
  await sql(fixture.primary, tables.map(table => `CREATE TABLE ${table} (v text)`).join(';'));
  const proxy = await startExtraProxy(fixture, { poolSize: 1 });
  const [own, other] = [await connectClient(proxy), await connectClient(proxy)];
  await until('the catalog', () => select(own, 'NOT EXISTS (TABLE many_200) AND pg_is_in_recovery()'));
  for (const table of tables) await own.query(`INSERT INTO ${table} DEFAULT VALUES`);
  const locker = await connectDirectly(fixture);
  await locker.query('BEGIN; LOCK pg_enum');
  await sql(fixture.primary, `ALTER TABLE many_200 ALTER v SET DEFAULT ${SET.replace('§', '')}`);
  await own.query('INSERT INTO many_200 DEFAULT VALUES').finally(() => locker.end());
  const tenant = "nullif(current_setting('app.tenant', true), '')";
  expect([await select(other, tenant), await select(own, tenant)]).toEqual([null, 'acme']);
});

test('each client that has joined a shared read gets the setting that a migration makes it leave', async () => {
  const name = (text: string): string => text.replaceAll('§', '_shared');
  await sql(fixture.primary, name(define('NULL', STABLE)));
  const proxy = await startExtraProxy(fixture, {});
  const clients = await Promise.all(Array.from({ length: 8 }, () => connectClient(proxy)));
  const selectAll = (text: string) => Promise.all(clients.map(client => select(client, name(text))));
  const read = '(f§(), (SELECT count(*) FROM generate_series(1, 200000)))';
  await until('a read is shared', async () => (await selectAll(read)) && proxy.proxy.stats().sharedReads);
  await sql(fixture.primary, name(define(`PERFORM ${SET}`, STABLE)));
  await selectAll(read);
  expect(await selectAll("current_setting('app.tenant§', true)")).toEqual(Array(8).fill('acme'));
});
