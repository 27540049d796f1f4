// `SET understudy.explain` gives the route that the statement then really takes.

import pg from 'pg';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { sql as runSql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let admin: pg.Client;
const connectAs = (user: string): Promise<pg.Client> => connectClient(fixture, { user, password: 'secret' });
const explain = async (client: pg.Client, ...values: string[]) =>
  (await client.query(`SET understudy.explain = ${values.map(pg.escapeLiteral).join(', ')}`)).rows;

beforeAll(async () => {
  fixture = await startProxyFixture(2, { denyFunctions: ['upper'] });
  const topology = fixture.topology.current();
  const [n2, n3] = topology.replicas;
  fixture.topology.set({ ...topology, replicas: [n2!, { ...n3!, applyDelayMs: 60_000 }] });
  admin = await connectClient(fixture);
  await admin.query(`CREATE TABLE public.notes (i int); GRANT ALL ON public.notes TO PUBLIC;
    CREATE ROLE web LOGIN PASSWORD 'secret'; CREATE ROLE batch LOGIN PASSWORD 'secret';
    CREATE ROLE strict LOGIN PASSWORD 'secret'; CREATE ROLE owner LOGIN PASSWORD 'secret';
    ALTER ROLE batch SET understudy.route = 'primary';
    ALTER ROLE strict SET default_transaction_isolation = 'serializable';
    CREATE SCHEMA owner AUTHORIZATION owner; CREATE UNLOGGED TABLE owner.notes (i int); GRANT ALL ON owner.notes TO owner`);
});
afterAll(() => fixture.close());

test.each([
  ['web', 'TABLE notes', 'n2', 'fresh-replica'],
  ['owner', 'TABLE notes', 'n1', 'relation-of-primary'],
  ['batch', 'TABLE notes', 'n1', 'asked-for-primary'],
  ['strict', 'TABLE notes', 'n1', 'serializable-default'],
  ['web', "SELECT upper('it''s \\ é')", 'n1', 'function-denied'],
  ['web', '/* understudy:primary */ SELECT 1', 'n1', 'hint-primary'],
])('for %s, %s runs on %s', async (role, sql, servers, reason) => {
  const [autocommit, transaction] = await explain(admin, sql, role);
  expect(autocommit).toMatchObject({ servers, reason });
  const client = await connectAs(role);
  await client.query(sql);
  expect(await lastRoute(client)).toMatch(`${servers}: `);
  await client.query('BEGIN');
  await client.query(sql);
  expect(await lastRoute(client)).toMatch(`${transaction.servers}: `);
  await client.query('COMMIT');
});

test('does not run the statement', async () => {
  expect(await explain(admin, 'INSERT INTO notes VALUES (1)')).toMatchObject([{ reason: 'insert' }, { servers: 'n1' }]);
  expect((await admin.query('TABLE notes')).rowCount).toBe(0);
});

test('refuses an unknown role, and a role whose privileges the client lacks', async () => {
  await expect(explain(admin, 'SELECT 1', 'nobody')).rejects.toMatchObject({ code: '42704' });
  const web = await connectAs('web');
  await expect(explain(web, 'TABLE notes', 'owner')).rejects.toMatchObject({ code: '42501' });
  expect((await explain(web, 'TABLE notes'))[0].destination).toBe('replica');
});

test('a serializable default of the whole cluster is given as the reason, and a role with another default can still use replicas', async () => {
  await admin.query(`CREATE ROLE relaxed LOGIN PASSWORD 'secret';
    ALTER ROLE relaxed SET default_transaction_isolation = 'read committed'`);
  const servers = [fixture.primary, ...fixture.replicas];
  for (const server of servers) {
    await runSql(server, "ALTER SYSTEM SET default_transaction_isolation = 'serializable'");
    await runSql(server, 'SELECT pg_reload_conf()');
  }
  const [serializable, readCommitted] = [await connectAs('web'), await connectAs('relaxed')];
  const routeOf = async (client: pg.Client): Promise<string> => {
    await client.query('TABLE notes');
    return await lastRoute(client);
  };
  await until('the reason', async () => /^n1: .*isolation level serializable/.test(await routeOf(serializable)));
  await admin.query('INSERT INTO notes VALUES (1)');
  await until('a read on a replica', async () => (await routeOf(readCommitted)).startsWith('n2: '));
});
