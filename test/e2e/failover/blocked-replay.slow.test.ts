// Everything that needs a replica's replay cancels the readers in its way. Otherwise each test would wait for a day.

import { readControlFile } from '@understudy/postgres/formats';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import type { MemberStatus } from '../../../packages/server/src/api/types.ts';
import { fetchAllEvents } from '../../chaos/run.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';
import { findSession } from '../proxy/activity.ts';
import { beginReport, connect, waitForBlockedReplica } from './blocked-replay.ts';
import { dataOf, runSql, watchInterventions } from './no-harm.ts';

const CONFLICTS = {
  lock: { read: 'begin; table t', write: ['begin; lock t; commit'], waitEvent: /relation/ },
  snapshot: {
    read: 'begin isolation level repeatable read; table t',
    write: ['delete from t', 'vacuum (truncate off) t'],
    waitEvent: /Snapshot/,
  },
  pin: { read: 'begin; declare c cursor for table t; fetch c', write: ['vacuum t'], waitEvent: /Buffer/ },
};

/** Blocks the replay of the first replica. `bystander` is a later transaction that is not in the way. */
async function block(
  cluster: TestCluster,
  kind: keyof typeof CONFLICTS,
): Promise<{ replica: MemberStatus; reader: pg.Client; bystander: pg.Client }> {
  const status = await cluster.waitForStatus(
    'a settled cluster',
    s => isSettled(s) && s.members.every(m => !m.replayBlocker),
  );
  const replica = status.members.find(({ role }) => role === 'replica')!;
  const [primary, reader, bystander] = [
    await connect(cluster, primaryOf(status)),
    await connect(cluster, replica),
    await connect(cluster, replica),
  ];
  await primary.query('drop table if exists t; create table t as select generate_series(1, 10) n');
  await primary.query('delete from t where n = 10');
  const [{ lsn }] = (await primary.query('select pg_current_wal_flush_lsn() as lsn')).rows;
  await until(
    'replay',
    async () => (await reader.query('select where pg_last_wal_replay_lsn() >= $1', [lsn])).rows[0] ?? null,
  );
  const [{ pid }] = (await reader.query('select pg_backend_pid() as pid')).rows;
  await reader.query(CONFLICTS[kind].read);
  // VACUUM removes nothing while any other session on the primary has an older snapshot.
  await until('the conflict', async () => {
    for (const sql of CONFLICTS[kind].write) await primary.query(sql);
    const { rows } = await bystander.query("select wait_event from pg_stat_activity where backend_type = 'startup'");
    return CONFLICTS[kind].waitEvent.exec(rows[0].wait_event);
  });
  expect(await waitForBlockedReplica(cluster)).toMatchObject({
    id: replica.id,
    inCohort: true,
    replayBlocker: { pid },
  });
  await bystander.query('begin');
  return { replica, reader, bystander };
}

async function exceedFailoverBacklog(cluster: TestCluster): Promise<void> {
  const writer = await connect(cluster);
  for (let megabytes = 0; megabytes <= 32; megabytes += 16)
    await writer.query("select pg_logical_emit_message(true, '', repeat(repeat('x', 1024), 16 * 1024))");
}

async function waitForCancel(cluster: TestCluster, reason: string): Promise<void> {
  await until(
    reason,
    async () =>
      (await fetchAllEvents(cluster)).find(e => e.kind === 'readers-cancelled' && e.message.includes(reason)) ?? null,
  );
  await cluster.waitForStatus('replay', ({ members }) => members.every(m => !m.replayBlocker));
}

