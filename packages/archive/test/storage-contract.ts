// The tests that every kind of archive storage must pass.

import { randomBytes } from 'node:crypto';
import { beforeAll, expect, it } from 'vitest';
import { openArchiveStorage } from '../src/storage/open.ts';
import type { ArchiveStorage } from '../src/storage/storage.ts';
import { listNames } from '../src/storage/storage.ts';

export function testStorageContract(getAddress: () => string): void {
  let storage: ArchiveStorage;

  beforeAll(async () => {
    storage = await openArchiveStorage(getAddress(), null);
  });

  it('is empty at first', async () => {
    expect(await listNames(storage, 'wal/')).toEqual([]);
    expect(await storage.read('wal/a')).toBeNull();
    await storage.remove('wal/a');
  });

  it('keeps the first write of a name, byte for byte', async () => {
    const content = randomBytes(3_000_000);
    expect(await storage.create('wal/1/a.gz', content)).toBe(true);
    expect(await storage.create('wal/1/a.gz', Buffer.from('other'))).toBe(false);
    expect(content.equals((await storage.read('wal/1/a.gz'))!)).toBe(true);
    expect(await storage.create('wal/1/empty', Buffer.alloc(0))).toBe(true);
    expect(await storage.read('wal/1/empty')).toHaveLength(0);
  });

  it('lists the objects below a prefix, except removed ones', async () => {
    await storage.create('wal/2/b', Buffer.from('b'));
    await storage.create('base/b', Buffer.from('b'));
    expect([...(await listNames(storage, 'wal/'))].sort()).toEqual(['wal/1/a.gz', 'wal/1/empty', 'wal/2/b']);
    await storage.remove('wal/2/b');
    expect(await listNames(storage, 'wal/2/')).toEqual([]);
    expect(await storage.create('wal/2/b', Buffer.from('again'))).toBe(true);
  });

  it('overwrites an object with replace', async () => {
    await storage.replace('position.json', Buffer.from('1'));
    await storage.replace('position.json', Buffer.from('2'));
    expect((await storage.read('position.json'))?.toString()).toBe('2');
  });
}
