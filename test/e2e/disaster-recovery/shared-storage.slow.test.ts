// The commands and the status in storage that is shared, tiered, expired, or closed to deletions.

import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { BUCKET_ENV, ImitatedBucket } from '../../../packages/archive/test/imitated-bucket.ts';
import { createKey, writeKeyFile } from '../../../packages/archive/test/key-file.ts';
import { copySample } from '../../formats/samples.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';

async function prepare(): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  return cluster;
}

/** Returns the exit code and the whole output in one line. */
async function run(cluster: TestCluster, ...args: string[]): Promise<[number | null, string]> {
  const { code, stdout, stderr } = await cluster.command(...args);
  return [code, (stdout + stderr).replaceAll(/\s+/g, ' ')];
}

async function listStates(cluster: TestCluster, ...place: string[]): Promise<Record<string, string>> {
  const { backups, others } = JSON.parse((await cluster.command('backup', 'list', '--json', ...place)).stdout);
  return Object.fromEntries([...backups, ...others].map(({ id, state }) => [id, state]));
}

const createBackup = async (cluster: TestCluster, ...options: string[]): Promise<{ id: string; archive: string }> =>
  JSON.parse((await cluster.command('backup', 'create', '--json', ...options)).stdout);

it("G8: `up` and `doctor` refuse a place with another tool's backups, and write nothing", async () => {
  const cluster = await prepare();
  const place = join(cluster.parent, 'backups');
  mkdirSync(join(place, 'base/20260105T020000'), { recursive: true });
  writeFileSync(join(place, 'base/20260105T020000/backup.info'), '');
  writeFileSync(join(cluster.parent, 'understudy.yaml'), `backups: { to: ${place} }`);
  expect(await run(cluster, 'up', '--detach')).toEqual([6, expect.stringContaining('backups of Barman')]);
  expect((await run(cluster, 'doctor'))[1]).toContain('backups of Barman');
  expect(readdirSync(place)).toEqual(['base']);
});

describe('a cluster with a locked bucket', () => {
  let bucket: ImitatedBucket;
  let cluster: TestCluster;
  let ids: readonly [string, string, string];

  beforeAll(async () => {
    for (const [name, value] of Object.entries(BUCKET_ENV)) vi.stubEnv(name, value);
    bucket = await ImitatedBucket.start();
    bucket.hasObjectLock = true;
    cluster = await TestCluster.prepare();
    expectSuccess(await cluster.up('--replicas', '0', '--backups-to', bucket.address('shop')));
    await cluster.waitForStatus('a base backup', ({ archive }) => archive?.oldestAtMs != null);
    const [first] = Object.keys(await listStates(cluster));
    ids = [first!, (await createBackup(cluster)).id, (await createBackup(cluster)).id];
  });
  afterAll(async () => {
    await cluster?.destroy();
    await bucket?.close();
  });

  it('names a cold backup in the list, the check, a restore and the status', async () => {
    bucket.freeze(`shop/base/${ids[2]}/base.tar`);
    expect(await listStates(cluster)).toEqual({ [ids[0]]: 'usable', [ids[1]]: 'usable', [ids[2]]: 'cold' });
    const cold = expect.stringContaining(`${ids[2]} is in cold storage`);
    expect(await run(cluster, 'backup', 'verify')).toEqual([0, cold]);
    const copy = await prepare();
    expect(await copy.up('--replicas', '0', '--from', bucket.address('shop'))).toMatchObject({ code: 0 });
    expect(await run(copy, 'events')).toEqual([0, cold]);
    await cluster.waitForStatus('the state', ({ archive }) => archive?.unusableBackups?.cold === 1);
    expect(await run(cluster, 'status')).toEqual([0, expect.stringContaining('base backups in cold storage: 1')]);
    bucket.thaw('shop/');
    expect((await listStates(cluster))[ids[2]]).toBe('usable');
  });

  it('`backup delete` needs a yes, and refuses the backup that the window begins with', async () => {
    const remove = (...args: string[]) => run(cluster, 'backup', 'delete', ...args);
    expect(await remove(ids[0], '--yes')).toEqual([6, expect.stringContaining('is needed')]);
    expect(await remove('../shop', '--yes')).toEqual([1, expect.stringContaining('has no backup')]);
    expect(await remove(ids[1])).toEqual([2, expect.stringContaining('--yes')]);
    expect(await remove(ids[1], '--dry-run')).toEqual([0, expect.stringContaining('nothing was done')]);
    expect(Object.keys(await listStates(cluster))).toEqual(ids);
    expect(await remove(ids[1], '--yes')).toEqual([0, expect.stringContaining('was deleted')]);
    expect([...bucket.objects.keys()].join()).not.toContain(ids[1]);
    expect(await run(cluster, 'backup', 'verify')).toEqual([0, expect.stringContaining('is complete')]);
  });

  it('raises an alarm for a refused cleanup, until the operator says that nothing is to be deleted', async () => {
    bucket.refusesDeletion = true;
    bucket.put('shop/base/20200101T000000.000Z/base.tar.000000.zst', 'half a backup');
    await createBackup(cluster);
    await cluster.waitForStatus('the alarm', ({ alarms }) => alarms.some(({ code }) => code === 'cleanup-failing'));
    expectSuccess(await cluster.command('config', 'set', 'backups.cleanup', 'false'));
    const nowMs = Date.now();
    await cluster.waitForStatus(
      'health',
      ({ archive, verdict }) => verdict === 'healthy' && archive?.backups === 3 && archive.newestAtMs! > nowMs,
    );
    bucket.requests.length = 0;
    await createBackup(cluster);
    expect((await run(cluster, 'doctor'))[1]).toContain('can be written to');
    expect(bucket.requests.filter(({ method }) => method === 'DELETE')).toEqual([]);
  });
});

