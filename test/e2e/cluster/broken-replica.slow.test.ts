// A replica with a damaged file raises an alarm, which ends after a repair. It is rebuilt on request.

import { linkSync, readlinkSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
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

it('the alarm about an unreadable control file ends when the file is back', async () => {
  const cluster = await TestCluster.start({ replicas: 1 });
  onTestFinished(() => cluster.destroy());
  const path = join(cluster.memberDirectory('n2'), 'data', 'global', 'pg_control');
  linkSync(path, `${path}.kept`);
  await breakControlFile(cluster, 'n2');
  renameSync(`${path}.kept`, path);
  await cluster.waitUntilHealthy();
  await until('the end', async () =>
    (await cluster.command('events')).stdout.includes('The control file of n2 can be read again.'),
  );
});

it('the alarm about an agent that cannot start ends when one has started', async () => {
  const cluster = await TestCluster.start({ replicas: 1 });
  onTestFinished(() => cluster.destroy());
  const path = join(cluster.memberDirectory('n2'), 'promise.json');
  const { members, term } = await cluster.status();
  const readEvents = async (): Promise<string> => (await cluster.command('events')).stdout;
  writeFileSync(path, 'damaged');
  process.kill(members.find(({ id }) => id === 'n2')!.agentPid!, 'SIGKILL');
  await until('the alarm', async () => (await readEvents()).includes('Understudy cannot manage PostgreSQL on n2'));
  expect(await readEvents()).not.toContain('alarm-cleared');
  writeFileSync(path, JSON.stringify({ term }));
  await cluster.waitUntilHealthy();
  await until('the end', async () => (await readEvents()).includes('Understudy manages PostgreSQL on n2 again.'));
});
