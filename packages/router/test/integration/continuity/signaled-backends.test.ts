// pg_terminate_backend() and pg_cancel_backend() act on the client that holds the backend.

import { once } from 'node:events';
import type pg from 'pg';
import { describe, expect, test } from 'vitest';
import { failOverTo } from '../../../../../test/support/manual-failover.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, testProxyOptions } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { FAILOVER_OPTIONS, fixture, n2, n3, useFailoverFixture, waitForCatalog } from '../support/failover-fixture.ts';

useFailoverFixture();

const TERMINATED = { severity: 'FATAL', code: '57P01' };
const TERMINATE = 'pg_terminate_backend(pid)';
const RESERVED = "state = 'idle in transaction' AND NOT pg_is_in_recovery()";

async function connectTarget(...texts: string[]): Promise<pg.Client> {
  const c = await connectClient(fixture, { application_name: 'target' });
  await waitForCatalog(c);
  for (const text of texts) await c.query(text);
  return c;
}

/** Waits until a backend of the target meets the condition on any server, and evaluates `call` for it. */
const onBackend = (condition: string, call: string): Promise<unknown> =>
  until(`a backend has ${condition}`, async () => {
    const query = `SELECT ${call} FROM pg_stat_activity WHERE application_name = 'target' AND ${condition}`;
    for (const member of [fixture.primary, ...fixture.replicas]) if ((await sql(member, query)).length > 0) return true;
    return false;
  });

/** Returns the first error that the client gets, whether it is idle then or runs one of the texts. */
function firstError(c: pg.Client, ...texts: string[]): Promise<unknown> {
  const run = async (): Promise<void> => {
    for (const text of texts) await c.query(text);
  };
  return new Promise(resolve => {
    c.on('error', error => 'code' in error && resolve(error));
    run().then(resolve, resolve);
  });
}

describe('a transaction that has only read on replicas', () => {
  test('ends with its backend on the primary', async () => {
    const ended = once(await connectTarget('begin', 'table t'), 'error');
    await onBackend(RESERVED, TERMINATE);
    expect(await ended).toMatchObject([TERMINATED]);
  });

  test('cannot commit while the router checks whether the server is stopping', async () => {
    const c = await connectTarget('begin', 'table t');
    const admin = await connectClient({ ...fixture, port: fixture.primary.spec.settings.port });
    await onBackend(RESERVED, 'pid');
    // The lock delays the login with which the router checks.
    await admin.query(`BEGIN; LOCK pg_db_role_setting; SELECT ${TERMINATE} FROM pg_stat_activity WHERE ${RESERVED}`);
    const failed = firstError(c, 'insert into t values (1)', 'commit');
    await admin.query('COMMIT');
    expect(await failed).toMatchObject(TERMINATED);
    expect(await sql(fixture.primary, 'table t')).toEqual([]);
  });

  test("survives that backend's timeout while the client is busy on a replica", { tags: 'slow' }, async () => {
    const c = await connectTarget("set idle_in_transaction_session_timeout = '1s'", 'begin');
    expect(await firstError(c, 'select pg_sleep(2)', 'insert into t values (1)', 'commit')).toBeUndefined();
  });

  test('G6: survives a restart of the primary', async () => {
    const c = await connectTarget('begin', 'table t');
    await onBackend(RESERVED, 'pid');
    await fixture.primary.server.stop(60_000);
    await fixture.primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    expect(await firstError(c, 'insert into t values (1)', 'commit')).toBeUndefined();
  });
});

describe.each([
  ['a write', [], 'insert into t select 1 from pg_sleep(5)'],
  ['a DO block', [], 'do $$ begin perform pg_sleep(5); insert into t values (1); end $$'],
  ["a transaction's first write", ['begin'], 'insert into t select 1 from pg_sleep(5)'],
  ['a read', [], 'select pg_sleep(5)'],
  ['a read in a read-only transaction', ['begin read only'], 'select pg_sleep(5)'],
])('%s that has just begun', { tags: 'slow' }, (_, setup, text) => {
  test.each([
    [TERMINATE, TERMINATED],
    ['pg_cancel_backend(pid)', { severity: 'ERROR', code: '57014' }],
  ])('fails after %s', async (call, error) => {
    const failed = firstError(await connectTarget(...setup), text);
    await onBackend("wait_event = 'PgSleep'", call);
    expect(await failed).toMatchObject(error);
    expect(await sql(fixture.primary, 'table t')).toEqual([]);
  });
});

test.each([
  ['terminate', TERMINATED],
  ['cancel', { severity: 'ERROR', code: '57014' }],
])('a client can %s itself', async (action, error) => {
  const call = `pg_${action}_backend(pg_backend_pid())`;
  await connectTarget(`create function ${action}_self() returns bool language plpgsql
    as 'begin perform ${call}, pg_sleep(5); return true; end'`);
  for (const setup of [[], ['begin'], ['begin', 'table t'], ['begin read only', 'table t']])
    for (const text of [`select ${call}`, `select ${action}_self()`])
      for (const query of [{ text }, { text, name: 'prepared' }]) {
        const c = await connectTarget(...setup);
        expect.soft(await c.query(query).catch(each => each), JSON.stringify([setup, query])).toMatchObject(error);
        await c.end();
      }
});

test.each([
  ['listens', 'auto', 'listen news'],
  ['has a temporary table', 'auto', 'create temp table mine ()'],
  ['is in session mode', 'session', 'insert into t values (1)'],
] as const)('an idle client that %s ends with its backend', { tags: 'slow' }, async (_, poolMode, text) => {
  const c = await connectTarget();
  await fixture.proxy.reload(testProxyOptions({ ...FAILOVER_OPTIONS, poolMode }));
  await c.query(text);
  const ended = once(c, 'error');
  await onBackend('NOT pg_is_in_recovery()', TERMINATE);
  expect(await ended).toMatchObject([TERMINATED]);
});

test('a transaction whose replay is terminated is not replayed again', { tags: 'slow' }, async () => {
  const c = await connectTarget('begin', 'insert into t values (1)');
  await fixture.primary.server.fence();
  const locker = await connectClient({ ...fixture, port: n2.spec.settings.port });
  await failOverTo(fixture, n2, n3, async () => void (await locker.query('begin; lock t')));
  const failed = firstError(c, 'commit');
  const terminate = `SELECT ${TERMINATE} FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'insert%'`;
  await until('the replay waits', async () => (await sql(n2, terminate)).length > 0);
  await locker.end();
  expect(await failed).toMatchObject(TERMINATED);
  expect(await sql(n2, 'table t')).toEqual([]);
});

test('a client can terminate itself by the process ID of its login', { tags: 'slow' }, async () => {
  for (const setup of [[], ['begin', 'insert into t values (1)']]) {
    const c = await connectTarget(...setup);
    const { processID } = c as pg.Client & { processID: number };
    expect(await firstError(c, `select pg_terminate_backend(${processID})`, 'commit')).toMatchObject(TERMINATED);
  }
  expect(await sql(fixture.primary, 'table t')).toEqual([]);
});
