// Cursors whose rows the router holds. test/twin/scripts/cursors.txt compares their responses with a plain server's.

import type pg from 'pg';
import { expect, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, lastRoute } from '../../../../../test/support/proxy-fixture.ts';
import { fixture, killPrimaryAndFailOver, useFailoverFixture, waitForCatalog } from '../support/failover-fixture.ts';

useFailoverFixture();

const declare = (query: string, name = 'c'): string => `DECLARE ${name} NO SCROLL CURSOR WITH HOLD FOR ${query}`;
const fetchValues = async (c: pg.Client, count: number | 'ALL', name = 'c'): Promise<unknown[]> =>
  (await c.query({ text: `FETCH ${count} FROM ${name}`, rowMode: 'array' })).rows.flat();

async function connect(): Promise<pg.Client> {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  return c;
}

test('G6, G13: a cursor is read on a replica, keeps its rows during writes, and survives a failover', async () => {
  const c = await connect();
  await c.query('INSERT INTO t VALUES (1), (2), (3)');
  await c.query(declare('SELECT i FROM t ORDER BY i'));
  expect(await lastRoute(c)).toMatch(/^n[23]:/);
  expect(await fetchValues(c, 1)).toEqual([1]);
  await c.query('BEGIN');
  await c.query('DELETE FROM t');
  expect(await fetchValues(c, 1)).toEqual([2]);
  await c.query('COMMIT');
  await killPrimaryAndFailOver();
  expect(await fetchValues(c, 'ALL')).toEqual([3]);
  await c.query('CLOSE c');
  await expect(fetchValues(c, 1)).rejects.toMatchObject({ code: '34000' });
});

test('a cursor waits for the catalog after DDL, as a read does', async () => {
  const c = await connect();
  await c.query('CREATE VIEW answer AS SELECT 42');
  await c.query(declare('TABLE answer'));
  await killPrimaryAndFailOver();
  expect(await fetchValues(c, 'ALL')).toEqual([42]);
});

test('a cursor beyond the limits is declared on the primary', async () => {
  const c = await connect();
  const cases = [
    ['SELECT generate_series(1, 10000)', /^n[23]:/],
    ['SELECT generate_series(1, 10001)', /^n1:/],
    [`SELECT repeat('x', 300000) FROM generate_series(1, 3)`, /^n[23]:/],
    [`SELECT repeat('x', 300000) FROM generate_series(1, 4)`, /^n1:/],
  ] as const;
  for (const [query, server] of cases) {
    await c.query(declare(query));
    expect(await lastRoute(c)).toMatch(server);
    expect(await fetchValues(c, 'ALL')).toEqual((await sql(fixture.primary, query)).flatMap(row => Object.values(row)));
    await c.query('CLOSE c');
  }
});

test('a DECLARE that times out does not run again on the primary', async () => {
  const c = await connect();
  await c.query('SET statement_timeout = 500');
  const endless = 'WITH RECURSIVE r AS (SELECT 1 UNION ALL TABLE r) SELECT count(*) FROM r';
  const before = await lastRoute(c);
  await expect(c.query(declare(endless))).rejects.toMatchObject({ code: '57014' });
  expect(await lastRoute(c)).toBe(before);
  await expect(fetchValues(c, 1)).rejects.toMatchObject({ code: '34000' });
});

test('G10: a cursor that cannot move to the primary is closed with a warning, and the next one is declared there', async () => {
  const c = await connect();
  const warnings: unknown[] = [];
  c.on('notice', ({ code, detail }) => warnings.push([code, detail]));
  await c.query(declare('TABLE t'));
  await c.query('INSERT INTO t VALUES (1)');
  await expect(c.query('SELECT 1; FETCH c')).rejects.toMatchObject({ code: '34000' });
  expect(warnings).toEqual([['34000', 'Its query now has another result.']]);

  await c.query(declare('TABLE t'));
  await c.query('INSERT INTO t VALUES (2)');
  expect(await c.query('SELECT 1; FETCH ALL c')).toMatchObject([{}, { rows: [{ i: 1 }] }]);
});
