import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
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
  test('new: missing, empty, or with only the log and run directories', async () => {
    const p = paths();
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'new' });
    await ensureTraversableDirectory(p.root);
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'new' });
    for (const folder of [p.log, p.run]) await ensureTraversableDirectory(folder);
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'new' });
  });

  test('new: the first start was killed while it wrote the marker', async () => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    writeFileSync(`${p.marker}.new`, '{');
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'new' });
  });

  test('ours: it has the marker', async () => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    await writeDirectoryMarker(p, MARKER);
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'ours', marker: MARKER });
  });

  test('ours: a newer release has added fields to the marker', async () => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    const former = { provider: 'embedded', major: 17 };
    writeFileSync(p.marker, JSON.stringify({ ...MARKER, added: 1, formerBinaries: [{ ...former, added: 1 }] }));
    expect(await inspectClusterDirectory(p)).toEqual({ kind: 'ours', marker: { ...MARKER, formerBinaries: [former] } });
  });

  test.each(['file', '.hidden', 'members'])('not ours: it holds %s and no marker', async name => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    writeFileSync(join(p.root, name), 'precious');
    await expect(inspectClusterDirectory(p)).rejects.toThrow(expect.objectContaining({ code: 'not-our-directory' }));
    expect(readdirSync(p.root)).toEqual([name]);
  });

  test('a PostgreSQL data directory is recognized', async () => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    writeFileSync(join(p.root, 'PG_VERSION'), '15');
    await expect(inspectClusterDirectory(p)).rejects.toThrow(expect.objectContaining({ code: 'plain-data-directory' }));
  });

  test('not ours: it is a file', async () => {
    const p = paths();
    writeFileSync(p.root, 'precious');
    await expect(inspectClusterDirectory(p)).rejects.toThrow(expect.objectContaining({ code: 'not-our-directory' }));
  });

  test.each<[string, string, string]>([
    ['truncated', '{"schema":1,', 'state-corrupt'],
    ['empty', '', 'state-corrupt'],
    ['without a schema version', '{}', 'state-corrupt'],
    ['with a field of another type', JSON.stringify({ ...MARKER, major: '18' }), 'state-corrupt'],
    ['null', 'null', 'state-corrupt'],
    ['from a newer version', JSON.stringify({ ...MARKER, schema: 2 }), 'state-newer'],
  ])('a marker that is %s is refused and left alone', async (_what, content, code) => {
    const p = paths();
    await ensureTraversableDirectory(p.root);
    writeFileSync(p.marker, content);
    await expect(inspectClusterDirectory(p)).rejects.toThrow(expect.objectContaining({ code }));
    expect(readFileSync(p.marker, 'utf8')).toBe(content);
  });
});

test('a member has data only if its data directory has PG_VERSION', async () => {
  const p = paths();
  expect(await hasMemberDataDirectory(p)).toBe(false);
  mkdirSync(join(p.members, 'n1', 'data'), { recursive: true });
  expect(await hasMemberDataDirectory(p)).toBe(false);
  writeFileSync(join(p.members, 'n1', 'data', 'PG_VERSION'), '18\n');
  expect(await hasMemberDataDirectory(p)).toBe(true);
});

test('data of another major version is refused, with both versions', async () => {
  const p = paths();
  await requireMatchingMajorVersion(p, 18, '18.0');
  mkdirSync(join(p.members, 'n1', 'data'), { recursive: true });
  writeFileSync(join(p.members, 'n1', 'data', 'PG_VERSION'), '15\n');
  await requireMatchingMajorVersion(p, 15, '15.1');
  await expect(requireMatchingMajorVersion(p, 18, '18.0')).rejects.toThrow(
    expect.objectContaining({
      code: 'wrong-pg-version',
      details: expect.objectContaining({ found: '15', offered: '18.0' }),
    }),
  );
});

test('disk space is checked on the nearest existing parent', async () => {
  const root = join(testDirectory(), 'not', 'yet', 'there');
  await requireDiskSpace(root, 0);
  await expect(requireDiskSpace(root, 1e9)).rejects.toThrow(expect.objectContaining({ code: 'disk-full' }));
});

test('an existing directory is left as it is, even behind a symbolic link', async () => {
  const root = testDirectory();
  mkdirSync(join(root, 'real'), { mode: 0o700 });
  symlinkSync(join(root, 'real'), join(root, 'link'));
  await ensureTraversableDirectory(join(root, 'link'));
  await ensureTraversableDirectory(join(root, 'link', 'a', 'b'));
  expect(readdirSync(join(root, 'real', 'a'))).toEqual(['b']);
});
