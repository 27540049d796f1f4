import { lstatSync, readdirSync, readFileSync, realpathSync, renameSync, symlinkSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const MEMBERS = ['n1', 'n2'];
let cluster: TestCluster;
let damagedId: string;
const walLink = (id: string, root = cluster.data): string => join(root, 'members', id, 'data/pg_wal');
const walDisk = (id: string): string => join(realpathSync(cluster.parent), `wal-${id}`);

beforeAll(async () => {
  cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive')));
  await cluster.waitForStatus('a base backup', ({ archive }) => archive?.backups === 1);
  damagedId = (JSON.parse((await cluster.command('backup', 'create', '--json')).stdout) as { id: string }).id;
  expectSuccess(await cluster.command('down'));
  const folder = join(cluster.parent, 'archive/base', damagedId);
  truncateSync(join(folder, readdirSync(folder).find(name => name.startsWith('base.tar'))!), 1000);
  for (const id of MEMBERS) {
    renameSync(walLink(id), walDisk(id));
    symlinkSync(walDisk(id), walLink(id));
  }
});
afterAll(() => cluster?.destroy());

it('--backup makes fork and restore use that backup and no other', async () => {
  expect((await cluster.command('backup', 'list')).stdout).toContain(damagedId);
  for (const args of [['fork'], ['restore', '--to', 'latest', '--yes']]) {
    const { code, stderr } = await cluster.command(...args, '--backup', damagedId);
    expect([code, stderr.replaceAll(/\s+/g, ' ')]).toEqual([1, expect.stringContaining(`${damagedId} cannot be used`)]);
  }
});

it('a restore names the backup that it falls back to, and every member keeps its linked pg_wal', async () => {
  const restore = await cluster.command('restore', '--to', 'latest', '--yes');
  expect(restore).toMatchObject({ code: 0, stderr: expect.stringContaining('THE OLDER BASE BACKUP') });
  expect((await cluster.command('backup', 'verify')).code).toBe(1);
  expect(readFileSync(join(cluster.parent, 'archive/damage.json'), 'utf8')).toContain(damagedId);
  expectSuccess(await cluster.up());
  await cluster.waitForStatus(
    'a new backup',
    ({ archive, verdict }) => archive?.backups === 3 && verdict === 'healthy',
  );
  const kept = join(cluster.data, 'kept', readdirSync(join(cluster.data, 'kept'))[0]!);
  for (const id of MEMBERS)
    expect([realpathSync(walLink(id)), lstatSync(walLink(id, kept)).isDirectory()]).toEqual([walDisk(id), true]);
});

it.runIf(process.platform === 'linux')('a hung archiver is reported and replaced', async () => {
  const { supervisorPid: parent } = await cluster.status();
  const children = readFileSync(`/proc/${parent}/task/${parent}/children`, 'utf8').trim().split(' ');
  process.kill(
    Number(children.find(pid => readFileSync(`/proc/${pid}/cmdline`, 'utf8').match(/archive.main|archiver/))),
    'SIGSTOP',
  );
  const nowMs = Date.now();
  await cluster.waitForStatus(
    'archiving',
    ({ archive }) => (archive?.newestAtMs ?? 0) > nowMs && !archive?.alarm,
    180_000,
  );
  await until('the end of the alarm', async () =>
    /the archiver does not respond.*WAL archiving works again/s.test(
      (await cluster.command('events', '--json')).stdout,
    ),
  );
});