it('a single backup whose key is missing hides no other, and one is deleted as a whole', async () => {
  const cluster = await prepare();
  expectSuccess(await cluster.up('--replicas', '0'));
  const folder = join(cluster.parent, 'singles');
  const keyFile = writeKeyFile(cluster.parent, 'key', await createKey());
  const plain = await createBackup(cluster, '--into', folder);
  const encrypted = await createBackup(cluster, '--into', folder, '--backups-key-file', keyFile);
  expect(await listStates(cluster, folder)).toEqual({ [plain.id]: 'usable' });
  expect(await listStates(cluster, folder, '--backups-key-file', keyFile)).toEqual({ [encrypted.id]: 'usable' });
  expect(await run(cluster, 'backup', 'verify', folder)).toEqual([1, expect.stringContaining('is encrypted')]);
  writeFileSync(join(plain.archive, 'notes.txt'), '');
  expectSuccess(await cluster.command('backup', 'delete', plain.id, folder, '--yes'));
  const files = readdirSync(plain.archive, { recursive: true, withFileTypes: true }).filter(each => each.isFile());
  expect(files.map(({ name }) => name).sort()).toEqual(['.gitignore', 'notes.txt']);
});

describe('an archive of an earlier release', () => {
  it('is restored from its full backup, and from the incremental one only on request, with a warning', async () => {
    const from = join(copySample('plain'), 'archive');
    const [full, incremental] = readdirSync(join(from, 'base')).sort();
    for (const [options, words] of [
      [[], `BASE BACKUP ${full} WAS USED, because the base backup ${incremental} is incremental`],
      [['--backup', incremental!], `CHECK THE DATA, because the base backup ${incremental} is incremental`],
    ] as const) {
      const copy = await prepare();
      expectSuccess(await copy.up('--replicas', '0', '--from', from, ...options));
      expect(await run(copy, 'events')).toEqual([0, expect.stringContaining(words)]);
    }
  });

  it.each(['plain', 'encrypted'] as const)(
    'that is %s is restored although its archive.json has expired',
    async name => {
      const directory = copySample(name);
      const [from, keyFile] = [join(directory, 'archive'), join(directory, 'key.txt')];
      rmSync(join(from, 'archive.json'));
      const copy = await prepare();
      expectSuccess(
        await copy.up(
          '--replicas',
          '0',
          '--from',
          from,
          ...(existsSync(keyFile) ? ['--backups-key-file', keyFile] : []),
        ),
      );
      const other = await prepare();
      writeFileSync(join(other.parent, 'understudy.yaml'), `backups: { to: ${from} }`);
      expect((await run(other, 'doctor'))[1]).not.toContain('can be written to');
      expect((await other.up('--backups-to', from)).code).not.toBe(0);
      expect(existsSync(join(from, 'archive.json'))).toBe(false);
    },
  );
});
