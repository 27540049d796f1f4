// Gives tests the samples of stored data that an earlier release wrote. README.md says how they were made.

import { chmodSync, cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { onTestFinished } from 'vitest';
import { Archive, openArchiveStorage } from '../../packages/archive/src/index.ts';

const SAMPLES = join(import.meta.dirname, 'testdata', '89bb4c3d');

export type SampleName = 'plain' | 'encrypted' | 'etcd' | 'imports';

/** Returns the directory of a copy, which the test may change. It is removed after the test. */
export function copySample(name: SampleName): string {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-sample-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  cpSync(join(SAMPLES, name), directory, { recursive: true });
  // Git does not store these permissions.
  if (name === 'encrypted') chmodSync(join(directory, 'key.txt'), 0o600);
  return directory;
}

export const readJson = <T = Record<string, unknown>>(...path: string[]): T =>
  JSON.parse(readFileSync(join(...path), 'utf8')) as T;

/** Opens a copy of an archive. `directory` also has the descriptions of its tables. */
export async function openSampleArchive(name: 'plain' | 'encrypted') {
  const directory = copySample(name);
  const keyFile = name === 'encrypted' ? join(directory, 'key.txt') : null;
  const storage = await openArchiveStorage(join(directory, 'archive'), keyFile);
  return { directory, storage, archive: (await Archive.openIfExists(storage))! };
}
