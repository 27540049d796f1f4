import { join } from 'node:path';
import { readControlFile } from '@understudy/postgres/formats';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { queryOnce } from '../../forms/form.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

it('G4, G15: after a file copy, a crashed replica is copied again only if it had made no restartpoint', async () => {
  const cluster = await TestCluster.start({ replicas: 2 });
  onTestFinished(() => cluster.destroy());
  const query = (text: string, database = 'postgres') =>
    queryOnce(new pg.Client(new URL(`/${database}`, cluster.url).href), text);
  const dataOf = (id: string): string => join(cluster.memberDirectory(id), 'data');
  const countClones = async () =>
    (await cluster.command('events', '--json')).stdout.match(/cannot continue with its own data/g)?.length ?? 0;
  const copyAndShrink = async (name: string): Promise<void> => {
    await query('truncate t; insert into t select generate_series(1, 1000)', 'shop');
    await query(`create database ${name} template shop strategy file_copy`);
    await query('truncate t', 'shop');
    const lsn = await query('select pg_current_wal_flush_lsn()');
    await until('the replay', () =>
      query(`select count(*) = 2 from pg_stat_replication where replay_lsn >= '${lsn}' and application_name like 'n%'`),
    );
  };
  const crash = async (): Promise<void> => {
    const { postmasterPid } = (await cluster.status()).members[1]!;
    await fenceServer(dataOf('n2'), 60_000);
    await cluster.waitForStatus('the crash', ({ members }) => members[1]!.postmasterPid !== postmasterPid);
  };
  await query('create database shop');
  await query('create table t (i int)', 'shop');

  await copyAndShrink('first');
  const { redoLsn } = await readControlFile(dataOf('n1'));
  await until('a restartpoint', async () => (await readControlFile(dataOf('n2'))).redoLsn >= redoLsn);
  await crash();
  await cluster.waitUntilHealthy();
  expect(await countClones()).toBe(0);

  // The agents of a paused cluster make no restartpoint.
  expectSuccess(await cluster.command('cluster', 'pause'));
  await copyAndShrink('second');
  await crash();
  await fenceServer(dataOf('n1'), 60_000);
  expectSuccess(await cluster.command('cluster', 'resume'));
  await until('a new copy', countClones);
  expect((await cluster.waitUntilHealthy()).primary).not.toBe('n2');
  expectSuccess(await cluster.command('switchover', '--to', 'n2', '--yes'));
  for (const name of ['first', 'second'])
    expect(await query('/* understudy:primary */ select count(*)::int from t', name)).toBe(1000);
});
