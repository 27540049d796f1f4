// Tests each kind of object that extensions create, with contrib modules and plain SQL.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { sql } from '../../../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../../test/support/wait.ts';
import { define, routeOf, valueOf } from './routes.ts';

const ASIDE_FIRST = '"Aside", pg_catalog, public';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1, {
    extensionFunctions: { 'seg/seg_low*': 'session' },
  });
  await define(
    fixture,
    `CREATE EXTENSION pg_trgm; CREATE EXTENSION pgcrypto; CREATE EXTENSION seg; CREATE EXTENSION tsm_system_rows;
     ALTER FUNCTION gseg_union VOLATILE; CREATE ROLE app LOGIN PASSWORD 'pw';
     CREATE TABLE item (id int, name text, s seg);
     CREATE FUNCTION noted() RETURNS bool LANGUAGE sql AS 'SELECT pg_current_xact_id() IS NOT NULL';
     CREATE TYPE mood AS ENUM ('sad'); CREATE TYPE whim AS (i int); CREATE TYPE odd AS ENUM ();
     CREATE FUNCTION same(mood, mood) RETURNS bool RETURN noted();
     CREATE OPERATOR = (LEFTARG = mood, RIGHTARG = mood, FUNCTION = same);
     CREATE FUNCTION length(mood) RETURNS bool RETURN noted();
     CREATE FUNCTION length(int, int, int DEFAULT 0) RETURNS bool RETURN noted();
     CREATE FUNCTION best(OUT i int, OUT m mood[]) LANGUAGE sql AS $$ SELECT 1, '{sad}'::mood[] $$;
     CREATE FUNCTION to_mood(whim) RETURNS mood RETURN 'sad'::mood;
     CREATE CAST (whim AS mood) WITH FUNCTION to_mood AS IMPLICIT;
     CREATE FUNCTION to_seg(odd) RETURNS seg RETURN CASE WHEN noted() THEN '1'::seg END;
     CREATE CAST (odd AS seg) WITH FUNCTION to_seg AS IMPLICIT;
     CREATE FUNCTION to_odd(int) RETURNS odd RETURN CASE WHEN noted() THEN NULL::odd END;
     CREATE CAST (int AS odd) WITH FUNCTION to_odd AS IMPLICIT;
     CREATE FUNCTION to_money(item) RETURNS money RETURN noted()::int::money;
     CREATE CAST (item AS money) WITH FUNCTION to_money;
     CREATE FUNCTION measure(x anyelement) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN upper(x); END';
     CREATE FUNCTION shout(x text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN upper(x); END';
     CREATE FUNCTION upper(mood) RETURNS bool RETURN noted();
     CREATE TABLE moods (m mood[]); CREATE TABLE whims (w whim); CREATE TABLE odds (o odd);
     CREATE SCHEMA "Aside"; GRANT USAGE ON SCHEMA "Aside" TO PUBLIC;
     CREATE FUNCTION "Aside".version() RETURNS text RETURN false AND noted();
     CREATE FUNCTION "Aside".key(anyelement) RETURNS text LANGUAGE sql AS 'SELECT public.noted()::text';
     CREATE FUNCTION value(int, int) RETURNS bool RETURN noted();
     CREATE FUNCTION unqualified() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN version(); END';
     CREATE FUNCTION qualified() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN "Aside".version(); END';
     CREATE FUNCTION own_path() RETURNS text SET search_path = "Aside", pg_catalog LANGUAGE sql AS 'SELECT version()';
     CREATE FUNCTION step_aside() RETURNS text LANGUAGE sql AS $$ SELECT set_config('search_path', '${ASIDE_FIRST}', true) $$;
     CREATE ROLE aside LOGIN PASSWORD 'pw'; ALTER ROLE aside SET search_path = ${ASIDE_FIRST}`,
  );
});
afterAll(() => fixture?.close());

test.each([
  ['a type with volatile index support', "SELECT s::seg FROM item WHERE s && '1'"],
  ['a volatile sampling method', 'SELECT FROM item TABLESAMPLE system_rows (1)'],
  ['a volatile namesake of a built-in function', 'SELECT gen_random_uuid()'],
  ['an overload for another type in a function', "SELECT shout('a')"],
  ['overloads for other types and more arguments', "SELECT length(name) FROM item WHERE name = 'a'"],
])('a replica runs a read despite %s', async (_, text) => {
  expect(await routeOf(await connectClient(fixture), text)).toBe('replica');
});

test.each([
  ['an element of an array', 'SELECT length(m[1]) FROM moods'],
  ['an OUT parameter', 'SELECT length(m[1]) FROM best()'],
  ['an implicit cast', 'SELECT length(w) FROM whims'],
  ['a polymorphic function', 'SELECT measure(m[1]) FROM moods'],
  ['a default argument', 'SELECT length(id, id) FROM item'],
  ['an operator', "SELECT FROM moods WHERE m[1] = 'sad'"],
  ['a cast from a column', 'SELECT seg_size(o) FROM odds'],
  ['a cast from a row', 'SELECT item::money FROM item'],
])('the primary runs a read that reaches a write through %s', async (_, text) => {
  expect(await routeOf(await connectClient(fixture), text)).toMatch(/^n1.*noted\(\)/);
});

