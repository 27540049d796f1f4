// A replica whose control file cannot be read is rebuilt on request.

import { readlinkSync, renameSync, rmSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

/** Leaves the member stopped without a control file, and returns the message of its alarm. */
async function breakControlFile(cluster: TestCluster, id: string): Promise<string> {
  const data = join(cluster.data, 'members', id, 'data');
  rmSync(join(data, 'global', 'pg_control'));
  await fenceServer(data, 60_000);
  const findAlarm = async () => (await cluster.status()).alarms.find(({ code }) => code === 'data-unreadable') ?? null;
  return (await until('the alarm', findAlarm)).message;
}

it('`replica rebuild` copies a broken replica again onto its WAL disk, and never the primary', async () => {
  const cluster = await TestCluster.start({ replicas: 1 });
  onTestFinished(() => cluster.destroy());
  expect(await breakControlFile(cluster, 'n2')).toContain('understudy replica rebuild');
  const [link, walDisk] = [join(cluster.memberDirectory('n2'), 'data', 'pg_wal'), join(cluster.parent, 'wal')];
  renameSync(link, walDisk);
  symlinkSync(walDisk, link);
  expect(await cluster.command('replica', 'rebuild', 'n1', '--yes')).toMatchObject({ code: 6 });
  expectSuccess(await cluster.command('replica', 'rebuild', 'n2', '--yes'));
  await until('a healthy cluster', async () => (await cluster.status()).verdict === 'healthy');
  expect(readlinkSync(link)).toBe(walDisk);
});
