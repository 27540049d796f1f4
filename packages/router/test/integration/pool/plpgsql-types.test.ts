import type pg from 'pg';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

// PL/pgSQL resolves %type once per backend. With a pool size of one, all clients share that result.
let fixture: ProxyFixture;
let a: pg.Client;
let b: pg.Client;

const typeFor = async (c: pg.Client): Promise<unknown> =>
  (await c.query('SELECT public.price_type()')).rows[0].price_type;

beforeEach(async () => {
  const cluster = await startTestCluster(1);
  await sql(
    cluster.primary,
    `CREATE TABLE item (price int); CREATE SCHEMA tenant CREATE TABLE item (price numeric); CREATE TABLE log ();
     CREATE FUNCTION price_type() RETURNS text LANGUAGE plpgsql AS 'DECLARE r item.price%type; BEGIN INSERT INTO public.log DEFAULT VALUES; RETURN pg_typeof(r); END'`,
  );
  fixture = await startProxyOn(cluster, { poolSize: 1 });
  [a, b] = [await connectClient(fixture), await connectClient(fixture)];
  await until('the catalog snapshot is loaded', async () => {
    await b.query('SELECT * FROM item');
    return !(await lastRoute(b)).startsWith(fixture.primary.id);
  });
});
afterEach(() => fixture?.close());

test('a client that changes its search path on a shared backend gets its own types', async () => {
  expect(await typeFor(a)).toBe('integer');
  await b.query('INSERT INTO log DEFAULT VALUES');
  await b.query('SET search_path = tenant');
  expect(await typeFor(b)).toBe('numeric');
});

test('a client with the original search path does not get the types of the other client', async () => {
  await b.query('INSERT INTO log DEFAULT VALUES');
  await b.query('SET search_path = tenant');
  expect(await typeFor(b)).toBe('numeric');
  expect(await typeFor(a)).toBe('integer');
});

test('a change of search path inside a transaction neither gets nor leaves the types of another client', async () => {
  expect(await typeFor(a)).toBe('integer');
  for (const text of ['BEGIN', 'INSERT INTO log DEFAULT VALUES', 'SET LOCAL search_path = tenant']) await b.query(text);
  expect(await typeFor(b)).toBe('numeric');
  await b.query('COMMIT');
  expect(await typeFor(a)).toBe('integer');
});
