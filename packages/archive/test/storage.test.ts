import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { DirectoryStorage } from '../src/storage/directory.ts';
import { openArchiveStorage } from '../src/storage/open.ts';
import { listNames } from '../src/storage/storage.ts';
import { StallGuard } from '../src/storage/timeout.ts';
import { BUCKET_ENV, DIALECTS, ImitatedBucket } from './imitated-bucket.ts';
import { testStorageContract } from './storage-contract.ts';

let directory: string;

beforeAll(() => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-places-'));
  for (const [name, value] of Object.entries(BUCKET_ENV)) vi.stubEnv(name, value);
});

afterAll(() => {
  vi.unstubAllEnvs();
  rmSync(directory, { recursive: true, force: true });
});

describe('a directory', () => {
  testStorageContract(() => join(directory, 'archive'));

  it('lets only one of many concurrent writers create a name', async () => {
    const storage = await openArchiveStorage(join(directory, 'race'), null);
    const contents = Array.from({ length: 20 }, (_, i) => Buffer.from(`writer ${i}`));
    const won = await Promise.all(contents.map(content => storage.create('wal/x', content)));
    expect(won.filter(Boolean)).toHaveLength(1);
    expect(await storage.read('wal/x')).toEqual(contents[won.indexOf(true)]);
    expect(await listNames(storage, '')).toEqual(['wal/x']);
  });

  it("ignores itself in git, unless it holds the user's files", async () => {
    const [own, shared] = [join(directory, 'shared/own'), join(directory, 'shared')];
    for (const root of [own, shared])
      await (await openArchiveStorage(root, null)).create('archive.json', Buffer.from('{}'));
    expect([own, shared].map(root => existsSync(join(root, '.gitignore')))).toEqual([true, false]);
    expect(await listNames(await openArchiveStorage(own, null), '')).toEqual(['archive.json']);
  });

  it('is reported as unreachable if its path is not a directory', async () => {
    const file = join(directory, 'file');
    writeFileSync(file, '');
    chmodSync(file, 0o600);
    await expect(
      (await openArchiveStorage(join(file, 'below'), null)).create('a', Buffer.from('a')),
    ).rejects.toMatchObject({
      code: 'archive-unreachable',
    });
  });
});

describe('a shared directory', () => {
  const BACKUP = 'base/20261201T023000.000Z';

  /** Creates the files, and sets the modes. The rest of the test runs without root's rights, which ignore modes. */
  function share(files: readonly string[], modes: Readonly<Record<string, number>> = {}) {
    if (process.getuid!() === 0) process.seteuid!(65_534);
    const root = mkdtempSync(join(tmpdir(), 'understudy-shared-'));
    onTestFinished(() => {
      process.seteuid!(process.getuid!());
      for (const folder of Object.keys(modes)) chmodSync(join(root, folder), 0o700);
      rmSync(root, { recursive: true });
    });
    for (const file of files) {
      mkdirSync(dirname(join(root, file)), { recursive: true });
      writeFileSync(join(root, file), 'theirs');
    }
    for (const [folder, mode] of Object.entries(modes)) chmodSync(join(root, folder), mode);
    return { root, storage: new DirectoryStorage(root) };
  }

  it("is listed in spite of other people's private folders and links", async () => {
    const { root, storage } = share([`${BACKUP}/a`, 'lost+found/a', 'base/theirs/a', 'base/open/a'], {
      'lost+found': 0,
      'base/theirs': 0,
    });
    symlinkSync(root, join(root, 'base/latest'));
    for (const prefix of ['', 'base/'])
      expect((await listNames(storage, prefix)).toSorted()).toEqual([`${BACKUP}/a`, 'base/open/a']);
  });

  it.each(['base', BACKUP])('does not take the unreadable folder %s for empty', async folder => {
    const { storage } = share([`${BACKUP}/a`], { [folder]: 0 });
    for (const prefix of ['', 'base/', `${BACKUP}/`])
      await expect(storage.list(prefix)).rejects.toMatchObject({ code: 'archive-unreachable' });
  });

  it("does not take a link with a backup's name for an empty folder", async () => {
    const { root, storage } = share(['base/elsewhere/a']);
    symlinkSync('elsewhere', join(root, BACKUP));
    await expect(storage.list('base/')).rejects.toThrow('is a symbolic link');
  });

  it('reports a refused deletion', async () => {
    const { storage } = share([`${BACKUP}/a`], { [BACKUP]: 0o500 });
    await expect(storage.remove(`${BACKUP}/a`)).rejects.toMatchObject({ code: 'archive-denied' });
  });

  it("loses a backup's folder with its last file, and no other folder", async () => {
    const files = [`${BACKUP}/a`, 'base/theirs/a'];
    const { storage } = share(files);
    for (const file of files) await storage.remove(file);
    expect(await storage.listChildren('base/')).toEqual(['theirs/']);
  });

  it("is written and listed while removals take a backup's folder away", async () => {
    const { storage } = share([]);
    const churn = async (name: string): Promise<void> => {
      for (let i = 0; i < 100; i++) {
        expect(await storage.create(name, Buffer.from('a'))).toBe(true);
        expect(await listNames(storage, '')).toContain(name);
        await storage.remove(name);
      }
    };
    await Promise.all([churn(`${BACKUP}/a`), churn(`${BACKUP}/b`)]);
  });

  it("keeps the user's .gitignore as it is", async () => {
    const { root, storage } = share(['.gitignore']);
    await storage.create('archive.json', Buffer.from('{}'));
    expect(readFileSync(join(root, '.gitignore'), 'utf8')).toBe('theirs');
  });
});

