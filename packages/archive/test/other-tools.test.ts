import { mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../store/test/fixture.ts';
import { Archive } from '../src/archive.ts';
import { DirectoryStorage } from '../src/storage/directory.ts';

const OWNER = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 2 ** 24 } as const;

function placeWith(...paths: readonly string[]): DirectoryStorage {
  const root = testDirectory();
  for (const path of paths) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), '');
  }
  return new DirectoryStorage(root);
}

test.each([
  ['Barman', 'base/20260105T020000/backup.info'],
  ['CloudNativePG', 'shop/wals/0000000100000000/000000010000000000000003.gz'],
  ['pgBackRest', 'archive/shop/archive.info'],
  ['WAL-G', 'wal_005/000000010000000000000003.lz4'],
  ['pg_probackup', 'backups/shop/pg_probackup.conf'],
  ['pg_basebackup', 'backup_manifest'],
  ['Understudy', 'base/20260105T020000.000Z/backup.json'],
])('G8: a new archive is not begun among the backups of %s', async (tool, path) => {
  const storage = placeWith(path);
  await expect(Archive.openOrCreate(storage, OWNER, true)).rejects.toMatchObject({
    code: 'archive-foreign',
    message: expect.stringContaining(tool),
  });
  expect(readdirSync(storage.displayName)).toHaveLength(1);
});

test('other files do not stand in its way, and are not taken for its own', async () => {
  const storage = placeWith('notes.txt', 'dumps/shop.sql', 'base/old/backup.json', 'history/a', 'set-back/a', 'wal/a');
  const archive = await Archive.openOrCreate(storage, OWNER, true);
  expect(await archive.readInventory()).toMatchObject({ entries: [], listing: { wal: [], inPlaceRestores: [] } });
});
