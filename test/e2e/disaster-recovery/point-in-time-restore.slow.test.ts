import { renameSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';

useRelaxedTimeouts();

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
