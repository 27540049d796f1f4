import { randomBytes } from 'node:crypto';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { openArchiveStorage } from '../../src/archive/storage/open.ts';
import { parseS3Address } from '../../src/archive/storage/s3-address.ts';
import type { ArchiveStorage } from '../../src/archive/storage/storage.ts';
import { StorageWithTimeout } from '../../src/archive/storage/timeout.ts';
import { type S3TestServer, startS3TestServer } from '../support/s3-server.ts';

let directory: string;
let store: S3TestServer;

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-places-'));
  store = await startS3TestServer(join(directory, 'buckets'));
});

afterAll(async () => {
  await store?.close();
  rmSync(directory, { recursive: true, force: true });
});

describe.each(['a directory', 'a bucket'])('an archive in %s', kind => {
  let storage: ArchiveStorage;

  beforeAll(async () => {
    storage = await openArchiveStorage(
      kind === 'a directory' ? join(directory, 'archive') : store.address('some/where'),
    );
  });

  it('is empty at first', async () => {
    expect(await storage.list('wal/')).toEqual([]);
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
    expect([...(await storage.list('wal/'))].sort()).toEqual(['wal/1/a.gz', 'wal/1/empty', 'wal/2/b']);
    await storage.remove('wal/2/b');
    expect(await storage.list('wal/2/')).toEqual([]);
    expect(await storage.create('wal/2/b', Buffer.from('again'))).toBe(true);
  });

  it('overwrites an object with replace', async () => {
    await storage.replace('position.json', Buffer.from('1'));
    await storage.replace('position.json', Buffer.from('2'));
    expect((await storage.read('position.json'))?.toString()).toBe('2');
  });
});

describe('a directory', () => {
  it('lets only one of many concurrent writers create a name', async () => {
    const storage = await openArchiveStorage(join(directory, 'race'));
    const contents = Array.from({ length: 20 }, (_, i) => Buffer.from(`writer ${i}`));
    const won = await Promise.all(contents.map(content => storage.create('wal/x', content)));
    expect(won.filter(Boolean)).toHaveLength(1);
    expect(await storage.read('wal/x')).toEqual(contents[won.indexOf(true)]);
    expect(await storage.list('')).toEqual(['wal/x']);
  });

  it('is reported as unreachable if its path is not a directory', async () => {
    const file = join(directory, 'file');
    writeFileSync(file, '');
    chmodSync(file, 0o600);
    await expect((await openArchiveStorage(join(file, 'below'))).create('a', Buffer.from('a'))).rejects.toMatchObject({
      code: 'archive-unreachable',
    });
  });
});

describe('a bucket', () => {
  it('is named in the error if it does not exist', async () => {
    const storage = await openArchiveStorage(store.address('x').replace(store.bucket, 'nobodys'));
    await expect(storage.create('a', Buffer.from('a'))).rejects.toMatchObject({
      code: 'archive-unreachable',
      message: expect.stringContaining('s3://nobodys/x/a: NoSuchBucket') as string,
    });
  });

  it('receives the encryption headers', async () => {
    const key = join(directory, 'key');
    writeFileSync(key, `${Buffer.alloc(32, 7).toString('base64')}\n`);
    const asked: Record<string, unknown>[] = [];
    const server = await listen(
      createServer((request, response) => {
        asked.push(Object.fromEntries(Object.entries(request.headers).filter(([name]) => name.includes('encryption'))));
        request.resume().on('end', () => response.end());
      }),
    );
    const { port } = server.address() as AddressInfo;
    const base = `s3://b/p?endpoint=http://127.0.0.1:${port}&path-style=true`;
    await (await openArchiveStorage(`${base}&sse=aws:kms&kms-key=mine`)).replace('a', Buffer.from('a'));
    await (await openArchiveStorage(`${base}&key-file=${key}`)).replace('a', Buffer.from('a'));
    server.close();
    expect(asked).toMatchObject([
      { 'x-amz-server-side-encryption': 'aws:kms', 'x-amz-server-side-encryption-aws-kms-key-id': 'mine' },
      {
        'x-amz-server-side-encryption-customer-algorithm': 'AES256',
        'x-amz-server-side-encryption-customer-key': Buffer.alloc(32, 7).toString('base64'),
      },
    ]);
  });

  it.each(['s3://', 's3://b/p?acl=public', 's3://b/p?sse=rot13', 's3://b?sse=AES256&key-file=k'])(
    '%s is refused',
    address => {
      expect(() => parseS3Address(address)).toThrow(/^s3:/);
    },
  );
});

describe('storage that hangs', () => {
  it('times out, and gets no further calls until it has responded', async () => {
    let answer: (content: Buffer) => void = () => undefined;
    let asked = 0;
    const hanging = await openArchiveStorage(join(directory, 'hanging'));
    const read = (): Promise<Buffer> => {
      asked += 1;
      return new Promise(resolve => {
        answer = resolve;
      });
    };
    const storage = new StorageWithTimeout({ ...hanging, displayName: 'the share', read }, 10);
    await expect(storage.read('a')).rejects.toMatchObject({
      code: 'archive-unreachable',
      message: 'the share has not answered for 0.01 s',
    });
    await expect(storage.read('a')).rejects.toMatchObject({ message: 'the share does not answer' });
    expect(asked).toBe(1);
    answer(Buffer.from('late'));
    await new Promise(setImmediate);
    expect(await storage.list('')).toEqual([]);
  });
});

async function listen(server: Server): Promise<Server> {
  await new Promise<void>(resolve => {
    server.listen(0, '127.0.0.1', resolve);
  });
  return server;
}
