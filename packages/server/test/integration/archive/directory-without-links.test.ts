import { mkdtempSync, rmSync } from 'node:fs';
import { rename } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { DirectoryStorage } from '../../../src/archive/storage/directory.ts';

// This file is not a unit test, because those share their modules and so cannot replace one.
vi.mock('node:fs/promises', async importOriginal => {
  const original = await importOriginal<typeof import('node:fs/promises')>();
  const link = (): Promise<void> => Promise.reject(Object.assign(new Error('no hard links'), { code: 'EPERM' }));
  return { ...original, link, rename: vi.fn(original.rename) };
});

it('on a file system without hard links, an interrupted write leaves no object and can be repeated', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const storage = new DirectoryStorage(directory);
  vi.mocked(rename).mockRejectedValueOnce(new Error('the share is gone'));
  await expect(storage.create('wal/a', Buffer.from('first'))).rejects.toMatchObject({ code: 'archive-unreachable' });
  expect(await storage.list('wal/')).toEqual([]);
  expect(await storage.create('wal/a', Buffer.from('first'))).toBe(true);
  expect(await storage.create('wal/a', Buffer.from('second'))).toBe(false);
  expect(String(await storage.read('wal/a'))).toBe('first');
});