describe('with one replica', () => {
  let cluster: TestCluster;
  beforeAll(async () => {
    cluster = await TestCluster.start({
      replicas: 1,
      postgres: { hot_standby_feedback: 'off' },
      failover: { flapBlockMs: 1 },
    });
  });
  afterAll(() => cluster.destroy());

  it.each(['lock', 'snapshot', 'pin'] as const)('a switchover ends a conflict over a %s', async kind => {
    const { replica, reader } = await block(cluster, kind);
    const interventions = await watchInterventions(cluster);
    expectSuccess(await cluster.command('switchover', '--yes'));
    await expect(reader.query('select')).rejects.toThrow();
    expect(await interventions()).toEqual([`primary-promoted ${replica.id}`]);
  });

  it('an ordinary commit leaves the reader alone, and one with remote_apply cancels only that reader', async () => {
    const { reader, bystander } = await block(cluster, 'lock');
    await runSql(cluster, 'insert into t values (1)');
    await reader.query('select');
    await runSql(cluster, 'set synchronous_commit = remote_apply', 'insert into t values (1)');
    await waitForCancel(cluster, 'remote_apply');
    await bystander.query('select');
  });

  it('a replica that has lost its stream connects again', async () => {
    const { bystander } = await block(cluster, 'snapshot');
    process.kill((await bystander.query('select pid from pg_stat_wal_receiver')).rows[0].pid, 'SIGTERM');
    await cluster.waitForStatus('a new stream', ({ members }) => members.every(m => !m.replayBlocker && !m.detail));
  });

  it('the unreplayed WAL has a limit', async () => {
    await block(cluster, 'lock');
    await exceedFailoverBacklog(cluster);
    await waitForCancel(cluster, 'of WAL wait');
  });

  it("a router's client stays connected when its transaction is cancelled", async () => {
    const reader = await beginReport(cluster, 't');
    await runSql(cluster, 'set synchronous_commit = remote_apply', 'alter table t add a int');
    await expect(reader.query('table t')).rejects.toMatchObject({
      code: '40001',
      message: expect.stringContaining('remote_apply'),
    });
    await reader.query('rollback');
    await reader.query('select a from t');
  });

  it('G17: exports run on the primary, unless the client asks for a replica', async () => {
    const client = await connect(cluster);
    const lastRoute = async (): Promise<string> =>
      JSON.stringify((await client.query('show understudy.last_route')).rows);
    await client.query('copy t to stdout');
    expect(await lastRoute()).toContain('hot_standby_feedback');
    expectSuccess(await cluster.command('config', 'set', 'hot_standby_feedback', 'on'));
    await until('another reason', async () => {
      await client.query('copy t to stdout');
      return /an export(?!.*feedback)/.test(await lastRoute());
    });
    await client.query('/* understudy:replica */ begin isolation level repeatable read read only');
    await client.query('select max(n) from t');
    expect(await lastRoute()).toContain('an export');
    await client.query('commit');
    await client.query("set understudy.route = 'replica'");
    await client.query('copy t to stdout');
    expect(await lastRoute()).not.toContain((await cluster.status()).primary);
  });

  it('an operator finds the reader and terminates it', async () => {
    const reader = await beginReport(cluster, 't');
    await runSql(cluster, 'alter table t add b int');
    const replica = await waitForBlockedReplica(cluster);
    const session = await findSession(cluster, reader);
    expect(session).toMatchObject({
      backends: [expect.stringContaining(`${replica.id}/`)],
      application: 'reports',
      blocksReplay: 'yes',
    });
    expect((await cluster.command('activity', 'list')).stdout).toMatch(/reports .* idle in transaction +replay/);
    expect(await cluster.command('activity', 'cancel')).toMatchObject({ code: 2 });
    expect((await cluster.command('activity', 'cancel', session.id)).stderr).toContain('runs no statement');
    expect((await cluster.command('activity', 'terminate', `${session.id}0`)).stderr).toContain('has ended');
    expectSuccess(await cluster.command('activity', 'terminate', session.id));
    await cluster.waitForStatus('replay', ({ members }) => members.every(m => !m.replayBlocker));
    await expect(reader.query('table t')).rejects.toThrow();
  });

  it('a read that an operator cancels on a replica is not retried', async () => {
    const reader = await beginReport(cluster, 't');
    await reader.query('rollback');
    await reader.query('set understudy.consistency = eventual');
    const read = reader
      .query('select count(*) from t a, t b, t c, t d, t e, generate_series(1, 100000)')
      .catch((error: unknown) => error);
    const { id, backends } = await findSession(cluster, reader);
    expect(backends.join()).not.toContain((await cluster.status()).primary);
    expectSuccess(await cluster.command('activity', 'cancel', id));
    expect(await read).toMatchObject({ code: '57014' });
  });

  it("a test's action does not wait", async () => {
    await block(cluster, 'lock');
    expectSuccess(await cluster.command('test', 'resume-replication'));
  });

  it('a shutdown does not wait', async () => {
    const { replica } = await block(cluster, 'pin');
    expectSuccess(await cluster.command('down'));
    const { state } = await readControlFile(dataOf(cluster, replica.id));
    expect(state).toBe('shut-down-in-recovery');
  });
});

it('a blocked replica is passed over, and acknowledges the commits of the new primary', async () => {
  const cluster = await TestCluster.start({ replicas: 2 });
  onTestFinished(() => cluster.destroy());
  const { replica } = await block(cluster, 'lock');
  expectSuccess(await cluster.command('switchover', '--yes'));
  const { members } = await cluster.waitForStatus('a settled cluster', isSettled);
  expect(members.find(({ id }) => id === replica.id)).toMatchObject({ role: 'replica', inCohort: true, detail: null });
});

it('G17: a reader may hold back any amount of WAL while another replica is current', async () => {
  const cluster = await TestCluster.start({ replicas: 2 });
  onTestFinished(() => cluster.destroy());
  const spare = async (): Promise<{ id: string; reader: pg.Client; other: MemberStatus }> => {
    const {
      replica: { id },
      reader,
    } = await block(cluster, 'lock');
    await exceedFailoverBacklog(cluster);
    const { members } = await cluster.waitForStatus(
      'a spared replica',
      s => s.verdict === 'healthy' && s.members.some(m => m.id === id && !m.inCohort),
    );
    await reader.query('table t');
    return { id, reader, other: members.find(m => m.role === 'replica' && m.id !== id)! };
  };
  const waitForCohort = (id: string): Promise<unknown> =>
    cluster.waitForStatus('its return', ({ members }) => members.some(m => m.id === id && m.inCohort));

  const finishing = await spare();
  await finishing.reader.query('commit');
  await waitForCohort(finishing.id);

  const passedOver = await spare();
  await runSql(cluster, 'create table acknowledged ()');
  expect(await cluster.killPrimary()).toBe(passedOver.other.id);
  await runSql(cluster, 'drop table acknowledged');
  await waitForCohort(passedOver.id);

  const needed = await spare();
  expectSuccess(await cluster.command('replica', 'remove', needed.other.id, '--yes'));
  await waitForCancel(cluster, 'a failover would need');
  await waitForCohort(needed.id);
});
