// The tests that every kind of archive storage must pass.

import { randomBytes } from 'node:crypto';
import { parseArchiveAddress } from '@understudy/core/cluster';
import { beforeAll, expect, it } from 'vitest';
import { DirectoryStorage } from '../src/storage/directory.ts';
import { S3Storage } from '../src/storage/s3.ts';
import { listNames, type RawStorage, type StorageOptions } from '../src/storage/storage.ts';

export function openRawStorage(address: string, options: StorageOptions = {}): RawStorage {
  const parsed = parseArchiveAddress(address);
  if (parsed.kind === 'invalid') throw new Error(parsed.reason);
  return parsed.kind === 's3' ? new S3Storage(parsed, options) : new DirectoryStorage(address, options);
}

export function testStorageContract(getAddress: () => string): void {
  let storage: RawStorage;

  beforeAll(() => {
    storage = openRawStorage(getAddress());
  });

  it('is empty at first', async () => {
    expect(await listNames(storage, 'wal/')).toEqual([]);
    expect(await storage.read('wal/a')).toBeNull();
    expect(await storage.readStart('wal/a', 10)).toBeNull();
    expect(await storage.listChildren('')).toEqual([]);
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

  it('reads the start of a long, a short and an empty object', async () => {
    expect(await storage.readStart('wal/1/a.gz', 100)).toEqual((await storage.read('wal/1/a.gz'))!.subarray(0, 100));
    expect(String(await storage.readStart('wal/2/b', 100))).toBe('again');
    expect(await storage.readStart('wal/1/empty', 100)).toHaveLength(0);
  });

  it('lists the objects and folders directly in a folder', async () => {
    expect((await storage.listChildren('')).toSorted()).toEqual(['base/', 'position.json', 'wal/']);
    expect((await storage.listChildren('wal/')).toSorted()).toEqual(['1/', '2/']);
    expect((await storage.listChildren('wal/1/')).toSorted()).toEqual(['a.gz', 'empty']);
    expect(await storage.listChildren('nothing/')).toEqual([]);
  });

  it('keeps names that need escaping, and calls none of them cold', async () => {
    const name = 'other/a b+c&d<é%20.txt';
    await storage.create(name, Buffer.from('a'));
    expect(await storage.list('other/')).toEqual([{ name, isCold: false }]);
    expect(String(await storage.read(name))).toBe('a');
  });

  // SeaweedFS lists a folder for some time after the removal of its last object, so `listChildren` may too.
  it("removes a backup's objects one by one", async () => {
    const id = '20261201T023000.000Z/';
    for (const name of ['a', 'b']) await storage.create(`base/${id}${name}`, Buffer.from(name));
    await storage.remove(`base/${id}a`);
    expect(await listNames(storage, `base/${id}`)).toEqual([`base/${id}b`]);
    await storage.remove(`base/${id}b`);
    await storage.remove(`base/${id}b`);
    expect(await listNames(storage, 'base/')).toEqual(['base/b']);
  });
}
