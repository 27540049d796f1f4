// A server that admits nobody because of a fault of its own is restarted or replaced, and an emptied member rejoins.

import { existsSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { nullIfThrows } from '@understudy/os';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';

async function startWithRow(replicas: number): Promise<TestCluster> {
  const cluster = await TestCluster.start({ replicas });
  onTestFinished(() => cluster.destroy());
  await query(cluster, 'CREATE TABLE t AS SELECT 1 AS id');
  return cluster;
}

async function query(cluster: TestCluster, text: string): Promise<unknown[]> {
  const client = cluster.client();
  await client.connect();
  return (await client.query(text).finally(() => client.end())).rows;
}

const dataOf = (cluster: TestCluster, id: string): string => join(cluster.memberDirectory(id), 'data');

function emptyDirectory(path: string): void {
  for (const name of readdirSync(path)) rmSync(join(path, name), { recursive: true, force: true, maxRetries: 5 });
}

/** A smart shutdown refuses new connections, and never ends while a pool keeps one open. */
async function beginSmartShutdown(cluster: TestCluster, id: string): Promise<number> {
  const pid = (await cluster.status()).members.find(member => member.id === id)!.postmasterPid!;
  process.kill(pid, 'SIGTERM');
  return pid;
}

async function expectRecovery(cluster: TestCluster, id: string, oldPid: number | null): Promise<string | null> {
  const { primary } = await cluster.waitForStatus(
    `a healthy cluster with a new postmaster on ${id}`,
    ({ verdict, members }) => verdict === 'healthy' && members.every(({ postmasterPid }) => postmasterPid !== oldPid),
    45_000,
  );
  expect(await query(cluster, 'UPDATE t SET id = id RETURNING id')).toEqual([{ id: 1 }]);
  return primary;
}

it('a lone primary that admits nobody is reported during a pause, and restarted cleanly after it', async () => {
  const cluster = await startWithRow(0);
  await query(cluster, 'CREATE UNLOGGED TABLE u AS SELECT 1 AS id');
  expectSuccess(await cluster.command('cluster', 'pause'));
  const pid = await beginSmartShutdown(cluster, 'n1');
  const status = await cluster.waitForStatus(
    'the alarm',
    ({ alarms }) => alarms.some(({ code }) => code === 'admits-nobody'),
    45_000,
  );
  expect(status.summary).toMatch(/refuses every new connection.*shutting down.*Paused/);
  expect(status.members[0]!.postmasterPid).toBe(pid);
  expect((await fetch(`http://127.0.0.1:${cluster.httpPort}/primary`)).status).toBe(503);
  expectSuccess(await cluster.command('cluster', 'resume'));
  await expectRecovery(cluster, 'n1', pid);
  expect(await query(cluster, 'TABLE u')).toEqual([{ id: 1 }]);
});

it('a new agent restarts a primary that already admits nobody', async () => {
  const cluster = await startWithRow(0);
  const { agentPid } = (await cluster.status()).members[0]!;
  const pid = await beginSmartShutdown(cluster, 'n1');
  process.kill(agentPid!, 'SIGKILL');
  await expectRecovery(cluster, 'n1', pid);
});

it('a replica that admits nobody is repaired without a failover', async () => {
  const cluster = await startWithRow(2);
  const { postmasterPid } = (await cluster.status()).members[1]!;
  rmSync(join(dataOf(cluster, 'n2'), 'global', 'pg_filenode.map'));
  expect(await expectRecovery(cluster, 'n2', postmasterPid)).toBe('n1');
});

it.runIf(existsSync('/proc/self/maps'))('no replica is promoted that has lost its shared memory too', async () => {
  const cluster = await startWithRow(2);
  const pids = (await cluster.status()).members.map(({ postmasterPid }) => postmasterPid!);
  const dba = new pg.Client((await cluster.command('url', '--role', 'primary')).stdout.trim());
  await dba.on('error', () => undefined).connect();
  onTestFinished(() => dba.end());
  // With RemoveIPC, systemd does this to all servers of an account at once.
  for (const pid of pids)
    for (const child of readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ')) {
      const maps = nullIfThrows(() => readFileSync(`/proc/${child}/maps`, 'utf8'));
      for (const path of maps?.match(/\/dev\/shm\/PostgreSQL\.\d+/g) ?? []) rmSync(path, { force: true });
    }
  // The primary's agent must log in again, and so is the first to notice.
  await dba.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'understudy_agent'");
  await cluster.waitForStatus(
    'a healthy cluster with new postmasters',
    ({ verdict, members }) => verdict === 'healthy' && members.every(each => !pids.includes(each.postmasterPid!)),
    60_000,
  );
  expect((await cluster.command('events', '--limit', '2000')).stdout).not.toContain('sequences-not-advanced');
});

/** The rename comes first, because the agent may write a settings file again before the last file is gone. */
function removeDirectory(path: string): void {
  renameSync(path, `${path}.removed`);
  rmSync(`${path}.removed`, { recursive: true, maxRetries: 10 });
}

it.each([
  ['emptied', emptyDirectory],
  ['removed', removeDirectory],
])('a primary whose directory is %s is replaced and rejoins, and the settings stay', async (_, destroy) => {
  const cluster = await startWithRow(2);
  expectSuccess(await cluster.command('config', 'set', 'work_mem', '7MB'));
  const { postmasterPid } = (await cluster.status()).members[0]!;
  destroy(dataOf(cluster, 'n1'));
  expect(await expectRecovery(cluster, 'n1', postmasterPid)).not.toBe('n1');
  expect(await query(cluster, 'SHOW work_mem')).toEqual([{ work_mem: '7MB' }]);
});

it.each(['n1', 'n2'])('%s rejoins after its directory was emptied in a stopped cluster', async id => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up());
  await query(cluster, 'CREATE TABLE t AS SELECT 1 AS id');
  expectSuccess(await cluster.command('down'));
  emptyDirectory(dataOf(cluster, id));
  expectSuccess(await cluster.up());
  await expectRecovery(cluster, id, null);
});

it('G8: a directory with unknown files is kept, and status advises a rebuild', async () => {
  const cluster = await startWithRow(2);
  const data = dataOf(cluster, 'n1');
  writeFileSync(join(data, 'thesis.txt'), 'draft');
  for (const name of ['PG_VERSION', 'global']) rmSync(join(data, name), { recursive: true });
  const { alarms } = await cluster.waitForStatus(
    'the advice',
    status => status.alarms.some(({ message }) => message.includes('replica rebuild n1')),
    45_000,
  );
  expect(JSON.stringify(alarms)).not.toContain('The primary n1');
  expect(readdirSync(data)).toContain('thesis.txt');
});

it('G8: an emptied primary without a replica is not created again, and works when its files are back', async () => {
  const cluster = await startWithRow(0);
  const data = dataOf(cluster, 'n1');
  const { postmasterPid } = (await cluster.status()).members[0]!;
  const away = mkdtempSync(join(cluster.parent, 'away-'));
  for (const name of readdirSync(data)) renameSync(join(data, name), join(away, name));
  const { alarms } = await cluster.waitForStatus(
    'the alarm',
    status => status.alarms.some(({ code }) => code === 'primary-data-missing'),
    45_000,
  );
  expect(alarms.map(({ code }) => code)).toEqual(['primary-data-missing']);
  expectSuccess(await cluster.command('cluster', 'pause'));
  for (const name of readdirSync(away)) renameSync(join(away, name), join(data, name));
  expectSuccess(await cluster.command('cluster', 'resume'));
  await expectRecovery(cluster, 'n1', postmasterPid);
});