describe.each(DIALECTS)('a bucket in the dialect %s', dialect => {
  let bucket: ImitatedBucket;

  beforeAll(async () => {
    bucket = await ImitatedBucket.start(dialect);
    bucket.pageSize = 2;
    bucket.hasObjectLock = true;
  });
  afterAll(() => bucket.close());

  testStorageContract(() => bucket.address('some/where'));
});

describe('a bucket', () => {
  it('is asked again when it stalls before the headers or in the body', async () => {
    let requests = 0;
    const server = await listen(
      createServer((_, response) => {
        requests += 1;
        if (requests === 2) response.write('wh');
        if (requests === 3) response.end('whole');
      }),
    );
    onTestFinished(() => server.close().closeAllConnections());
    const address = `s3://b/p?endpoint=http://127.0.0.1:${(server.address() as AddressInfo).port}&path-style=true`;
    expect(String(await (await openArchiveStorage(address, null, { stallTimeoutMs: 700 })).read('a'))).toBe('whole');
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
    await (await openArchiveStorage(`${base}&sse=aws:kms&kms-key=mine`, null)).replace('a', Buffer.from('a'));
    await (await openArchiveStorage(`${base}&key-file=${key}`, null)).replace('a', Buffer.from('a'));
    server.close();
    expect(asked).toMatchObject([
      { 'x-amz-server-side-encryption': 'aws:kms', 'x-amz-server-side-encryption-aws-kms-key-id': 'mine' },
      {
        'x-amz-server-side-encryption-customer-algorithm': 'AES256',
        'x-amz-server-side-encryption-customer-key': Buffer.alloc(32, 7).toString('base64'),
      },
    ]);
  });

  it.each(['s3://', 's3://b/p?acl=public', 's3://b/p?sse=rot13', 's3://b?sse=AES256&key-file=k', 'gs://b/p'])(
    '%s is refused',
    async address => {
      await expect(openArchiveStorage(address, null)).rejects.toMatchObject({
        code: 'archive-unreachable',
        message: expect.stringMatching(/^the archive's address /),
      });
    },
  );
});

it('a file system call may take any time while it makes progress, and blocks others once it hangs', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const onHungCall = vi.fn();
  const guard = new StallGuard('the share', { stallTimeoutMs: 1000, onHungCall });
  await guard.run(async onProgress => {
    for (let i = 0; i < 10; i++, onProgress()) await vi.advanceTimersByTimeAsync(900);
  });
  let answer = (): void => undefined;
  const hung = guard.run(
    () =>
      new Promise<void>(resolve => {
        answer = resolve;
      }),
  );
  vi.advanceTimersByTime(1000);
  await expect(hung).rejects.toMatchObject({
    code: 'archive-unreachable',
    message: 'the share has not answered for 1 s',
  });
  await expect(guard.run(() => expect.unreachable())).rejects.toThrow('the share does not answer');
  expect(onHungCall).toHaveBeenCalledOnce();
  answer();
  await vi.advanceTimersByTimeAsync(0);
  expect(await guard.run(async () => 'again')).toBe('again');
});

async function listen(server: Server): Promise<Server> {
  await new Promise<void>(resolve => {
    server.listen(0, '127.0.0.1', resolve);
  });
  return server;
}
