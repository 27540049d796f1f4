import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let admin: pg.Client;
let tenantCount = 0;

const connect = (config: pg.ClientConfig = {}): Promise<pg.Client> => connectClient(fixture, config);

const queryValue = async (client: pg.Client, text: string, values?: unknown[]): Promise<unknown> =>
  Object.values((await client.query(text, values)).rows[0])[0];

const readsOnReplica = (client: pg.Client): Promise<unknown> =>
  until('a read on a replica', async () => (await queryValue(client, 'SELECT pg_is_in_recovery() FROM one')) === true);

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  admin = await connect();
  await admin.query(`
    CREATE TABLE one AS SELECT 1 AS i;
    CREATE TABLE log (i int);
    CREATE TABLE commands AS SELECT 'RESET search_path' AS command;
    GRANT ALL ON one, log TO PUBLIC;
    CREATE FUNCTION run(command text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; RETURN 1; END $$;
    CREATE FUNCTION eval(e text) RETURNS text LANGUAGE plpgsql AS $$
      DECLARE r text; BEGIN EXECUTE 'SELECT ' || e INTO r; RETURN r; END $$;
    CREATE FUNCTION enter(path text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('search_path', path, true) $$;
    CREATE FUNCTION run_stored() RETURNS void LANGUAGE plpgsql AS $$
      DECLARE r record; BEGIN FOR r IN SELECT * FROM public.commands LOOP EXECUTE r.command; END LOOP; END $$;
    CREATE FUNCTION search(word text) RETURNS SETOF one LANGUAGE plpgsql AS $$
      DECLARE q text := 'SELECT * FROM one WHERE true';
      BEGIN q := q || ' AND i::text <> ' || quote_literal(word); RETURN QUERY EXECUTE q; END $$;
    CREATE FUNCTION clear(c text) RETURNS void LANGUAGE plpgsql AS $$
      DECLARE q text; BEGIN q := ' SET ' || quote_ident(c) || ' = 0 WHERE false'; EXECUTE 'UPDATE log' || q; END $$;
    CREATE FUNCTION count_above(n int, OUT r bigint) LANGUAGE plpgsql AS $$
      BEGIN EXECUTE 'SELECT count(*) FROM one WHERE i > ' || n INTO r; END $$;
    CREATE FUNCTION store(target text, note text) RETURNS void LANGUAGE plpgsql AS $$
      BEGIN EXECUTE 'INSERT INTO ' || target || ' VALUES ($1)' USING note; END $$;
    CREATE TABLE deferred (i int);
    CREATE TABLE copied (i int);
    CREATE TABLE paths (path text);
    CREATE FUNCTION note_path() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN PERFORM public.enter(NULL); INSERT INTO public.paths VALUES (current_setting('search_path')); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER note AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note_path();
    CREATE TRIGGER note AFTER INSERT ON copied EXECUTE FUNCTION note_path();
    CREATE TABLE routed (note text);
    CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS $$
      DECLARE q text; target text := 'log';
      BEGIN
        EXECUTE 'INSERT INTO ' || target || ' VALUES (1)';
        EXECUTE concat('INSERT INTO ', target, ' VALUES (2)');
        SELECT format('INSERT INTO %I VALUES (%s)', target, i) INTO q FROM one; EXECUTE q;
        q := replace(q, 'log', target); EXECUTE q;
        PERFORM run(q);
        RETURN NEW;
      END $$;
    CREATE TRIGGER route BEFORE INSERT ON routed FOR EACH ROW EXECUTE FUNCTION route()`);
  await readsOnReplica(await connect());
});

afterAll(() => fixture?.close());

