import { createHash } from 'node:crypto';
import { readdirSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { type Header, pack } from 'tar-stream';
import { expect, test } from 'vitest';
import { testDirectory } from '../../store/test/fixture.ts';
import { Archive } from '../src/archive.ts';
import { checkArchive } from '../src/check-archive.ts';
import { type BackupRecord, toArchivedBackup } from '../src/records.ts';
import { DirectoryStorage } from '../src/storage/directory.ts';
import { checkBackupFiles, unpackBackup } from '../src/unpack-backup.ts';

const OWNER = { schema: 1, id: 'id', cluster: 'main', systemId: '7', segmentBytes: 2 ** 24 } as const;
const [ID, OTHER_ID] = ['20270101T000000.000Z', '20270102T000000.000Z'];
const BACKUP: BackupRecord = {
  schema: 1,
  id: ID,
  sequence: 1,
  serverVersion: '18.7',
  timeline: 1,
  startLsn: '0/10',
  endLsn: '0/20',
  endedAtMs: 1,
  from: 'n1',
  bytes: 2,
  storedBytes: 1,
  files: 1,
  pieces: [`base/${ID}/base.tar.000000.gz`],
  tablespaces: [{ oid: '16384', endBytes: 1 }],
};

async function archiveWith(name: string, record: unknown): Promise<Archive> {
  const archive = await Archive.openOrCreate(new DirectoryStorage(testDirectory()), OWNER, true);
  await archive.storage.replace(name, Buffer.from(JSON.stringify(record)));
  return archive;
}

test('a valid record keeps the keys of a newer release, and only its owner can read it', async () => {
  const archive = await archiveWith(`base/${ID}/backup.json`, { ...BACKUP, added: 1 });
  expect(await archive.listBackups()).toEqual([{ ...BACKUP, added: 1 }]);
  for (const name of ['base', 'archive.json'])
    expect(statSync(join(archive.storage.displayName, name)).mode & 0o077).toBe(0);
});

test.each([
  { tablespaces: [{ oid: '../other', endBytes: 1 }] },
  { tablespaces: [{ oid: '1', endBytes: -1 }] },
  { pieces: [`base/${ID}/../../other`] },
  { pieces: [`base/${OTHER_ID}/base.tar.000000.gz`] },
  { basedOn: '..' },
  { id: OTHER_ID, pieces: [] },
  { timeline: '1' },
  { from: 'two\nlines' },
])('a backup with %j is not used', async change => {
  const archive = await archiveWith(`base/${ID}/backup.json`, { ...BACKUP, ...change });
  expect(await archive.listBackups()).toEqual([]);
  expect((await archive.readInventory()).entries).toMatchObject([{ id: ID, trouble: { state: 'damaged' } }]);
});

test.each([
  ['archive.json', { ...OWNER, systemId: '../other' }],
  ['archive.json', { ...OWNER, segmentBytes: 0 }],
  ['position.json', { timeline: 'x', lsn: '0/1', sinceLsn: '0/1', history: [], atMs: 1 }],
])('%s with %j is damage', async (name, record) => {
  const { storage } = await archiveWith(name, record);
  await expect(Archive.openIfExists(storage).then(archive => archive!.readListing())).rejects.toMatchObject({
    code: 'archive-damaged',
  });
});

test('a record of a restore that is not valid is a problem, and gives no time', async () => {
  const archive = await archiveWith('set-back/2.json', null);
  expect((await archive.readListing()).inPlaceRestores).toEqual([{ timeline: 2, atMs: null }]);
  expect((await checkArchive(archive)).problems).toContain('set-back/2.json cannot be read');
});

test('neither a name nor a link leads out of a directory', async () => {
  const [root, other] = [testDirectory(), testDirectory()];
  writeFileSync(join(other, 'file'), '');
  symlinkSync(other, join(root, 'base'));
  const storage = new DirectoryStorage(root);
  for (const folder of ['base/', '../other/'])
    for (const call of [
      () => storage.list(folder),
      () => storage.read(`${folder}file`),
      () => storage.remove(`${folder}file`),
      () => storage.create(`${folder}new`, Buffer.alloc(1)),
      () => storage.replace(`${folder}new`, Buffer.alloc(1)),
    ])
      await expect(call()).rejects.toThrow(/symbolic link|is outside/);
  expect(readdirSync(other)).toEqual(['file']);
});

/** Stores a backup of empty entries, with a manifest that matches. */
async function storeBackup(...entries: readonly (Partial<Header> & { name: string })[]) {
  const sha256 = (text: string): string => createHash('sha256').update(text).digest('hex');
  const names = entries.filter(({ type }) => type === undefined).map(({ name }) => name);
  const tar = pack();
  for (const entry of entries) tar.entry({ ...entry }, '');
  tar.finalize();
  const files = names.map(Path => ({ Path, Size: 0, 'Checksum-Algorithm': 'SHA256', Checksum: sha256('') }));
  const manifest = `{"Files": ${JSON.stringify(files)},\n`;
  const archive = await Archive.openOrCreate(new DirectoryStorage(testDirectory()), OWNER, true);
  const { name } = await archive.putBackupChunk(BACKUP.id, 0, await buffer(tar));
  const record = { ...BACKUP, pieces: [name], tablespaces: [] };
  await archive.completeBackup(record, Buffer.from(`${manifest}"Manifest-Checksum": "${sha256(manifest)}"}\n`));
  const options = { tempPath: testDirectory(), account: null, onProgress: () => undefined, signal: undefined };
  return {
    verify: () => checkBackupFiles(archive, record),
    restore: () => unpackBackup(archive, toArchivedBackup(record), options).then(() => readdirSync(options.tempPath)),
  };
}

test.each([{ name: 'tablespace_map' }, { name: 'pg_tblspc/16385/', type: 'symlink', linkname: '/other' }] as const)(
  "a backup's $name, which leads to the original server's files, is not restored",
  async entry => {
    const { verify, restore } = await storeBackup({ name: 'backup_label' }, entry);
    await verify();
    expect(await restore()).toEqual(['backup_label']);
  },
);

test.each([
  { name: '../outside' },
  { name: 'base', type: 'symlink', linkname: '/other' },
  { name: 'pg_tblspc/1', type: 'link', linkname: '/other' },
] as const)('the verification refuses %j, as the restore does', async entry => {
  const { verify, restore } = await storeBackup(entry);
  for (const read of [restore, verify]) await expect(read()).rejects.toThrow(entry.name);
});
