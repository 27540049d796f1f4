import { expect, test } from 'vitest';
import { BackupStreamReader } from '../src/datadir/backup-stream.ts';
import { requireRequestedPath } from '../src/rewind/source.ts';

test('a rewind takes only files in the folders that it has asked for', () => {
  for (const path of ['base', 'base/1/2_vm']) expect(requireRequestedPath(path, ['base'])).toBe(path);
  for (const path of ['base/../other', '/base/1', 'basement', 'other'])
    expect(() => requireRequestedPath(path, ['base'])).toThrow('not asked for');
});

test.each([
  ['../other', '/disk'],
  ['1', '../other'],
])('a copy refuses the tablespace %s in %s', (oid, location) => {
  expect(() => new BackupStreamReader(14).expectArchive({ oid, location })).toThrow('invalid tablespace');
  expect(() => new BackupStreamReader(18).read(Buffer.from(`n${oid}.tar\0${location}\0`))).toThrow(
    'invalid tablespace',
  );
});