describe('a RESET that no statement shows', () => {
  const connectTenant = (): Promise<pg.Client> => connect({ options: `-c search_path=t${tenantCount},public` });

  test.each<[string, unknown[]?]>([
    ["SELECT set_config('search_path', NULL, true)"],
    ['SELECT set_config($1, $2, false)', ['search_path', null]],
    ["SELECT set_config('search_path', (SELECT max(command) FROM commands WHERE false), true)"],
    ["SELECT run('RESET ALL')"],
    ['SELECT eval($1)', ["set_config('search_path', NULL, true)"]],
    ['SELECT enter(NULL)'],
    ['SELECT run_stored()'],
    ['DO $$ BEGIN RESET search_path; END $$'],
    ["UPDATE pg_settings SET setting = NULL WHERE name = 'search_path'"],
    ['EXPLAIN ANALYZE SELECT enter(NULL)'],
    ['CREATE TEMP TABLE entered AS SELECT enter(NULL)'],
    ['DECLARE c CURSOR FOR SELECT enter(NULL); FETCH c'],
    ['PREPARE p AS SELECT enter(NULL); EXECUTE p'],
  ])('returns to the startup value: %s', async (text, values) => {
    tenantCount += 1;
    const client = await connectTenant();
    await client.query('BEGIN');
    await client.query('INSERT INTO log VALUES (0)');
    await client.query(text, values);
    expect(await queryValue(client, 'SHOW search_path')).toBe(`t${tenantCount},public`);
    await client.end();
  });

  test.each(['INSERT INTO deferred VALUES (1)', "COPY copied FROM '/dev/null'"])('in the trigger of %s', async text => {
    tenantCount += 1;
    await (await connectTenant()).query(text);
    expect(await queryValue(admin, 'DELETE FROM paths RETURNING path')).toBe(`t${tenantCount},public`);
  });

  test('in a write in autocommit', async () => {
    const client = await connect({ options: '-c timezone=Asia/Tokyo' });
    await client.query(
      "INSERT INTO log SELECT -length(set_config('timezone', max(command), true)) FROM commands WHERE false",
    );
    expect((await client.query('SELECT i FROM log WHERE i < 0')).rows).toEqual([{ i: -'Asia/Tokyo'.length }]);
  });

  test('in a pinned session', async () => {
    tenantCount += 1;
    const client = await connectTenant();
    await client.query('CREATE TEMP TABLE mine (i int)');
    await client.query('DO $$ BEGIN RESET search_path; END $$');
    expect(await queryValue(client, 'SHOW search_path')).toBe(`t${tenantCount},public`);
  });

  test('on a replica', async () => {
    tenantCount += 1;
    const client = await connectTenant();
    await readsOnReplica(client);
    const { rows } = await client.query('SELECT enter(NULL), pg_is_in_recovery() FROM one');
    expect(rows).toEqual([{ enter: `t${tenantCount},public`, pg_is_in_recovery: true }]);
  });

  test('does not apply a default that has changed since the login', async () => {
    await admin.query("CREATE ROLE ann LOGIN PASSWORD 'ann'; ALTER ROLE ann SET timezone = 'Asia/Tokyo'");
    const client = await connect({ user: 'ann', password: 'ann' });
    await client.query('INSERT INTO log VALUES (0)');
    await admin.query("ALTER ROLE ann SET timezone = 'Europe/Oslo'");
    await admin.query("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'ann'");
    await client.query('BEGIN');
    await client.query('INSERT INTO log VALUES (0)');
    await client.query('RESET timezone');
    expect(await queryValue(client, 'SHOW timezone')).toBe('Asia/Tokyo');
    expect(await queryValue(client, "SELECT set_config('timezone', NULL, true)")).toBe('Asia/Tokyo');
    await client.query('ROLLBACK');
  });

  test('application_name is no part of the login, and a RESET statement keeps it', async () => {
    const client = await connect({ options: '-c search_path=named,public', application_name: 'web' });
    await client.query('BEGIN');
    await client.query('INSERT INTO log VALUES (0)');
    await client.query('RESET ALL');
    const { rows } = await client.query(
      "SELECT setting, reset_val FROM pg_settings WHERE name IN ('application_name', 'search_path') ORDER BY name",
    );
    expect(rows).toEqual([
      { setting: 'web', reset_val: '' },
      { setting: 'named,public', reset_val: 'named,public' },
    ]);
    await client.query('ROLLBACK');
  });
});

describe('dynamic SQL', () => {
  test.each([
    "INSERT INTO routed VALUES ('Set example.com up, then reset all passwords')",
    "INSERT INTO routed VALUES ('Set 20% to savings')",
    "INSERT INTO routed VALUES ('Set 1.5 to 2')",
    "INSERT INTO routed VALUES ('Reset seed')",
    "SELECT * FROM search('Reset seed')",
    'SELECT search(command) FROM commands',
    "SELECT store('routed', 'Reset seed')",
    "SELECT store('routed', command) FROM commands",
    "DO $$ BEGIN PERFORM run('ANALYZE one'); END $$",
    "SELECT clear('i')",
    'SELECT count_above(i) FROM one',
    "SELECT * FROM search('set')",
    "SELECT run('UPDATE log SET i = 0 WHERE false')",
    "SELECT run(format('ANALYZE %I', relname)) FROM pg_class WHERE relname = 'one'",
    "SELECT run('SET app.tenant = 7')",
    "SELECT eval('1 + 1')",
  ])('does not pin its session: %s', async text => {
    const client = await connect();
    await client.query(text);
    await readsOnReplica(client);
  });
});

