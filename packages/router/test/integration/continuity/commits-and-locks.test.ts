// The basic cases of lost-commits.slow.test.ts and ../replay/lost-locks.slow.test.ts.

import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { parseLsn } from '@understudy/core/cluster';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { describe, expect, onTestFinished, test } from 'vitest';
import { failOverTo, waitForPositionPoll, waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, startExtraProxy, topologyWithPrimary } from '../../../../../test/support/proxy-fixture.ts';
import { COPY_DONE, copyData } from '../support/exchanges.ts';
import {
  blockCommit,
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
  waitForCatalog,
} from '../support/failover-fixture.ts';
import { runStatements } from '../support/statement-results.ts';

useFailoverFixture();

describe('G9: a commit in flight', () => {
  test.each(['replicated', 'lost'] as const)('of a transaction (WAL %s) takes effect exactly once', async wal => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (7)']);
    const { outcome } = await blockCommit(wal, () => runStatements(c, ['commit']));
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual(['COMMIT [] I']);
    expect(await rowsOnNewPrimary()).toEqual([7, 100, 101, 102, 103, 104]);
  });
});

describe('G6: a transaction that held locks on the lost primary', () => {
  test('does not continue with an advisory or table lock, however it took the lock, and the others do', async () => {
    await setUp(`INSERT INTO t VALUES (1); CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE guarded (i int);
      CREATE FUNCTION locks_b() RETURNS void LANGUAGE plpgsql AS 'BEGIN LOCK b IN SHARE MODE; END';
      CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(2); RETURN NEW; END';
      CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION guard()`);
    const holders = [
      await openTransaction('select pg_advisory_xact_lock(1)'),
      await openTransaction('lock a in exclusive mode'),
      await openTransaction('select locks_b()'),
    ];
    const closed = Promise.all(holders.map(c => once(c, 'error')));
    const writer = await openTransaction('insert into guarded values (1)');
    const rowHolder = await openTransaction('select from t as alias where i = 1 for update of alias');
    await killPrimaryAndFailOver();
    for (const [error] of await closed) expect(error.message).toContain('locks of its transaction');
    expect(await commit(writer)).toMatch(/^40001 .* I$/);
    expect(await commit(rowHolder)).toBe(COMMITTED);
  });
});

test('G6: a transaction continues after errors in parse analysis, and after a COPY in the extended protocol', async () => {
  const failed = await openTransaction('insert into t values (1)');
  for (const text of [
    'table missing',
    'select missing()',
    'insert into missing values (1)',
    'call missing()',
    'selec',
  ]) {
    await failed.query('savepoint s');
    await expect(failed.query(text)).rejects.toMatchObject({ code: expect.stringMatching(/^42/) });
    await failed.query('rollback to s');
  }
  const copier = await openTransaction('insert into t values (2)');
  const { encodeParse, encodeBind, encodeExecute, SYNC } = frontend;
  const write = (...messages: Buffer[]) => void copier.connection.stream.write(Buffer.concat(messages));
  await new Promise((handleReadyForQuery, handleError) =>
    copier.query({
      submit: () => write(encodeParse('', 'copy t from stdin'), encodeBind('', ''), encodeExecute(), SYNC),
      handleCopyInResponse: () => write(copyData('3\n'), COPY_DONE, SYNC),
      handleCommandComplete: () => undefined,
      handleReadyForQuery,
      handleError,
    }),
  );
  await killPrimaryAndFailOver();
  expect([await commit(failed), await commit(copier)]).toEqual([COMMITTED, COMMITTED]);
  expect(await rowsOnNewPrimary()).toEqual([1, 2, 3, 100, 101, 102, 103, 104]);
});

