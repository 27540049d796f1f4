import { describeWriters } from '@understudy/core/import';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import {
  CREDENTIALS,
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { readSourceOpenness, WriterWatch } from '../../src/import/writer-watch.ts';

describe('the watch for writers during a cutover', () => {
  let sandbox: Sandbox;
  let old: TestMember;
  const source = (user = 'monitor') => ({ host: '127.0.0.1', port: old.spec.settings.port, user, password: 'pw' });
  const inShop = (text: string) => sql(old, text, 'shop');

  async function openSession() {
    const session = await connect(old, 'postgres', CREDENTIALS.superuser, 'shop');
    onTestFinished(() => session.end());
    return session;
  }

  /** Returns what the watch says about `act`, or an empty text. */
  async function watch(act: () => Promise<unknown>, ignored: string[] = [], user?: string): Promise<string> {
    const watching = await WriterWatch.begin(source(user), ignored);
    await act();
    return describeWriters(await watching!.listWriters([], false)).facts;
  }

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    const operatorSettings = {
      max_prepared_transactions: '1',
      autovacuum_naptime: '1',
      autovacuum_analyze_threshold: '1000000',
    };
    old = await sandbox.member('old', 30, { operatorSettings });
    await startPrimary(old);
    await sql(old, "CREATE ROLE monitor LOGIN PASSWORD 'pw' IN ROLE pg_monitor; CREATE ROLE plain LOGIN PASSWORD 'pw'");
    for (const database of ['shop', 'rdsadmin']) await sql(old, `CREATE DATABASE ${database}`);
    await sql(old, 'CREATE TABLE beat (n int)', 'rdsadmin');
    await inShop(`CREATE TABLE orders AS SELECT generate_series(1, 9) n; CREATE TABLE beat AS SELECT 1 n;
      CREATE UNLOGGED TABLE cache (n int); CREATE TABLE doomed (); GRANT SELECT ON beat TO monitor`);
  });
  afterAll(() => sandbox?.close());

  test('passes over readers, ANALYZE, temporary tables, rollbacks and the databases of a hosting service', async () => {
    const reader = await openSession();
    await reader.query('BEGIN; TABLE orders');
    const act = async (): Promise<void> => {
      await inShop('VACUUM ANALYZE orders');
      await inShop('SELECT pg_current_xact_id(); CREATE TEMPORARY TABLE t AS TABLE orders');
      await sql(old, 'INSERT INTO beat VALUES (1)', 'rdsadmin');
      await reader.query('TABLE orders');
    };
    expect(await watch(() => inShop('BEGIN; INSERT INTO cache VALUES (1); ROLLBACK'))).toBe('');
    expect(await watch(act)).toBe('');
  });

  test('does not take an earlier write that is reported late for the commit of autovacuum', async () => {
    await inShop('CREATE TABLE stale WITH (autovacuum_analyze_threshold = 1) AS SELECT 1 n');
    const loader = await openSession();
    await loader.query('BEGIN; INSERT INTO stale SELECT generate_series(1, 99); COMMIT AND CHAIN');
    const analyzed = "SELECT 1 FROM pg_stats WHERE tablename = 'stale'";
    const act = async (): Promise<void> => {
      await loader.query('SELECT pg_stat_force_next_flush(); COMMIT');
      await expect.poll(async () => (await loader.query(analyzed)).rowCount, { timeout: 60_000 }).toBe(1);
    };
    expect(await watch(act)).toBe('');
    await inShop('ALTER TABLE stale SET (autovacuum_enabled = off)');
  });

  test('finds a write beside an ignored table in one transaction that is reported late', async () => {
    const session = await openSession();
    const act = () =>
      session.query('TABLE orders').then(() => session.query('UPDATE beat SET n = 0; DELETE FROM stale'));
    expect(await watch(act, ['shop.public.beat'])).toContain('shop (public.stale)');
  });

  test.each([
    ['DELETE FROM orders WHERE n = 1', 'public.orders'],
    ['INSERT INTO cache VALUES (1)', 'public.cache'],
    ['INSERT INTO orders VALUES (1); ANALYZE orders', 'public.orders'],
    ['TRUNCATE cache', 'public.cache'],
    ['DROP TABLE doomed', 'public.doomed'],
    ['SELECT lo_create(0)', 'pg_catalog.pg_largeobject_metadata'],
  ])('finds %s without any rights', async (statement, table) => {
    const facts = await watch(() => inShop(statement), [], 'plain');
    expect(facts).toContain('has committed writes in the database shop');
    expect(facts).toContain(table);
  });

  test('passes over an ignored table, but not over a write beside it', async () => {
    const beat = () => inShop('UPDATE beat SET n = n + 1');
    expect(await watch(beat, ['shop.public.beat'])).toBe('');
    expect(await watch(beat, ['shop'])).toBe('');
    const both = () => beat().then(() => inShop('INSERT INTO cache VALUES (1)'));
    expect(await watch(both, ['shop.public.beat'])).toBe('has committed writes in the database shop (public.cache)');
  });

  test('finds open and prepared transactions', async () => {
    const session = await openSession();
    await session.query('BEGIN; INSERT INTO orders VALUES (0)');
    expect(await watch(async () => {}, [], 'plain')).toMatch(/^has open transactions that write in the database shop/);
    await session.query("PREPARE TRANSACTION 'late'");
    expect(await watch(async () => {})).toContain("has prepared transactions in the database shop ('late')");
    expect(await watch(() => session.query("COMMIT PREPARED 'late'"))).toContain('the database shop');
  });

  test.each(['monitor', 'plain'])('waits as %s for the statistics of a session that stays connected', async user => {
    const session = await openSession();
    const act = () => session.query('TABLE orders').then(() => session.query('UPDATE orders SET n = 0'));
    expect(await watch(act, [], user)).toBe('has committed writes in the database shop (public.orders)');
  });

  test('names a database that does not admit the role', async () => {
    await sql(old, 'REVOKE CONNECT ON DATABASE shop FROM PUBLIC');
    onTestFinished(async () => void (await sql(old, 'GRANT CONNECT ON DATABASE shop TO PUBLIC')));
    expect(await watch(() => inShop('INSERT INTO orders VALUES (1)'))).toContain('writes in the database shop');
  });

  test('tells which databases still accept writes', async () => {
    expect((await readSourceOpenness(source())).writableDatabases).toEqual(['postgres', 'shop']);
    await sql(old, 'ALTER DATABASE postgres SET default_transaction_read_only = on');
    expect((await readSourceOpenness(source())).writableDatabases).toEqual(['shop']);
  });
});