test.each([
  ['seg', 'SELECT seg_size($1)', 'replica'],
  ['seg[]', 'SELECT seg_size(($1)[1])', 'replica'],
  ['mood', 'SELECT length(p) FROM (SELECT $1 AS p) s', 'primary'],
  ['odd', 'SELECT seg_size($1)', 'primary'],
])('a parameter declared as %s runs %s on the %s', async (type, text, server) => {
  const oid = Number((await sql(fixture.primary, `SELECT '${type}'::regtype::oid`))[0]?.['oid']);
  const c = await connectClient(fixture);
  // node-postgres passes `types` on to the Parse message.
  const types = Object.assign([oid], { getTypeParser: () => String });
  await c.query({ text, values: [null], types } as never);
  expect(String(await valueOf(c, 'SHOW understudy.last_route')).startsWith('n1') ? 'primary' : 'replica').toBe(server);
});

test.each([
  ['replica', ['SELECT version(), unqualified()']],
  ['replica', [`SELECT e.key, e.value FROM json_each('{}') e`]],
  ['replica', ['SET search_path = "Aside"', 'SELECT version()']],
  ['replica', ['BEGIN', 'SELECT 1', 'SELECT version()']],
  ['replica', [`SET search_path = ${ASIDE_FIRST}`, 'RESET ALL', 'SELECT version()']],
  ['primary', ['SELECT "Aside".version()']],
  ['primary', ['SELECT qualified()']],
  ['primary', ['SELECT own_path()']],
  ['primary', ['SELECT step_aside(), unqualified()']],
  ['primary', ['SET search_path = "Aside"', 'SELECT n.key FROM abs(1) n']],
  ['primary', [`SET search_path = ${ASIDE_FIRST}`, 'SELECT unqualified()']],
  ['primary', ['BEGIN', `SET LOCAL search_path = ${ASIDE_FIRST}`, 'SELECT 1', 'SELECT version()']],
  ['primary', ['BEGIN READ ONLY', 'SELECT step_aside()', 'SELECT version()']],
])('the search path decides which function is meant, so the %s runs %j', async (server, texts) => {
  const c = await connectClient(fixture);
  for (const text of texts.slice(0, -1)) await c.query(text);
  expect(await routeOf(c, texts.at(-1)!)).toMatch(server === 'replica' ? /^replica$/ : /^n1.*(noted|in a transaction)/);
  await c.end();
});

test('the search path of a role or of the cluster counts too', async () => {
  const aside = await connectClient(fixture, { user: 'aside', password: 'pw' });
  expect(await routeOf(aside, 'SELECT version()')).toMatch(/noted/);
  const c = await connectClient(fixture);
  for (const [path, route] of [
    [ASIDE_FIRST, 'noted'],
    ['DEFAULT', 'replica'],
  ] as const) {
    await sql(fixture.primary, `ALTER SYSTEM SET search_path = ${path}`);
    await sql(fixture.primary, 'SELECT pg_reload_conf()');
    await until(`the route has ${route}`, async () => (await routeOf(c, 'SELECT version()')).includes(route));
  }
});

test('the configuration can say that an immutable function keeps state', async () => {
  const c = await connectClient(fixture);
  await c.query('CREATE TABLE bounds (seg_lower int CHECK (seg_lower > 0), UNIQUE (seg_lower))');
  await define(fixture, '');
  expect(await routeOf(c, "SELECT seg_upper('1')")).toBe('replica');
  await c.query("SELECT seg_lower('1')");
  expect(await routeOf(c, 'SELECT 1')).toMatch(/^n1.*has state/);
});

test("pg_trgm's set_limit() follows its session to a replica", async () => {
  const [mine, other] = [await connectClient(fixture), await connectClient(fixture)];
  await mine.query('SELECT set_limit(0.5)');
  expect(await routeOf(mine, 'SELECT show_limit()')).toBe('replica');
  expect([await valueOf(mine, 'SELECT show_limit()'), await valueOf(other, 'SELECT show_limit()')]).toEqual([0.5, 0.3]);
});

test.each([
  ['before the router has read the extension', 'CREATE EXTENSION dblink;'],
  ['afterwards', ''],
])('state in the memory of a backend pins the session %s, also after DISCARD ALL', async (_, install) => {
  const { port } = fixture.primary.spec.settings;
  const mine = await connectClient(fixture);
  await mine.query(
    `${install} SELECT dblink_connect('c', 'host=127.0.0.1 port=${port} dbname=postgres user=app password=pw')`,
  );
  await mine.query('DISCARD ALL');
  await define(fixture, '');
  expect(await routeOf(mine, 'SELECT 1')).toMatch(/^n1/);
  expect(await valueOf(mine, 'SELECT dblink_get_connections()')).toEqual(['c']);
  await mine.end();
  expect(await valueOf(await connectClient(fixture), 'SELECT dblink_get_connections()')).toBe(null);
});
