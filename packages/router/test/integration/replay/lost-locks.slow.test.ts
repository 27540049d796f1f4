import { Socket } from 'node:net';
import type pg from 'pg';
import { describe, expect, test } from 'vitest';
import { failOverTo, waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { connect, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import {
  blockCatalogRefresh,
  COMMITTED,
  commit,
  fixture,
  killPrimaryAndFailOver,
  n2,
  n3,
  openTransaction,
  rowsOnNewPrimary,
  setUp,
  useFailoverFixture,
  waitForCatalogRefresh,
} from '../support/failover-fixture.ts';
import { runStatements } from '../support/statement-results.ts';

useFailoverFixture();

const NOT_CONTINUED = expect.stringMatching(/^40001 .* I$/);
const LOCK_WAITS = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

/** Fails over. `work` runs on the new primary after it has opened, but before this router knows, as another's would. */
async function failOverBehindOtherRouter(work: () => Promise<unknown>): Promise<void> {
  await fixture.primary.server.fence();
  await failOverTo(fixture, n2, n3, undefined, work);
}

describe('a transaction that held locks on the lost primary', () => {
  test('takes its row lock again before a waiting client of its router gets it', async () => {
    await setUp("INSERT INTO post (title) VALUES ('')");
    const append = (text: string): string => `update post set title = title || '${text}'`;
    const holder = await openTransaction(append('holder '));
    const waiter = runStatements(await connectClient(fixture), [`!${append('waiter')}`]);
    await until('the second client waits', async () => (await sql(fixture.primary, LOCK_WAITS)).length);
    await killPrimaryAndFailOver();
    await until('the second client waits again', async () => (await sql(n2, LOCK_WAITS)).length);
    expect([await commit(holder), await waiter]).toEqual([COMMITTED, ['UPDATE [] I']]);
    expect(await sql(n2, 'SELECT title FROM post')).toEqual([{ title: 'holder waiter' }]);
  });

  test.each(['COMMIT', 'ROLLBACK'])('does not continue after another locked its row and ran %s', async end => {
    await setUp('INSERT INTO t VALUES (1)');
    const holder = await openTransaction('update t set i = i');
    const reader = await openTransaction('select from t');
    await failOverBehindOtherRouter(() => sql(n2, `BEGIN; SELECT FROM t FOR UPDATE; ${end}`));
    expect(await commit(holder)).toEqual(NOT_CONTINUED);
    expect(await runStatements(reader, ['insert into t values (2)', 'commit'])).toEqual(['INSERT [] T', COMMITTED]);
  });

  test('does not continue if the old primary had passed its row lock on to another open transaction', async () => {
    await setUp('INSERT INTO t VALUES (1)');
    const [first, second] = [await openTransaction('update t set i = i'), await openTransaction('select from t')];
    const server = toRoutableServer(fixture.primary);
    const draining = { kind: 'draining', server, drainUntilMs: Number.POSITIVE_INFINITY } as const;
    fixture.topology.set({ ...fixture.topology.current(), primary: draining });
    const [holder] = await sql(
      fixture.primary,
      'SELECT client_port FROM pg_stat_activity WHERE backend_xid IS NOT NULL',
    );
    const handles = (process as unknown as { _getActiveHandles(): unknown[] })._getActiveHandles();
    (handles.find(each => each instanceof Socket && each.localPort === holder?.['client_port']) as Socket).destroy();
    await second.query('update t set i = i');
    await killPrimaryAndFailOver();
    expect(await Promise.all([commit(first), commit(second)])).toEqual([NOT_CONTINUED, NOT_CONTINUED]);
  });

  test.each([
    ['committed', 'INSERT INTO post DEFAULT VALUES; DELETE FROM post'],
    ['open', "BEGIN; SELECT nextval('post_id_seq')"],
  ])('does not keep an ID that another transaction (%s) has drawn again', async (_, draw) => {
    for (const replica of fixture.replicas) await replica.server.stopReceivingWal(5_000);
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into post default values returning id']);
    // The failover advances the sequence, so this stands for one that it had to leave out.
    const rewind = "SELECT setval('post_id_seq', 1, false)";
    await failOverBehindOtherRouter(async () => (await connect(n2)).query(`${rewind}; ${draw}`));
    expect(await commit(c)).toEqual(NOT_CONTINUED);
  });

  test('can be rolled back while its replay waits for a lock, and does not hold up other writes for long', async () => {
    await setUp('INSERT INTO t VALUES (1)');
    const c = await openTransaction('update t set i = i');
    await failOverBehindOtherRouter(async () => (await connect(n2)).query('BEGIN; UPDATE t SET i = i'));
    await until('the replay waits', async () => (await sql(n2, LOCK_WAITS)).length);
    await (await connectClient(fixture)).query('insert into post default values');
    expect(await runStatements(c, ['rollback', 'insert into t values (2)'])).toEqual(['ROLLBACK [] I', 'INSERT [] I']);
    await until('the replay has ended', async () => (await sql(n2, LOCK_WAITS)).length === 0);
  });
});

test('a ROLLBACK, and the COMMIT of reads that the catalog has confirmed since, need no primary', async () => {
  const writer = await openTransaction('insert into t values (1)');
  const reader = await openTransaction('select now() from t');
  // The first poll may have begun before the read.
  await waitForCatalogRefresh('first');
  await waitForCatalogRefresh('second');
  await fixture.primary.server.fence();
  fixture.topology.set({ ...fixture.topology.current(), primary: { kind: 'absent', reason: 'n1 is down' } });
  expect([await commit(reader), await runStatements(writer, ['rollback'])]).toEqual([COMMITTED, ['ROLLBACK [] I']]);
});

test('the COMMIT of a transaction that only read succeeds without a replay', async () => {
  const idle = await openTransaction('select now() from t');
  const unrecorded = await openTransaction("select repeat('x', 5000000)");
  const committing = await openTransaction('select 1 as committing');
  const [backend] = await sql(
    fixture.primary,
    "SELECT pid FROM pg_stat_activity WHERE query = 'select 1 as committing'",
  );
  process.kill(Number(backend?.['pid']), 'SIGSTOP');
  const inFlight = commit(committing);
  await idle.query('select 1');
  await killPrimaryAndFailOver();
  expect([await inFlight, await commit(idle), await commit(unrecorded)]).toEqual([COMMITTED, COMMITTED, COMMITTED]);
});

test('a write is remembered when a later request fails before its COMMIT', async () => {
  const c = await openTransaction('insert into t values (1)');
  await runStatements(c, ['savepoint s; select 1 / 0; commit', 'rollback to s']);
  await killPrimaryAndFailOver();
  expect(await commit(c)).toMatch(/^40001 .* I$/);
});

test('a read counts as a write if the router has since learned that its function writes', async () => {
  await setUp('CREATE FUNCTION f() RETURNS int LANGUAGE sql AS $$ SELECT 1 $$');
  const c = await openTransaction();
  const resumeCatalogRefresh = await blockCatalogRefresh();
  await setUp('CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS $$ INSERT INTO t VALUES (1) RETURNING i $$');
  await c.query('select f()');
  resumeCatalogRefresh();
  await waitForCatalogRefresh();
  await killPrimaryAndFailOver();
  expect(await commit(c)).toMatch(/^40001 .* I$/);
});

describe('a read that a schema change has turned into a write, unseen by the router', () => {
  /** Returns a client whose open transaction has inserted a row by such a read on the primary. */
  async function writeUnnoticed(): Promise<pg.Client> {
    await setUp('CREATE FUNCTION f() RETURNS int LANGUAGE sql AS $$ SELECT 1 $$');
    const c = await openTransaction();
    await blockCatalogRefresh();
    await setUp(
      'CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS $$ INSERT INTO t VALUES (1) RETURNING i $$',
    );
    await c.query('select f()');
    return c;
  }

  test.each([
    ['commits', 'commit'],
    ['goes on', 'insert into t values (2)'],
  ])('is reported as rolled back if its transaction %s', async (_, text) => {
    const c = await writeUnnoticed();
    await killPrimaryAndFailOver();
    await expect(c.query(text)).rejects.toMatchObject({ code: '40001' });
    expect((await rowsOnNewPrimary()).slice(0, -5)).toEqual([]);
  });

  test('is reported as rolled back if its transaction has no record', async () => {
    const c = await writeUnnoticed();
    await c.query("select repeat('x', 5000000)");
    await killPrimaryAndFailOver();
    expect(await commit(c)).toMatch(/^40001 .* I$/);
  });

  test('has an unknown outcome if its COMMIT was in flight', async () => {
    const c = await writeUnnoticed();
    await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
    const outcome = commit(c);
    const waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await until('the commit waits', async () => (await sql(fixture.primary, waits)).length);
    await waitForReplicaCatchUp(fixture);
    await killPrimaryAndFailOver();
    expect(await outcome).toMatch(/^08007 .* closed$/);
  });
});
