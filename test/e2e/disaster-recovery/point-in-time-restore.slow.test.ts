import { renameSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { until } from '../../support/wait.ts';

useRelaxedTimeouts();

it('G12: a restore has every commit up to the target time, and no later one', async () => {
  const cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive')));
  onTestFinished(() => cluster.destroy());
  const query = async (sql: string): Promise<Record<string, unknown>[]> => {
    const client = cluster.client();
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rows;
  };

  await cluster.waitForStatus('a base backup in the archive', ({ archive }) => (archive?.backups ?? 0) > 0);
  await query('create table orders as select generate_series(1, 3) as id');
  // The clock is read in whole milliseconds, so the target is rounded up to lie after that commit.
  const targetTime = new Date(Date.now() + 1).toISOString();
  await until('the target time has passed', () => new Date().toISOString() > targetTime || null);
  await query('delete from orders');

  expectSuccess(await cluster.command('restore', '--to', targetTime, '--yes'));
  expect(await query('select id from orders order by id')).toEqual([{ id: 1 }, { id: 2 }, { id: 3 }]);
});

it('says beforehand that the restored data does not use a linked WAL directory', async () => {
  const cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up('--replicas', '0', '--backups-to', join(cluster.parent, 'archive')));
  onTestFinished(() => cluster.destroy());
  await cluster.waitForStatus('a base backup in the archive', ({ archive }) => (archive?.backups ?? 0) > 0);
  expectSuccess(await cluster.command('down'));
  const [link, location] = [join(cluster.data, 'members/n1/data/pg_wal'), join(cluster.parent, 'wal')];
  renameSync(link, location);
  symlinkSync(location, link);
  expectSuccess(await cluster.up());
  const target = new Date().toISOString();
  const note = `${link} is a link to ${location}`;
  expect((await cluster.command('restore', '--to', target, '--dry-run')).stderr).toContain(note);
  const restore = await cluster.command('restore', '--to', target, '--json');
  expect(restore).toMatchObject({ code: 0, stderr: expect.stringContaining(note) });
});
