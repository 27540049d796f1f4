import { frontend } from '@understudy/wire';
import pg from 'pg';
import { expect, onTestFinished, test } from 'vitest';
import { advanceClock } from '../../../../../test/support/clock.ts';
import { failOverTo } from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, testProxyOptions, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import {
  blockCommit,
  COMMITTED,
  commit,
  FAILOVER_OPTIONS,
  fixture,
  messageTypes,
  n2,
  n3,
  openTransaction,
  rowsOnNewPrimary,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';

useFailoverFixture();

async function failOverAfterHoldTimeout(): Promise<void> {
  advanceClock(FAILOVER_OPTIONS.holdTimeoutMs);
  await fixture.primary.server.fence();
  await failOverTo(fixture, n2, n3);
}

const drainingPrimary = () =>
  ({ kind: 'draining', server: toRoutableServer(fixture.primary), drainUntilMs: Number.POSITIVE_INFINITY }) as const;

async function waitForBlockedStatement(): Promise<void> {
  const findWaiter = 'SELECT FROM pg_locks WHERE NOT granted';
  await until('the statement waits', async () => (await sql(fixture.primary, findWaiter)).length > 0);
}

test('a statement that has run for longer than the hold timeout waits for the next primary', {
  tags: 'slow',
}, async () => {
  const c = await openTransaction('insert into t values (1)');
  const { port } = fixture.primary.spec.settings;
  const rival = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: CREDENTIALS.superuser });
  rival.on('error', () => undefined);
  await rival.connect();
  onTestFinished(() => rival.end());
  await rival.query('BEGIN; INSERT INTO t VALUES (2)');
  const inserting = c.query('insert into t values (2)').catch((error: Error) => error);
  await waitForBlockedStatement();

  await failOverAfterHoldTimeout();
  expect(await inserting).toMatchObject({ rowCount: 1 });
  await c.query('commit');
  expect(await rowsOnNewPrimary()).toEqual([1, 2]);
});

test('a commit that has run for longer than the hold timeout gets its outcome from the next primary', async () => {
  const c = await openTransaction('insert into t values (1)');
  const { outcome } = await blockCommit('replicated', () => commit(c));

  await failOverAfterHoldTimeout();
  expect(await outcome).toBe(COMMITTED);
  expect(await rowsOnNewPrimary()).toEqual([1]);
});

test('a statement that has waited for a backend for longer than the hold timeout waits for the next primary', async () => {
  await fixture.proxy.reload(
    testProxyOptions({ ...FAILOVER_OPTIONS, roleConnections: { '*': 1 }, queueTimeoutMs: 600_000 }),
  );
  const c = await connectClient(fixture);
  const rival = await openTransaction('insert into t values (1)');
  const inserting = c.query('insert into t values (2)').catch((error: Error) => error);
  await until('the statement waits', async () => fixture.proxy.stats().pools.some(({ waiting }) => waiting > 0));

  await failOverAfterHoldTimeout();
  await rival.query('commit');
  expect(await inserting).toMatchObject({ rowCount: 1 });
});

test('a statement that has been held, and then queued for that long, is held again when the next primary fails', async () => {
  await fixture.proxy.reload(
    testProxyOptions({ ...FAILOVER_OPTIONS, roleConnections: { '*': 1 }, queueTimeoutMs: 600_000 }),
  );
  const [rival, c] = [await connectClient(fixture), await connectClient(fixture)];
  const losePrimary = (term: number) =>
    fixture.topology.set({
      ...fixture.topology.current(),
      term,
      primary: { kind: 'absent', reason: 'it has crashed' },
    });
  const waitUntilHeld = (count: number) => until('the hold', () => fixture.proxy.stats().held === count);
  losePrimary(2);
  await fixture.primary.server.fence();
  const opening = rival.query('begin; insert into t values (1)');
  await waitUntilHeld(1);
  const inserting = c.query('insert into t values (2)').catch((error: Error) => error);
  await waitUntilHeld(2);
  const topology = await failOverTo(fixture, n2, n3);
  await opening;
  await until('the statement waits', () => fixture.proxy.stats().pools.some(({ waiting }) => waiting > 0));

  advanceClock(FAILOVER_OPTIONS.holdTimeoutMs);
  losePrimary(3);
  // The replay of the rival's transaction is held too.
  await Promise.race([inserting, waitUntilHeld(2)]);
  fixture.topology.set({ ...topology, term: 3 });
  await rival.query('rollback');
  expect(await inserting).toMatchObject({ rowCount: 1 });
});

test('in a drain, a long statement gets its response at once, and a write that is pipelined behind it waits', {
  tags: 'slow',
}, async () => {
  // The end of a hold flushes the response too, so the hold must outlast the client's wait for that response.
  const holdTimeoutMs = 60_000;
  await fixture.proxy.reload(testProxyOptions({ holdTimeoutMs }));
  const rival = await openTransaction('insert into t values (2)');
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => c.end());
  c.send(frontend.encodeQuery('insert into t values (2)'));
  await waitForBlockedStatement();
  const open = fixture.topology.current();
  fixture.topology.set({ ...open, primary: drainingPrimary() });
  c.send(frontend.encodeQuery('insert into t values (3)'));
  // The router has read the second write by the time it has served this later request.
  await rival.query('table t');

  advanceClock(holdTimeoutMs);
  await rival.query('ROLLBACK');
  expect(messageTypes(await c.untilReady())).toBe('CZ');
  fixture.topology.set(open);
  expect(messageTypes(await c.untilReady())).toBe('CZ');
});

test('a read that is taken off a stalled replica after the hold timeout waits for the primary', {
  tags: 'slow',
}, async () => {
  const open = fixture.topology.current();
  fixture.topology.set({ ...open, replicas: open.replicas.filter(({ id }) => id === n2.id) });
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  const sleepOnReplica = 'SELECT pg_sleep($1 * pg_is_in_recovery()::int) FROM pg_am LIMIT 1';
  await c.query(sleepOnReplica, [0]);
  let hasEnded = false;
  const reading = c
    .query(sleepOnReplica, [600])
    .catch((error: Error) => error)
    .finally(() => (hasEnded = true));
  const findSleeper = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
  await until('the read runs on the replica', async () => hasEnded || (await sql(n2, findSleeper)).length > 0);
  // The router leaves a read alone while its replica reports it as active.
  const findBackends = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' OR usename = 'understudy_router'";
  const pids = (await sql(n2, findBackends)).map(({ pid }) => Number(pid));
  for (const pid of pids) process.kill(pid, 'SIGSTOP');
  try {
    // With weight 0, the replica keeps its connections but cannot get the second attempt.
    const replicas = open.replicas.map(replica => ({ ...replica, weight: 0 }));
    fixture.topology.set({ ...open, primary: drainingPrimary(), replicas });
    advanceClock(FAILOVER_OPTIONS.holdTimeoutMs);
    await until('the read is held', async () => hasEnded || fixture.proxy.stats().held === 1);
    fixture.topology.set({ ...open, replicas });
    expect(await reading).toMatchObject({ rowCount: 1 });
  } finally {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  }
});