test('G6: a transaction continues if a busy router learns of a shutdown only after the server has restarted', {
  tags: 'slow',
}, async () => {
  const sockets: Socket[] = [];
  const collect = (message: unknown) => void sockets.push((message as { socket: Socket }).socket);
  subscribe('net.client.socket', collect);
  onTestFinished(() => void unsubscribe('net.client.socket', collect));
  // The transaction must not get a connection that was opened before the subscription.
  await sql(fixture.primary, "CREATE ROLE late SUPERUSER LOGIN PASSWORD 'secret'");
  const c = await connectClient(fixture, { user: 'late', password: 'secret' });
  await waitForCatalog(c);
  await runStatements(c, ["set understudy.route = 'primary'", 'begin', 'table t']);
  const findPort = "SELECT client_port FROM pg_stat_activity WHERE state = 'idle in transaction'";
  const [backend] = await sql(fixture.primary, findPort);
  const toBackend = sockets.find(({ localPort }) => localPort === Number(backend!['client_port']))!.pause();

  const { server } = fixture.primary;
  await server.stop(60_000);
  await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await server.waitUntilReady(60_000);
  await once(toBackend.resume(), 'close');

  await c.query('insert into t values (1)');
  expect(await commit(c)).toBe(COMMITTED);
  expect(await sql(fixture.primary, 'TABLE t')).toHaveLength(1);
});

test('G9: a transaction continues only if its replay must store the same values', async () => {
  await setUp(`INSERT INTO t VALUES (1), (2); CREATE TABLE a (i int, at timestamptz); CREATE TABLE priced (i int);
    CREATE FUNCTION price() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SELECT max(i) INTO NEW.i FROM t; RETURN NEW; END';
    CREATE TRIGGER price BEFORE INSERT ON priced FOR EACH ROW EXECUTE FUNCTION price();
    CREATE FUNCTION copy_rows() RETURNS void LANGUAGE sql AS 'INSERT INTO a SELECT i FROM t'`);
  const refused = [
    await openTransaction('insert into a select i from t'),
    await openTransaction('update a set i = (select max(i) from t)'),
    await openTransaction('insert into priced values (0)'),
    await openTransaction('insert into a values (3)', "select set_config('app.i', i::text, true) is null from t"),
    await openTransaction('select i from t', 'insert into a values (1, now())'),
  ];
  const callerClosed = once(await openTransaction('select copy_rows()'), 'error');
  const ordinary = await openTransaction('update t set i = i + 10 where i = 1', 'insert into a values (2, now())');
  await killPrimaryAndFailOver();
  expect(await commit(ordinary)).toBe(COMMITTED);
  for (const c of refused) expect(await commit(c)).toMatch(/^40001 .* I$/);
  expect(await callerClosed).toMatchObject([{ code: '57P01' }]);
  expect(await sql(n2, 'SELECT i FROM a')).toEqual([{ i: 2 }]);
});

test.each(['none', 'blocked'] as const)(
  'G6: a session that has lost a commit is closed while idle, and the others stay (synchronous standbys: %s)',
  async kind => {
    await setUp(
      `CREATE FUNCTION hurry() RETURNS void LANGUAGE plpgsql AS 'BEGIN SET LOCAL synchronous_commit = off; END'`,
    );
    const run = async (...texts: string[]) => {
      const c = await connectClient(proxy);
      await waitForCatalog(c);
      for (const text of texts) await c.query(text);
      return c;
    };
    await fixture.primary.server.setSynchronousNames({ kind }, 60_000);
    const proxy = await startExtraProxy(fixture, {});
    const insert = 'insert into post default values';
    const survivor = await run('set synchronous_commit = local', insert);
    const losers = [
      await run(...(kind === 'none' ? [] : ['set synchronous_commit = off']), 'begin'),
      await run('begin', 'set local synchronous_commit = local'),
      await run('begin', 'select hurry()'),
      await run('begin', 'do $$ begin perform hurry(); end $$'),
    ];
    await waitForReplicaCatchUp(fixture);
    for (const replica of [n2, n3]) await replica.server.stopReceivingWal(5_000);
    for (const c of losers) await runStatements(c, [insert, 'commit']);
    const closed = Promise.all(losers.map(c => once(c, 'error')));
    await killPrimaryAndFailOver();
    for (const [error] of await closed) expect(error.message).toContain('commits that no standby may have');
    expect((await survivor.query('delete from post')).rowCount).toBe(1);
  },
);

