import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fs from '@understudy/os/fs';
import { expect, it, onTestFinished, vi } from 'vitest';
import { DirectoryStorage } from '../../src/storage/directory.ts';

it('on a file system without hard links, an interrupted write leaves no object and can be repeated', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const storage = new DirectoryStorage(directory);
  vi.spyOn(fs, 'link').mockRejectedValue(Object.assign(new Error('no hard links'), { code: 'EPERM' }));
  vi.spyOn(fs, 'rename').mockRejectedValueOnce(new Error('the share is gone'));
  onTestFinished(() => {
    vi.restoreAllMocks();
  });
  await expect(storage.create('wal/a', Buffer.from('first'))).rejects.toMatchObject({ code: 'archive-unreachable' });
  expect(await storage.list('wal/')).toEqual([]);
  expect(await storage.create('wal/a', Buffer.from('first'))).toBe(true);
  expect(await storage.create('wal/a', Buffer.from('second'))).toBe(false);
  expect(String(await storage.read('wal/a'))).toBe('first');
});
