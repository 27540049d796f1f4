// The agents' background work, on real clusters.

import pg from 'pg';
import { expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';

async function start(...options: string[]) {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up('--replicas', '1', ...options));
  const pool = cluster.pool(1);
  onTestFinished(() => pool.end());
  const waitFor = (sql: string) => until(sql, async () => (await pool.query(sql)).rowCount);
  return { cluster, pool, waitFor };
}

test("G11: a former primary's slot for conflict detection does not hold back VACUUM", async () => {
  const { cluster, pool, waitFor } = await start('--provider', 'embedded', '--postgres', '19');
  await pool.query(`create subscription s connection 'dbname=unused' publication p
    with (connect = false, slot_name = none, retain_dead_tuples)`);
  await waitFor("select from pg_replication_slots where slot_name = 'pg_conflict_detection' and xmin is not null");
  await cluster.waitForStatus('a settled cluster', isSettled);
  await cluster.switchover();
  await cluster.waitForStatus('a settled cluster', isSettled);
  await pool.query('drop subscription s');
  // The reload wakes the launcher, which drops the primary's own slot.
  await pool.query('select pg_reload_conf()');
  const { xid } = (await pool.query('select pg_current_xact_id()::xid as xid')).rows[0];
  await waitFor(`select from pg_replication_slots having max(age(xmin)) < age('${xid}'::xid)`);
});

test('G14: a step of the maintenance that keeps failing raises an alarm until it works', async () => {
  const { cluster } = await start();
  const client = new pg.Client(Object.assign(new URL(cluster.url), { pathname: 'understudy_agent' }).href);
  await client.on('error', () => undefined).connect();
  onTestFinished(() => client.end());
  await client.query('set allow_system_table_mods = on; alter view pg_prepared_xacts rename to renamed');
  const { alarms } = await cluster.waitForStatus('the alarm', status => status.alarms.length > 0);
  // The replica replays the change, so its step fails too.
  for (const alarm of alarms)
    expect(alarm).toMatchObject({ code: 'maintenance-failing', message: expect.stringContaining('prepared_xacts') });
  await client.query('alter view renamed rename to pg_prepared_xacts');
  await cluster.waitForStatus('no alarm', status => status.alarms.length === 0);
});

test('G11: VACUUM and CLUSTER work right after a write', async () => {
  const { pool, waitFor } = await start();
  const readPages = async () =>
    (await pool.query("select relpages, relallvisible from pg_class where relname = 't'")).rows[0];
  await waitFor('select from pg_replication_slots where xmin is not null');
  for (const command of ['vacuum full t', 'cluster t using t_pkey']) {
    await pool.query('drop table if exists t; create table t (i int primary key) with (autovacuum_enabled = off)');
    await pool.query('insert into t select generate_series(1, 10000)');
    await pool.query('vacuum t');
    expect(await readPages()).toEqual({ relpages: 45, relallvisible: 45 });
    await pool.query('delete from t where i > 1');
    await pool.query(command);
    expect(await readPages()).toMatchObject({ relpages: 1 });
  }
});

test('G2, G14: status names a subscriber that is no subscription, and an event each slot that a failover loses', async () => {
  const { cluster, pool } = await start();
  await pool.query("select pg_replication_origin_create('only_a_label'), pg_replication_origin_create('other_tool')");
  await pool.query("select pg_create_physical_replication_slot('receiver', true)");
  await pool.query("select pg_replication_origin_advance('other_tool', '1/0')");
  const warnings = await until('the warning', async () => {
    const { warnings } = JSON.parse((await cluster.command('status', '--json')).stdout);
    return JSON.stringify(warnings).match(/subscriber-unprotected.*?origin (.*?)\)/);
  });
  expect(warnings[1]).toBe('other_tool');
  await cluster.waitForStatus('a settled cluster', isSettled);
  await cluster.killPrimary();
  await until('the event', async () => /slot receiver was lost/.exec((await cluster.command('events')).stdout));
});
