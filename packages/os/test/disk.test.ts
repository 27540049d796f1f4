import { existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { DiskProbe } from '../src/disk.ts';

let directory: string;
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-disk-'));
});
afterEach(() => rmSync(directory, { recursive: true, force: true }));

test('reports a disk that accepts a write as healthy', async () => {
  expect(await new DiskProbe(directory, directory, null).probe(null)).toMatchObject({ kind: 'healthy' });
});

test('reports a failure if the directory is missing', async () => {
  rmSync(directory, { recursive: true });
  expect(await new DiskProbe(directory, directory, null).probe(null)).toEqual({
    kind: 'failed',
    directory,
    errno: 'ENOENT',
  });
});

test('does not follow a symbolic link in place of the probe file', async () => {
  const other = join(directory, 'other');
  writeFileSync(other, 'precious');
  symlinkSync(other, join(directory, 'understudy.probe'));
  expect(await new DiskProbe(directory, directory, null).probe(null)).toEqual({
    kind: 'failed',
    directory,
    errno: 'ELOOP',
  });
  expect(readFileSync(other, 'utf8')).toBe('precious');
});

test('releasing the reserve frees one block, then the whole file, and never touches the target of a link', async () => {
  const disk = new DiskProbe(directory, directory, null);
  const file = join(directory, 'understudy.probe');
  await disk.probe(null);
  await disk.freeReservedSpace();
  expect(readFileSync(file)).toHaveLength(4096);
  await disk.freeReservedSpace();
  expect(existsSync(file)).toBe(false);
  const other = join(directory, 'other');
  writeFileSync(other, 'x'.repeat(10_000));
  symlinkSync(other, file);
  await disk.freeReservedSpace();
  expect(existsSync(file)).toBe(false);
  expect(readFileSync(other)).toHaveLength(10_000);
});
