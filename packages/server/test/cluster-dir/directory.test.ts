import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import {
  ensureTraversableDirectory,
  hasMemberDataDirectory,
  inspectClusterDirectory,
  type MarkerFileContent,
  requireDiskSpace,
  requireMatchingMajorVersion,
  writeDirectoryMarker,
} from '../../src/cluster-dir/directory.ts';
import { clusterPaths } from '../../src/cluster-dir/paths.ts';
import { testDirectory } from '../store/fixture.ts';

const MARKER: MarkerFileContent = {
  schema: 1,
  cluster: 'main',
  createdAtMs: 1,
  provider: 'embedded',
  major: 18,
  port: 5432,
  httpPort: 8008,
};

const paths = () => clusterPaths(join(testDirectory(), 'data'));

describe('inspecting a directory', () => {
  test('new: missing, empty, or with only the log and run directories', () => {
    const p = paths();
    expect(inspectClusterDirectory(p)).toEqual({ kind: 'new' });
    ensureTraversableDirectory(p.root);
    expect(inspectClusterDirectory(p)).toEqual({ kind: 'new' });
    for (const folder of [p.log, p.run]) ensureTraversableDirectory(folder);
    expect(inspectClusterDirectory(p)).toEqual({ kind: 'new' });
  });

  test('ours: it has the marker', () => {
    const p = paths();
    ensureTraversableDirectory(p.root);
    writeDirectoryMarker(p, MARKER);
    expect(inspectClusterDirectory(p)).toEqual({ kind: 'ours', marker: MARKER });
  });

  test.each(['file', '.hidden', 'members'])('not ours: it holds %s and no marker', name => {
    const p = paths();
    ensureTraversableDirectory(p.root);
    writeFileSync(join(p.root, name), 'precious');
    expect(() => inspectClusterDirectory(p)).toThrow(expect.objectContaining({ code: 'not-our-directory' }));
    expect(readdirSync(p.root)).toEqual([name]);
  });

  test('a PostgreSQL data directory is recognized', () => {
    const p = paths();
    ensureTraversableDirectory(p.root);
    writeFileSync(join(p.root, 'PG_VERSION'), '15');
    expect(() => inspectClusterDirectory(p)).toThrow(expect.objectContaining({ code: 'plain-data-directory' }));
  });

  test('not ours: it is a file', () => {
    const p = paths();
    writeFileSync(p.root, 'precious');
    expect(() => inspectClusterDirectory(p)).toThrow(expect.objectContaining({ code: 'not-our-directory' }));
  });

  test.each<[string, string, string]>([
    ['truncated', '{"schema":1,', 'state-corrupt'],
    ['empty', '', 'state-corrupt'],
    ['without a schema version', '{}', 'state-corrupt'],
    ['with an unknown key', JSON.stringify({ ...MARKER, extra: 1 }), 'state-corrupt'],
    ['null', 'null', 'state-corrupt'],
    ['from a newer version', JSON.stringify({ ...MARKER, schema: 2 }), 'state-newer'],
  ])('a marker that is %s is refused and left alone', (_what, content, code) => {
    const p = paths();
    ensureTraversableDirectory(p.root);
    writeFileSync(p.marker, content);
    expect(() => inspectClusterDirectory(p)).toThrow(expect.objectContaining({ code }));
    expect(readFileSync(p.marker, 'utf8')).toBe(content);
  });
});

test('a member has data only if its data directory has PG_VERSION', () => {
  const p = paths();
  expect(hasMemberDataDirectory(p)).toBe(false);
  mkdirSync(join(p.members, 'n1', 'data'), { recursive: true });
  expect(hasMemberDataDirectory(p)).toBe(false);
  writeFileSync(join(p.members, 'n1', 'data', 'PG_VERSION'), '18\n');
  expect(hasMemberDataDirectory(p)).toBe(true);
});

test('data of another major version is refused, with both versions', () => {
  const p = paths();
  requireMatchingMajorVersion(p, 18, '18.0');
  mkdirSync(join(p.members, 'n1', 'data'), { recursive: true });
  writeFileSync(join(p.members, 'n1', 'data', 'PG_VERSION'), '15\n');
  requireMatchingMajorVersion(p, 15, '15.1');
  expect(() => requireMatchingMajorVersion(p, 18, '18.0')).toThrow(
    expect.objectContaining({
      code: 'wrong-pg-version',
      details: expect.objectContaining({ found: '15', offered: '18.0' }),
    }),
  );
});

test('disk space is checked on the nearest existing parent', () => {
  const root = join(testDirectory(), 'not', 'yet', 'there');
  requireDiskSpace(root, 0);
  expect(() => requireDiskSpace(root, 1e9)).toThrow(expect.objectContaining({ code: 'disk-full' }));
});

test('an existing directory is left as it is, even behind a symbolic link', () => {
  const root = testDirectory();
  mkdirSync(join(root, 'real'), { mode: 0o700 });
  symlinkSync(join(root, 'real'), join(root, 'link'));
  ensureTraversableDirectory(join(root, 'link'));
  ensureTraversableDirectory(join(root, 'link', 'a', 'b'));
  expect(readdirSync(join(root, 'real', 'a'))).toEqual(['b']);
});
