// Tests how the router treats preloaded libraries. The contrib module fuzzystrmatch stands in for an unknown one.

import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../../test/support/wait.ts';
import { define, routeOf, valueOf } from './routes.ts';

const STABLE_CALL = "SELECT soundex('a')";
const HAS_TABLE = "/* understudy:primary */ SELECT to_regclass('pg_temp.basket') IS NOT NULL";

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  // Like a hook, an immutable function of an extension has effects that the catalog does not show.
  await define(
    fixture,
    `CREATE EXTENSION fuzzystrmatch; ALTER FUNCTION soundex STABLE; CREATE TABLE item (id int);
     CREATE FUNCTION make() RETURNS int LANGUAGE plpgsql AS 'BEGIN CREATE TEMP TABLE basket (); RETURN 1; END';
     CREATE FUNCTION hook() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN make(); END';
     ALTER EXTENSION fuzzystrmatch ADD FUNCTION hook;
     CREATE ROLE loader SUPERUSER LOGIN PASSWORD 'pw'; CREATE ROLE tenant LOGIN PASSWORD 'pw';
     ALTER ROLE loader SET session_preload_libraries = auto_explain, '$libdir/fuzzystrmatch'`,
  );
});
afterAll(() => fixture?.close());

/** A proxy remembers libraries, so each test has its own. */
async function startProxy(change: Parameters<typeof startExtraProxy>[1] = {}): Promise<ProxyFixture> {
  const proxy = await startExtraProxy(fixture, change);
  // Proxies share the server's connections, and one that is short of them closes idle backends.
  onTestFinished(() => fixture.extraProxies.pop()!.stop());
  await define(proxy, 'SELECT');
  return proxy;
}

test.each([
  ['its role', { user: 'loader', password: 'pw' }],
  ['a startup option', { options: '-c session_preload_libraries=fuzzystrmatch' }],
  ['options that the router does not parse', { options: '-e --session-preload-libraries=fuzzystrmatch' }],
])('G10: an unknown library that a client preloads through %s is not trusted', async (_, config) => {
  const proxy = await startProxy();
  const [c, other] = [await connectClient(proxy, config), await connectClient(proxy, config)];
  expect(await routeOf(c, STABLE_CALL)).toMatch(/^n1.*preloaded library/);
  expect(await routeOf(c, "SELECT levenshtein('a', 'b') FROM item")).toBe('replica');
  await c.query('INSERT INTO item VALUES (hook())');
  expect(await valueOf(other, HAS_TABLE)).toBe(false);
  expect(await valueOf(c, HAS_TABLE)).toBe(true);
  await c.end();
  expect(await valueOf(await connectClient(proxy, config), HAS_TABLE)).toBe(false);
});

test('G10: a temporary table pins its session after a transaction block too', async () => {
  const [proxy, config] = [await startProxy(), { user: 'loader', password: 'pw' }];
  const [c, other] = [await connectClient(proxy, config), await connectClient(proxy, config)];
  for (const text of ['BEGIN', 'INSERT INTO item VALUES (hook())', 'COMMIT']) await c.query(text);
  expect([await valueOf(other, HAS_TABLE), await valueOf(c, HAS_TABLE)]).toEqual([false, true]);
});

async function getBackendOfLogin(proxy: ProxyFixture): Promise<unknown> {
  const c = await connectClient(proxy, { user: 'loader', password: 'pw' });
  // Without a table, the call would pin the session, whose backend is then closed anyway.
  return await valueOf(c, '/* understudy:primary */ SELECT pg_backend_pid() FROM pg_am').finally(() => c.end());
}

test('backends are replaced when an unlogged table, which may be a template, is created or dropped', async () => {
  const proxy = await startProxy();
  for (const ddl of ['CREATE UNLOGGED TABLE template ()', 'DROP TABLE template']) {
    const before = await getBackendOfLogin(proxy);
    await define(proxy, ddl);
    expect(await getBackendOfLogin(proxy), ddl).not.toBe(before);
  }
});

test('G10: no login after CREATE GLOBAL TEMPORARY TABLE gets a backend from before it', async () => {
  const proxy = await startProxy();
  const dba = await connectClient(proxy, { options: '-c session_preload_libraries=fuzzystrmatch' });
  const before = await getBackendOfLogin(proxy);
  await dba.query('CREATE TEMPORARY TABLE own ()');
  expect(await getBackendOfLogin(proxy)).toBe(before);
  await dba.query('CREATE /*GLOBAL*/ TEMPORARY TABLE cart ()');
  expect(await getBackendOfLogin(proxy)).not.toBe(before);
});

test('known libraries, and those of a refused login, change no route', async () => {
  const proxy = await startProxy();
  const refused = { user: 'tenant', password: 'pw', options: '-c local_preload_libraries=fuzzystrmatch' };
  await expect(connectClient(proxy, refused)).rejects.toThrow('fuzzystrmatch');
  const c = await connectClient(proxy, { options: '-c session_preload_libraries=auto_explain' });
  expect(await routeOf(c, STABLE_CALL)).toBe('replica');
});

test('an entry for all of its functions makes a library known', async () => {
  const proxy = await startProxy({ extensionFunctions: { 'fuzzystrmatch/*': 'stateless' } });
  expect(await routeOf(await connectClient(proxy, { user: 'loader', password: 'pw' }), STABLE_CALL)).toBe('replica');
});

test('G10: a library that the configuration gains counts for clients that are connected already', async () => {
  const c = await connectClient(await startProxy());
  expect(await routeOf(c, STABLE_CALL)).toBe('replica');
  await sql(fixture.primary, 'ALTER SYSTEM SET session_preload_libraries = fuzzystrmatch');
  await sql(fixture.primary, 'SELECT pg_reload_conf()');
  await until('the router has read the setting', async () => /preloaded library/.test(await routeOf(c, STABLE_CALL)));
});
