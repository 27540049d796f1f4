// The cases of no-harm.test.ts that have to outlast a long timeout.

import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it, onTestFinished } from 'vitest';
import { inspectLocalCluster } from '../../../packages/server/src/cli/client/target.ts';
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
  appendFileSync(join(dataOf(cluster, 'n1'), 'postgresql.conf'), '\nmax_slot_wal_keep_size = 1\nwal_keep_size = 0\n');
  const interventions = await watchInterventions(cluster);
  const path = join(dataOf(cluster, 'n3'), 'postgresql.conf');
  const original = readFileSync(path, 'utf8');
  appendFileSync(path, "\nprimary_slot_name = 'missing'\n");
  await crash(cluster, 'n3');
  expect(await waitForAlarm(cluster, 'replica-cannot-stream')).toContain('"missing" does not exist');
  await runSql(cluster, 'select pg_reload_conf()');
  for (let i = 0; i < 6; i++) await runSql(cluster, `create table t${i}()`, 'select pg_switch_wal()', 'checkpoint');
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
  expect(await cluster.command('restart', '--yes')).toMatchObject({ code: 6 });
  expect(await waitForAlarm(cluster, 'setting-rejected')).toContain('must be less than');
  expect(await cluster.command('restart', '--yes')).toMatchObject({ code: 6 });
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