// The functions above would count as reachable from these calls, so they have a database of their own.
describe('an expression that is appended to a constant query', () => {
  const connectToOwn = (): Promise<pg.Client> => connect({ database: 'appended' });

  beforeAll(async () => {
    await admin.query('CREATE DATABASE appended');
    const owner = await connectToOwn();
    await owner.query(`
      CREATE TABLE one AS SELECT $$set_config('app.stored', '7', false)$$ AS expression;
      CREATE FUNCTION eval(e text) RETURNS text LANGUAGE plpgsql AS $$
        DECLARE r text; BEGIN EXECUTE 'SELECT ' || e INTO r; RETURN r; END $$`);
    await owner.query('SELECT eval($1)', ['1']);
    await readsOnReplica(owner);
  });

  test.each(['app.tenant', 'search_path'])('sets %s for its own client, also on a replica', async name => {
    const client = await connectToOwn();
    await client.query('SELECT eval($1)', [`set_config('${name}', 'mine', false)`]);
    const read = `SELECT current_setting('${name}', true), pg_is_in_recovery() FROM public.one`;
    expect((await client.query(read)).rows).toEqual([{ current_setting: 'mine', pg_is_in_recovery: true }]);
  });

  test('leaves no value to another client, even if no string shows its name', async () => {
    const [one, other] = [await connectToOwn(), await connectToOwn()];
    await one.query('SELECT eval(expression) FROM one');
    const read = "/* understudy:primary */ SELECT nullif(current_setting('app.stored', true), '')";
    expect(await queryValue(other, read)).toBeNull();
  });
});

describe('a custom setting whose name is only in a table', () => {
  const connectToOwn = (): Promise<pg.Client> => connect({ database: 'stored' });

  beforeAll(async () => {
    await admin.query('CREATE DATABASE stored');
    const owner = await connectToOwn();
    await owner.query(`
      CREATE TABLE one AS SELECT $$SELECT set_config('app.stored', '7', false)$$ AS query;
      CREATE FUNCTION run(command text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; RETURN 1; END $$;
      CREATE FUNCTION run_second(n int, command text) RETURNS int LANGUAGE sql AS $$ SELECT run($2) $$;
      CREATE FUNCTION report() RETURNS SETOF text LANGUAGE plpgsql AS $$
        DECLARE q text; BEGIN SELECT query INTO q FROM one; RETURN QUERY EXECUTE q; END $$;
      CREATE FUNCTION fetch_one() RETURNS text LANGUAGE plpgsql AS $$
        DECLARE c refcursor; r text; BEGIN OPEN c FOR EXECUTE (SELECT query FROM one); FETCH c INTO r; RETURN r; END $$;
      CREATE FUNCTION pass_on() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM run(query) FROM one; END $$;
      CREATE FUNCTION call_named(f text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SELECT %I()', f); END $$;
      CREATE FUNCTION fill(t regclass) RETURNS void LANGUAGE plpgsql AS $$
        BEGIN EXECUTE format('INSERT INTO %s SELECT * FROM one', t); END $$;
      CREATE DOMAIN checked AS text CHECK (run(VALUE) = 1);
      CREATE VIEW ran AS SELECT run(query) FROM one;
      CREATE TABLE jobs (query text);
      CREATE FUNCTION start_job() RETURNS trigger LANGUAGE plpgsql AS $$
        DECLARE r text; BEGIN EXECUTE NEW.query INTO r; RETURN NEW; END $$;
      CREATE TRIGGER start BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION start_job()`);
    await readsOnReplica(owner);
  });

  test.each([
    'SELECT report()',
    'SELECT fetch_one()',
    'SELECT pass_on()',
    "SELECT run(query || '') FROM one",
    'SELECT run(command => query) FROM one',
    'SELECT run_second(1, query) FROM one',
    'SELECT * FROM ran',
    'SELECT query::checked FROM one',
    'INSERT INTO jobs SELECT * FROM one',
    "SELECT query_to_xml(query, true, true, '') FROM one",
    "SELECT run('SELECT pass_on()')",
    "SELECT run('SELECT run(query) FROM one')",
    "SELECT run('INSERT INTO jobs SELECT * FROM one')",
    "SELECT call_named('pass_on')",
    "SELECT fill('jobs')",
    'DO $$ DECLARE r text; BEGIN EXECUTE (SELECT query FROM one) INTO r; END $$',
    'DO $$ BEGIN PERFORM run(query) FROM one; END $$',
    "DO $$ BEGIN PERFORM run('SET app.stored = 7'); END $$",
    "SELECT run('SE' || 'T app.stored = 7')",
    "SELECT run(chr(83) || 'ET app.stored = 7')",
    "SELECT run('/* first */ SET app.stored = 7')",
    "SELECT run('DO $$ BEGIN SET app.stored = 7; END $$')",
  ])('stays with its client: %s', async text => {
    const [client, other] = [await connectToOwn(), await connectToOwn()];
    const read = "SELECT nullif(current_setting('app.stored', true), '') FROM one";
    await client.query(text);
    // Unless the client is pinned, this read leaves the backend that has the setting.
    expect(await queryValue(client, read)).toBe('7');
    expect(await queryValue(other, `/* understudy:primary */ ${read}`)).toBeNull();
    await Promise.all([client.end(), other.end()]);
  });
});
