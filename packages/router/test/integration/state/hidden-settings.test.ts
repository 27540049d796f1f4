import { once } from 'node:events';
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

describe('a hidden RESET on a connection that has logged in without the startup settings', () => {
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
  ])('fails the transaction once: %s', async (text, values) => {
    tenantCount += 1;
    const attempt = async (client: pg.Client): Promise<unknown> => {
      await client.query('BEGIN');
      await client.query('INSERT INTO log VALUES (0)');
      await client.query(text, values);
      return await queryValue(client, 'SHOW search_path');
    };
    const first = await connectTenant();
    await expect(attempt(first)).rejects.toMatchObject({ code: '40001' });
    await first.query('ROLLBACK');
    for (const client of [first, await connectTenant()]) {
      expect(await attempt(client)).toBe(`t${tenantCount},public`);
      await client.end();
    }
  });

  test('rolls back a write in autocommit', async () => {
    const client = await connect({ application_name: 'writer' });
    const write =
      "INSERT INTO log SELECT -length(set_config('application_name', max(command), true)) FROM commands WHERE false";
    await expect(client.query(write)).rejects.toMatchObject({ code: '40001' });
    await client.query(write);
    expect((await client.query('SELECT i FROM log WHERE i < 0')).rows).toEqual([{ i: -'writer'.length }]);
  });

  test('ends a pinned session, and spares the next one', async () => {
    tenantCount += 1;
    const attempt = async (client: pg.Client): Promise<unknown> => {
      await client.query('CREATE TEMP TABLE mine (i int)');
      await client.query('DO $$ BEGIN RESET search_path; END $$');
      return await queryValue(client, 'SHOW search_path');
    };
    const pinned = await connectTenant();
    const closed = once(pinned, 'error');
    await expect(attempt(pinned)).rejects.toMatchObject({ code: '40001' });
    expect(await closed).toMatchObject([{ code: '55000' }]);
    expect(await attempt(await connectTenant())).toBe(`t${tenantCount},public`);
  });

  test('does not apply a default that has changed since the login', async () => {
    await admin.query("CREATE ROLE ann LOGIN PASSWORD 'ann'; ALTER ROLE ann SET timezone = 'Asia/Tokyo'");
    const client = await connect({ user: 'ann', password: 'ann' });
    await client.query('INSERT INTO log VALUES (0)');
    await admin.query("ALTER ROLE ann SET timezone = 'Europe/Oslo'");
    await admin.query("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'ann'");
    const attempt = async (): Promise<unknown> => {
      await client.query('BEGIN');
      await client.query('INSERT INTO log VALUES (0)');
      await client.query('RESET timezone');
      expect(await queryValue(client, 'SHOW timezone')).toBe('Asia/Tokyo');
      return await queryValue(client, "SELECT set_config('timezone', NULL, true)");
    };
    await expect(attempt()).rejects.toMatchObject({ code: '40001' });
    await client.query('ROLLBACK');
    expect(await attempt()).toBe('Asia/Tokyo');
    await client.query('ROLLBACK');
  });
});

describe('dynamic SQL', () => {
  test.each([
    "INSERT INTO routed VALUES ('Set example.com up, then reset all passwords')",
    "INSERT INTO routed VALUES ('Set 20% to savings')",
    "INSERT INTO routed VALUES ('Set 1.5 to 2')",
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
