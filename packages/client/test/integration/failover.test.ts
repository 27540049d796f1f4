import { once } from 'node:events';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest';
import { ClusterTemplate } from '../../../../test/support/cluster-template.ts';
import { promoteExternally, sleepOnlyOn, waitForSleepingQueries } from '../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { type ClientBench, clientBenchOn, type RoutedPool } from './fixture.ts';

describe('a failover that the pool is not notified of', () => {
  let stopped: ClusterTemplate;
  let cluster: ClientBench;
  let pool: RoutedPool;
  let n2: TestMember;

  beforeAll(async () => {
    stopped = await ClusterTemplate.create(1, primary => sql(primary, 'create table t(i int)'));
  });
  afterAll(() => stopped?.close());

  beforeEach(async () => {
    cluster = clientBenchOn(await stopped.startCopy());
    n2 = cluster.replicas[0] as TestMember;
    // A promotion can be slow on a busy machine.
    pool = cluster.pool({ holdTimeoutMs: 120_000 });
  });
  afterEach(() => cluster.close());
  it('enables continuity unless the role or database overrides it', { tags: 'slow' }, async () => {
    const continuity = async (of: RoutedPool): Promise<unknown> =>
      Object.values((await of.query('show understudy.continuity')).rows[0])[0];
    expect(await continuity(pool)).toBe('on');
    await sql(cluster.primary, "alter role postgres set understudy.continuity = 'commits'");
    // A session that starts before any server has reported the setting gets the default.
    const later = cluster.pool({ holdTimeoutMs: 119_000 });
    const check = async (): Promise<true | null> => {
      const client = await later.connect();
      const reported = Object.values((await client.query('show understudy.continuity')).rows[0])[0];
      client.release(true);
      return reported === 'commits' ? true : null;
    };
    await until('a new client gets the settings of its role', check);
  });

  it('closes an idle client that has lost its advisory lock', async () => {
    const client = await pool.connect();
    await client.query('select pg_advisory_lock(1)');
    const closed = once(client, 'error');
    client.on('error', () => undefined);
    await cluster.primary.server.fence();
    expect(await closed).toMatchObject([{ severity: 'FATAL', code: '57P01' }]);
    client.release();
    expect(pool.totalCount).toBe(0);
  });

  it('continues an open transaction on the new primary', async () => {
    const client = await pool.connect();
    await client.query('begin');
    await client.query('insert into t values (1)');
    await cluster.primary.server.fence();
    await promoteExternally(n2);
    await client.query('insert into t values (2)');
    await client.query('commit');
    expect((await pool.query('select i from t order by i')).rows).toEqual([{ i: 1 }, { i: 2 }]);
    client.release();
  });

  it('reports a transaction as rolled back when continuity is off, and keeps the client usable', {
    tags: 'slow',
  }, async () => {
    const client = await pool.connect();
    await client.query("set understudy.continuity = 'off'");
    await client.query('begin');
    await client.query('insert into t values (1)');
    await cluster.primary.server.fence();
    await promoteExternally(n2);
    await expect(client.query('insert into t values (2)')).rejects.toMatchObject({ code: '57P01' });
    await expect(client.query('insert into t values (3)')).rejects.toMatchObject({ code: '25P02' });
    expect((await client.query('rollback')).command).toBe('ROLLBACK');
    expect((await client.query('insert into t values (4) returning i')).rows).toEqual([{ i: 4 }]);
    expect((await client.query('select i from t')).rows).toEqual([{ i: 4 }]);
    client.release();
  });

  it('applies an in-flight write exactly once on the new primary, and retries an in-flight read', async () => {
    const writing = pool.query(`insert into t select 1 from ${sleepOnlyOn(cluster.primary)}`);
    await waitForSleepingQueries([cluster.primary]);
    await cluster.primary.server.fence();
    const reading = pool.query('select pg_is_in_recovery() as r, pg_sleep(0.2) from pg_am limit 1');
    await promoteExternally(n2);
    expect([(await writing).rowCount, (await reading).rows.length]).toEqual([1, 1]);
    expect((await pool.query('select i from t')).rows).toEqual([{ i: 1 }]);
  });

  it('reports an unknown outcome for an in-flight write when continuity is off', { tags: 'slow' }, async () => {
    const client = await pool.connect();
    await client.query("set understudy.continuity = 'off'");
    const failed = expect(client.query('insert into t select 1 from pg_sleep(60)')).rejects.toMatchObject({
      code: '08007',
    });
    await waitForSleepingQueries([cluster.primary]);
    await cluster.primary.server.fence();
    await failed;
    client.release();
  });

  it('reports pg_terminate_backend to that session only, as PostgreSQL does', { tags: 'slow' }, async () => {
    const insert = 'insert into t values (1) returning pg_backend_pid() as pid';
    const [held, free] = [await pool.connect(), await pool.connect()];
    await held.query('begin');
    const lost = (await held.query(insert)).rows[0].pid;
    const reported = once(held, 'error');
    // As with pg, a second error event reports that the connection has closed.
    held.on('error', () => undefined);
    await sql(cluster.primary, `select pg_terminate_backend(${lost})`);
    expect((await reported)[0]).toMatchObject({ code: '57P01' });
    expect((await free.query(insert)).rowCount).toBe(1);
    held.release();
    free.release();
  });
});