test('G10: a transaction whose default has used now() continues only if its earlier reads are the same', async () => {
  const changed = 'select count(*) from t';
  const [marking, unchanged, timeless] = [
    await openTransaction(changed, 'insert into note (id) overriding system value values (1)'),
    await openTransaction(
      'select count(*) from t where i < 0',
      'insert into note (id) overriding system value values (2)',
    ),
    await openTransaction(changed, 'insert into post (id) values (1)'),
  ];
  await killPrimaryAndFailOver();
  expect(await Promise.all([marking, unchanged, timeless].map(commit))).toEqual([
    expect.stringContaining('40001'),
    COMMITTED,
    COMMITTED,
  ]);
});

test('G4: a session does not read without its lost commit while the next primary is promoted', async () => {
  const [c, other] = [await connectClient(fixture), await connectClient(fixture)];
  await waitForCatalog(c);
  await waitForReplicaCatchUp(fixture);
  for (const replica of [n2, n3]) await replica.server.stopReceivingWal(5_000);
  await runStatements(other, ["set understudy.consistency = 'eventual'"]);
  await runStatements(c, ["set understudy.consistency = 'session'", 'set synchronous_commit = local']);
  await runStatements(c, ['insert into t values (1)', 'show understudy.token']);
  await fixture.primary.server.fence();
  const endLsn = parseLsn(String((await sql(n3, 'SELECT pg_last_wal_replay_lsn() AS l'))[0]!['l']));
  const promoting = topologyWithPrimary(2, n2, [n3], 2, [{ timeline: 1, endLsn }]);
  fixture.topology.set({ ...promoting, primary: { kind: 'absent', reason: 'n2 is being promoted' } });
  const outcome = c.query('table t').catch((error: Error) => error.message);
  await waitForPositionPoll(n3);
  expect((await other.query('table t')).rowCount).toBe(0);
  await failOverTo(fixture, n2, n3);
  expect(await outcome).toContain('commits that no standby may have');
});

describe('after an asynchronous commit has survived a failover, its session', () => {
  /** Promotes a server without a transaction ID boundary, as when replay has not finished in time. */
  async function promote(next: TestMember, timeline: number, parent: number): Promise<void> {
    await next.server.stopReceivingWal(5_000);
    await next.server.setSynchronousNames({ kind: 'none' }, 60_000);
    const { switchLsn } = await next.server.promote(timeline, AbortSignal.timeout(60_000));
    const older = fixture.topology.current().history.filter(fork => fork.timeline < parent);
    const history = [...older, { timeline: parent, endLsn: switchLsn }];
    fixture.topology.set(topologyWithPrimary(timeline, next, [], timeline, history));
  }

  /** Returns a session whose commit only n2 has received. By then n2 has been the primary, and has been killed. */
  async function commitAndLoseTwoPrimaries(): Promise<pg.Client> {
    const c = await connectClient(fixture);
    await n3.server.stopReceivingWal(5_000);
    await runStatements(c, ['set synchronous_commit = local', 'insert into t values (1)']);
    // Without a boundary, the router's evidence is a poll that finds n2 past the position after the commit.
    await c.query('show understudy.token');
    await sql(fixture.primary, 'CHECKPOINT');
    await waitForReplicaCatchUp({ primary: fixture.primary, replicas: [n2] });
    await waitForPositionPoll(n2);
    await fixture.primary.server.fence();
    await promote(n2, 2, 1);
    expect((await c.query('table t')).rowCount).toBe(1);
    await n2.server.fence();
    return c;
  }

  test('stays if the same server is promoted again', async () => {
    const c = await commitAndLoseTwoPrimaries();
    await n2.server.start({ role: 'replica', upstream: null });
    await n2.server.waitUntilReady(60_000);
    await promote(n2, 3, 2);
    expect((await c.query('delete from t')).rowCount).toBe(1);
  });

  test('is closed if the next primary has never followed that server', async () => {
    const closed = once(await commitAndLoseTwoPrimaries(), 'error');
    await promote(n3, 3, 1);
    expect((await closed)[0].message).toContain('commits that no standby may have');
  });
});
