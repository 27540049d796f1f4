import { execFileSync } from 'node:child_process';
import { renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

async function prepare(): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  return cluster;
}

async function query(cluster: TestCluster, sql: string): Promise<unknown[]> {
  const client = new pg.Client((await cluster.command('url', '--role', 'primary')).stdout.trim());
  await client.connect();
  return (await client.query(sql).finally(() => client.end())).rows;
}

async function waitUntilArchived(cluster: TestCluster): Promise<void> {
  const nowMs = Date.now();
  await cluster.waitForStatus(
    'all WAL in the archive',
    ({ archive }) => archive?.state === 'archiving' && archive.backups > 0 && (archive.newestAtMs ?? 0) > nowMs,
  );
}

async function expectArchiveRefused(cluster: TestCluster, reason: RegExp): Promise<void> {
  const status = await cluster.waitForStatus('the refusal', ({ archive }) => archive?.alarm === 'archive-refused');
  expect(status).toMatchObject({ verdict: 'degraded', summary: expect.stringMatching(reason) });
  expect(status.alarms.map(({ code }) => code)).toContain('archive-refused');
}

const copyFiles = (from: string, to: string): unknown => execFileSync('cp', ['-a', `${from}/.`, to]);

it('an archive is continued by its own cluster, also after a move, but not by a copy or an older snapshot', async () => {
  const [moved, original, copy] = [await prepare(), await prepare(), await prepare()];
  const [archive, snapshot] = [join(moved.parent, 'archive'), join(moved.parent, 'snapshot')];
  expectSuccess(await original.up('--replicas', '1', '--backups-to', archive));
  await query(original, "create table t as select 'both' as who");
  await waitUntilArchived(original);
  expectSuccess(await original.command('down'));
  copyFiles(original.data, copy.data);
  copyFiles(original.data, snapshot);

  // The copy starts first, while its WAL is still the same as the original's.
  expectSuccess(await copy.up());
  await query(copy, "insert into t values ('copy')");
  await copy.switchover();
  await expectArchiveRefused(copy, /--claim-archive/);
  expect(await copy.command('restore', '--to', 'latest', '--yes')).toMatchObject({ code: 6 });
  expectSuccess(await copy.command('down'));

  expectSuccess(await original.up());
  await query(original, "insert into t values ('original')");
  await waitUntilArchived(original);
  expectSuccess(await original.command('down'));
  expect(await copy.up('--claim-archive')).toMatchObject({ code: 6 });

  renameSync(original.data, moved.data);
  expectSuccess(await moved.up('--claim-archive'));
  await waitUntilArchived(moved);
  for (let restores = 0; restores < 2; restores++) {
    expectSuccess(await moved.command('restore', '--to', 'latest', '--yes'));
    await waitUntilArchived(moved);
  }
  expect(await query(moved, 'select who from t order by who')).toEqual([{ who: 'both' }, { who: 'original' }]);
  expectSuccess(await moved.command('down'));

  // The directory itself stays, as it does when a file system is rolled back.
  rmSync(join(moved.data, 'members'), { recursive: true });
  copyFiles(snapshot, moved.data);
  expectSuccess(await moved.up());
  await expectArchiveRefused(moved, /older copy or snapshot/);
  expectSuccess(await moved.command('down'));
  expectSuccess(await moved.up('--backups-to', `${archive}-2`));
  await waitUntilArchived(moved);
  expect((await moved.status()).alarms).toEqual([]);
  expectSuccess(await moved.command('down'));

  // `destroy` of the fixtures needs a cluster in each directory.
  copyFiles(snapshot, original.data);
}, 600_000);

it('`restore --before` finds a table that a prepared transaction dropped', async () => {
  const cluster = await prepare();
  writeFileSync(join(cluster.parent, 'understudy.yaml'), 'postgres: { max_prepared_transactions: 5 }');
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive')));
  await waitUntilArchived(cluster);
  await query(cluster, 'create table orders as select 7 as id');
  await query(cluster, "begin; drop table orders; prepare transaction 'it''s gone'");
  await query(cluster, "commit prepared 'it''s gone'");
  expectSuccess(await cluster.command('restore', '--before', 'drop table orders', '--yes'));
  expect(await query(cluster, 'select gid from pg_prepared_xacts')).toEqual([]);
  expect(await query(cluster, 'table orders')).toEqual([{ id: 7 }]);
});

describe.runIf(has('postgresql-15', 'pg_cron'))('a fork', () => {
  it("has the cluster's binaries and settings, and runs nothing by itself", async () => {
    const [cluster, fork] = [await prepare(), await prepare()];
    const config = join(cluster.parent, 'cluster.yaml');
    const settings = {
      shared_preload_libraries: 'pg_cron',
      work_mem: '7MB',
      archive_mode: 'on',
      archive_command: 'true',
    };
    writeFileSync(config, JSON.stringify({ provider: 'system', postgresMajor: 15, postgres: settings }));
    expectSuccess(
      await cluster.up('--config', config, '--replicas', '1', '--backups-to', join(cluster.parent, 'archive')),
    );
    await query(cluster, "create extension pg_cron; select cron.schedule('* * * * *', 'select 1')");
    await waitUntilArchived(cluster);
    await query(cluster, "alter system set timezone = 'Asia/Tokyo'");

    const result = await cluster.command('fork', '--into', fork.data);
    expectSuccess(result);
    expect(result.stderr).toMatch(/pg_cron.*subscriptions and archiving are off/);
    const observed = `select current_setting('server_version_num')::int / 10000 as major,
      current_setting('work_mem') as memory, current_setting('timezone') as zone,
      current_setting('archive_mode') as archiving, (select count(*)::int from cron.job where active) as jobs,
      (select count(*)::int from pg_stat_activity where backend_type ~ 'cron|logical') as workers`;
    const expected = [{ major: 15, memory: '7MB', zone: 'Asia/Tokyo', archiving: 'off', jobs: 0, workers: 0 }];
    expect(await query(fork, observed)).toEqual(expected);
    await fork.switchover();
    expect(await query(fork, observed)).toEqual(expected);
  });
});
