// A replica whose control file cannot be read is rebuilt on request, and does not prevent a release.

import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { UnmanagedCluster } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

/** Leaves the member stopped without a control file, and returns the message of its alarm. */
async function breakControlFile(cluster: TestCluster, id: string): Promise<string> {
  const data = join(cluster.data, 'members', id, 'data');
  rmSync(join(data, 'global', 'pg_control'));
  await fenceServer(data, 60_000);
  const findAlarm = async () => (await cluster.status()).alarms.find(({ code }) => code === 'data-unreadable') ?? null;
  return (await until('the alarm', findAlarm)).message;
}

it.runIf(has('postgresql-15'))('an adopted server is released although its replica is broken', async () => {
  const [unmanaged, cluster] = [await UnmanagedCluster.prepare(), await TestCluster.prepare()];
  const server = await unmanaged.primary('mine');
  onTestFinished(async () => {
    await cluster.command('down');
    rmSync(cluster.parent, { recursive: true, force: true });
    if (existsSync(join(server.data, 'postmaster.pid'))) unmanaged.stop(server);
    unmanaged.remove();
  });
  const ports = [`--port=${cluster.port}`, `--http-port=${cluster.httpPort}`];
  expectSuccess(await cluster.command('cluster', 'adopt', '--replicas=1', `--pgdata=${server.data}`, ...ports));
  await breakControlFile(cluster, 'n2');
  expectSuccess(await cluster.command('cluster', 'release', '--yes'));
  await unmanaged.asSuperuser(server, client => client.query('create table still_writable()'));
});

it('`replica rebuild` copies a broken replica again, and never the primary', async () => {
  const cluster = await TestCluster.start({ replicas: 1 });
  onTestFinished(() => cluster.destroy());
  expect(await breakControlFile(cluster, 'n2')).toContain('understudy replica rebuild');
  expect(await cluster.command('replica', 'rebuild', 'n1', '--yes')).toMatchObject({ code: 6 });
  expectSuccess(await cluster.command('replica', 'rebuild', 'n2', '--yes'));
  await until('a healthy cluster', async () => (await cluster.status()).verdict === 'healthy');
});
