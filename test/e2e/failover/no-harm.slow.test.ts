// The cases of no-harm.test.ts that have to outlast a long timeout.

import { appendFileSync, chmodSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it, onTestFinished } from 'vitest';
import { inspectLocalCluster } from '../../../packages/server/src/cli/client/target.ts';
import { fetchAllEvents } from '../../chaos/run.ts';
import { TestCluster } from '../../support/cluster.ts';
import { postgresPids, signalAll } from '../../support/freeze.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';
import { crash, dataOf, runSql, waitForAlarm, watchInterventions } from './no-harm.ts';

async function start(settings: Readonly<Record<string, unknown>>): Promise<TestCluster> {
  const cluster = await TestCluster.start(settings);
  onTestFinished(() => cluster.destroy());
  return cluster;
}

it('a primary without a synchronous standby keeps its unlogged data while the supervisor stalls', async () => {
  const cluster = await start({ replicas: 1, durability: 'async' });
  await runSql(cluster, 'create unlogged table cache as select 1 as n');
  const interventions = await watchInterventions(cluster);
  const supervisor = inspectLocalCluster(cluster.data).supervisorPid!;
  signalAll([supervisor], 'SIGSTOP');
  // The fault lasts for three leases.
  await delay(3000);
  signalAll([supervisor], 'SIGCONT');
  await cluster.waitUntilHealthy();
  expect(await runSql(cluster, 'table cache')).toEqual([{ n: 1 }]);
  expect(await interventions()).toEqual([]);
});

it.runIf(process.platform === 'linux')('a promotion that makes no progress is left to another member', async () => {
  const cluster = await start({ replicas: 2, failover: { electionTimeoutMs: 1000 } });
  const interventions = await watchInterventions(cluster);
  const isStartup = (pid: number): boolean => readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes('startup');
  signalAll([(await postgresPids(cluster, 'n2')).find(isStartup)!], 'SIGSTOP');
  expect(await cluster.killPrimary()).not.toBe('n2');
  expect((await interventions()).filter(each => !each.startsWith('primary-promoted'))).toEqual(['server-fenced n2']);
});

it('a replica is copied again when its WAL is gone, but not when it merely cannot connect', async () => {
  const cluster = await start({ replicas: 2 });
  appendFileSync(join(dataOf(cluster, 'n1'), 'postgresql.conf'), '\nmax_slot_wal_keep_size = 1\n');
  const interventions = await watchInterventions(cluster);
  // The agent would undo an override in any other place.
  const path = join(dataOf(cluster, 'n3'), 'postgresql.auto.conf');
  const original = readFileSync(path, 'utf8');
  writeFileSync(join(dataOf(cluster, 'n3'), 'slot.conf'), "primary_slot_name = 'missing'\n");
  appendFileSync(path, "\ninclude 'slot.conf'\n");
  await crash(cluster, 'n3');
  expect(await waitForAlarm(cluster, 'replica-cannot-stream')).toContain('"missing" does not exist');
  await runSql(cluster, 'select pg_reload_conf()');
  // wal_keep_size retains 32 segments.
  for (let i = 0; i < 40; i++) await runSql(cluster, `create table t${i}()`, 'select pg_switch_wal()', 'checkpoint');
  expect(await interventions()).toEqual([]);
  writeFileSync(path, original);
  await crash(cluster, 'n3');
  await until('the copy', async () => (await interventions())[0] ?? null);
  await cluster.waitUntilHealthy();
  expect(await interventions()).toEqual(['clone-started n3']);
});

it('a setting of the configuration file that keeps a server from starting reaches no second one', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const configure = (postgres: object): void =>
    writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ postgres }));
  configure({});
  expectSuccess(await cluster.up());
  configure({ superuser_reserved_connections: 5000 });
  const before = await cluster.waitForStatus('the change', ({ members }) => members.every(m => m.pendingRestart));
  expect(await cluster.command('cluster', 'restart', '--yes')).toMatchObject({ code: 6 });
  expect(await waitForAlarm(cluster, 'setting-rejected')).toContain('must be less than');
  expect(await cluster.command('cluster', 'restart', '--yes')).toMatchObject({ code: 6 });
  const { members } = await cluster.status();
  expect(members.filter((member, i) => member.postmasterPid !== before.members[i]!.postmasterPid)).toHaveLength(1);
  configure({});
  await cluster.waitForStatus('the end of the alarm', ({ alarms }) => alarms.length === 0);

  // Without any running server, each member finds the setting by itself.
  expectSuccess(await cluster.command('config', 'set', 'superuser_reserved_connections', '5000'));
  expectSuccess(await cluster.command('down'));
  expectSuccess(await cluster.up());
  expect(await cluster.status()).toMatchObject({ verdict: 'healthy', term: before.term });
});

it('a replica is copied again when it lacks the WAL to become consistent', async () => {
  const cluster = await start({ replicas: 1 });
  const interventions = await watchInterventions(cluster);
  // The replay of a DROP advances the minimum recovery point.
  await runSql(cluster, 'create table t()', 'select pg_switch_wal()');
  await runSql(cluster, 'set synchronous_commit = remote_apply', 'drop table t');
  const [row] = await runSql(cluster, 'select pg_walfile_name(pg_current_wal_lsn()) as name');
  rmSync(join(dataOf(cluster, 'n2'), 'pg_wal', (row as { name: string }).name));
  await crash(cluster, 'n2');
  await until('the copy', async () => (await interventions())[0] ?? null);
  await cluster.waitUntilHealthy();
  expect(await interventions()).toEqual(['clone-started n2']);
});

it('a replica whose replay fails after it has accepted connections raises an alarm', async () => {
  const cluster = await start({ replicas: 1, durability: 'async', failover: { repairAttempts: 3 } });
  const directory = join(dataOf(cluster, 'n2'), 'base');
  chmodSync(directory, 0o500);
  onTestFinished(() => chmodSync(directory, 0o700));
  // After each start the replica is open while it replays these records, which change no page.
  const messages = "select count(pg_logical_emit_message(true, '', '')) from generate_series(1, 1000000)";
  await runSql(cluster, messages, 'create database unwritable');
  expect(await waitForAlarm(cluster, 'repair-failed')).toContain('could not create directory');
  const exit = (await fetchAllEvents(cluster)).find(({ kind }) => kind === 'server-exited');
  expect(exit!.message).toContain('could not create directory');
});

it('a setting that cannot keep a server from starting is not tried with its previous value', async () => {
  const cluster = await start({ replicas: 1, failover: { repairAttempts: 3 } });
  expectSuccess(await cluster.command('config', 'set', 'work_mem', '77MB'));
  appendFileSync(join(dataOf(cluster, 'n2'), 'postgresql.conf'), "\nshared_preload_libraries = 'not_installed'\n");
  await crash(cluster, 'n2');
  await waitForAlarm(cluster, 'repair-failed');
  // A trial is one more start. If a passing fault ended just then, the setting would be rolled back for all members.
  const events = await fetchAllEvents(cluster);
  const alarm = events.find(({ kind, member }) => kind === 'alarm' && member === 'n2')!;
  expect(events.filter(({ id, kind }) => id < alarm.id && kind === 'start-failed')).toHaveLength(3);
});

it.runIf(process.platform === 'linux')('`down` waits for a shutdown that takes more than a minute', async () => {
  // The replica runs this command after its last restartpoint.
  const cluster = await start({ replicas: 1, postgres: { archive_cleanup_command: '/bin/sleep 65' } });
  expectSuccess(await cluster.command('down'));
});
