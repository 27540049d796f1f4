import { existsSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

async function startWithBackup(): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive')));
  onTestFinished(() => cluster.destroy());
  await cluster.waitForStatus('a base backup in the archive', ({ archive }) => (archive?.backups ?? 0) > 0);
  return cluster;
}

it('G12: a restore has every commit up to the target time, and no later one; destroy keeps the archive', async () => {
  const cluster = await startWithBackup();
  const query = async (sql: string): Promise<Record<string, unknown>[]> => {
    const client = cluster.client();
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rows;
  };

  await query('create table orders as select generate_series(1, 3) as id');
  // The clock is read in whole milliseconds, so the target is rounded up to lie after that commit.
  const targetTime = new Date(Date.now() + 1).toISOString();
  await until('the target time has passed', () => new Date().toISOString() > targetTime);
  await query('delete from orders');

  expectSuccess(await cluster.command('restore', '--to', targetTime, '--yes'));
  expect(await query('select id from orders order by id')).toEqual([{ id: 1 }, { id: 2 }, { id: 3 }]);

  expect((await cluster.command('destroy')).code).not.toBe(0);
  expect(await query('table orders')).toHaveLength(3);
  expectSuccess(await cluster.command('destroy', '--yes'));
  expect(existsSync(cluster.data)).toBe(false);
  expect(readdirSync(join(cluster.parent, 'archive'), { recursive: true }).join()).toContain('backup.json');
});

it('G12: the archive alone brings back the access rules and settings', async () => {
  const cluster = await startWithBackup();
  const rules = 'host all intern all reject\nhost all all all scram-sha-256\n';
  writeFileSync(join(cluster.parent, 'rules.conf'), rules);
  expectSuccess(await cluster.command('config', 'access', 'set', 'rules.conf'));
  expectSuccess(await cluster.command('config', 'set', 'timezone', 'Asia/Tokyo'));
  expectSuccess(await cluster.command('destroy', '--yes'));
  expectSuccess(await cluster.up('--replicas', '0', '--from', join(cluster.parent, 'archive')));
  expect((await cluster.command('config', 'access', 'get')).stdout).toBe(rules);
  const client = cluster.client();
  await client.connect();
  expect((await client.query('show timezone').finally(() => client.end())).rows).toEqual([{ TimeZone: 'Asia/Tokyo' }]);
});

it('a target that is too early is refused before any confirmation, with a time that can be restored', async () => {
  const cluster = await startWithBackup();
  const client = cluster.client();
  await client.connect();
  await client.query('create table orders ()').finally(() => client.end());
  expect((await cluster.command('restore', '--before', 'delete from orders')).stderr).toContain('only works with');
  const { stderr } = await cluster.command('restore', '--to', '2020-01-01T00:00:00Z');
  const [, earliest] = /the earliest possible moment is (.*? UTC)/.exec(stderr) ?? expect.unreachable(stderr);
  await cluster.waitForStatus('WAL up to that time', ({ archive }) => archive!.newestAtMs! >= Date.parse(earliest!));
  expect((await cluster.command('status')).stdout.replace(/\s+/g, ' ')).toContain(`from ${earliest}`);
  expectSuccess(await cluster.command('restore', '--to', earliest!, '--dry-run'));
});
