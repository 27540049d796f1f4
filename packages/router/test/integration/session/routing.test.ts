import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { ROUTES } from '../../session/routes.ts';

describe('the proxy in front of a primary and two replicas', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(2);
  });

  afterAll(() => fixture?.close());

  test('autocommit reads go to replicas, and a transaction stays on the primary once it has needed it', async () => {
    const c = await connectClient(fixture);
    const recovering = async (): Promise<unknown> =>
      (await c.query('SELECT pg_is_in_recovery() AS r FROM pg_am LIMIT 1')).rows[0]?.r;
    expect(await recovering(), await lastRoute(c)).toBe(true);
    expect(await lastRoute(c)).toMatch(/^n[23]: /);
    await c.query('BEGIN');
    expect(await recovering()).toBe(true);
    await c.query('SELECT pg_current_xact_id()');
    expect(await recovering()).toBe(false);
    await c.query('COMMIT');
    expect(await recovering()).toBe(true);
  });

  test.each(ROUTES)('$what goes to the $to', async ({ before, statement, to }) => {
    const c = await connectClient(fixture);
    await c.query('CREATE TABLE IF NOT EXISTS routed (i int)');
    for (const text of [...before, statement]) await c.query(text);
    expect(await lastRoute(c)).toMatch(to === 'primary' ? /^n1: / : /^n[23]: /);
  });

  test('G1: a write runs on the primary, even if it looks like a read', async () => {
    const c = await connectClient(fixture);
    const insert = 'INSERT INTO written VALUES (inet_server_port()) RETURNING port';
    await c.query(`CREATE TABLE written (port int); CREATE FUNCTION writes() RETURNS int LANGUAGE sql AS '${insert}';
      CREATE VIEW writing AS SELECT writes()`);
    const writes = [
      insert,
      `WITH w AS (${insert}) TABLE w`,
      'SELECT writes()',
      'TABLE writing',
      `EXPLAIN ANALYZE ${insert}`,
    ];
    for (const text of writes) await c.query(text);
    const { port } = fixture.primary.spec.settings;
    expect((await c.query('TABLE written')).rows).toEqual(writes.map(() => ({ port })));
  });

  test('G4: a read after a write sees it, on any connection', async () => {
    const [writer, reader] = [await connectClient(fixture), await connectClient(fixture)];
    await writer.query('CREATE TABLE seen (i int)');
    for (let i = 0; i < 200; i++) {
      await writer.query('INSERT INTO seen VALUES ($1)', [i]);
      for (const c of [writer, reader])
        expect((await c.query('SELECT count(*)::int AS n FROM seen')).rows[0]?.n).toBe(i + 1);
    }
    const { reads } = fixture.proxy.stats();
    const onReplicas = (reads['n2'] ?? 0) + (reads['n3'] ?? 0);
    expect(onReplicas).toBeGreaterThan(300);
  });
});
