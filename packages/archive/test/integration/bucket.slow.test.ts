import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { createSandbox, type Sandbox, sql, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { FAULTS } from '../../../server/test/support/fault-proxy.ts';
import { openArchiveStorage } from '../../src/storage/open.ts';
import { listNames } from '../../src/storage/storage.ts';
import { S3_KEYS, type S3TestServer, startS3TestServer } from '../s3-server.ts';
import { testStorageContract } from '../storage-contract.ts';
import { restoreAndStart, TestArchiver } from './archiver-fixture.ts';
import { testDamagedArchives } from './damage-cases.ts';

describe.runIf(has('micromamba'))('a bucket', () => {
  let sandbox: Sandbox;
  let store: S3TestServer;
  const open = (prefix: string, stallTimeoutMs = 1000) =>
    openArchiveStorage(store.address(prefix), null, { stallTimeoutMs });

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    store = await startS3TestServer(join(sandbox.directory, 'buckets'));
  });
  afterEach(() => {
    store.proxy.chooseFault = () => undefined;
    vi.unstubAllEnvs();
  });
  afterAll(async () => {
    await store?.close();
    await sandbox?.close();
  });

  describe('without faults', () => testStorageContract(() => store.address('some/where')));

  test('is named in the error if it does not exist', async () => {
    const storage = await openArchiveStorage(store.address('x').replace(store.bucket, 'nobodys'), null);
    await expect(storage.read('a')).rejects.toMatchObject({
      code: 'archive-unreachable',
      message: expect.stringContaining('s3://nobodys/x/a: NoSuchBucket'),
    });
  });

  test.each(FAULTS)('every kind of request survives the fault %s', async fault => {
    const storage = await open(fault);
    const seen = new Set<string>();
    store.proxy.chooseFault = ({ method, url }) => (seen.size < seen.add(`${method} ${url}`).size ? fault : undefined);
    const content = randomBytes(3_000_000);
    expect(await storage.create('a', content)).toBe(true);
    await storage.replace('b', content);
    await storage.remove('a');
    expect((await storage.read('b'))?.equals(content)).toBe(true);
    expect(await listNames(storage, '')).toEqual(['b']);
  });

  test.each(['stall', '503', 'stall-in-body'] as const)('a lasting fault %s gives an error', async fault => {
    const storage = await open('lasting');
    store.proxy.chooseFault = () => fault;
    await expect(storage.list('')).rejects.toMatchObject({ code: 'archive-unreachable' });
    store.proxy.chooseFault = () => undefined;
    expect(await listNames(storage, '')).toEqual([]);
  });

  test('a transfer that takes many times its timeout is completed', async () => {
    const storage = await open('slow');
    store.proxy.chooseFault = () => 'slow';
    expect(await storage.create('a', randomBytes(32_000_000))).toBe(true);
  });

  test('new credentials are used without a restart', async () => {
    const file = join(sandbox.directory, 'credentials');
    const writeKey = (secret: string): void =>
      writeFileSync(file, `[default]\naws_access_key_id=${S3_KEYS.accessKey}\naws_secret_access_key=${secret}\n`);
    for (const name of ['AWS_ACCESS_KEY_ID', 'AWS_SECRET_ACCESS_KEY', 'AWS_PROFILE']) vi.stubEnv(name, undefined);
    vi.stubEnv('AWS_SHARED_CREDENTIALS_FILE', file);
    writeKey('revoked');
    const storage = await open('keys');
    await expect(storage.list('')).rejects.toThrow('SignatureDoesNotMatch');
    writeKey(S3_KEYS.secretKey);
    expect(await listNames(storage, '')).toEqual([]);
  });

  test('can be reached with a wrong clock, and after its correction', async () => {
    const storage = await open('clock');
    onTestFinished(() => void vi.useRealTimers());
    vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + 365 * 86_400_000 });
    expect(await storage.create('a', Buffer.from('a'))).toBe(true);
    vi.useRealTimers();
    expect(await listNames(storage, '')).toEqual(['a']);
  });

  test('the archiver reports a stall, recovers from it and from a hung WAL sender, and works through faults', async () => {
    const primary = await sandbox.member('n1');
    await startPrimary(primary);
    store.proxy.chooseFault = () => 'stall';
    const archiver = new TestArchiver(sandbox, await open('faults'), primary);
    onTestFinished(() => archiver.stop());
    await until('the alarm', async () => archiver.status?.alarm === 'archive-failing');
    const [seen, faults] = [new Set<string>(), [...FAULTS, ...FAULTS, ...FAULTS, ...FAULTS]];
    store.proxy.chooseFault = ({ method, url }) =>
      seen.size < seen.add(`${method} ${url}`).size ? faults.pop() : undefined;
    await until('a backup', async () => archiver.status?.backups, 180_000);
    const [sender] = await sql(
      primary,
      "SELECT pid FROM pg_stat_replication WHERE application_name = 'understudy_archive'",
    );
    process.kill(Number(sender!['pid']), 'SIGSTOP');
    onTestFinished(() => void process.kill(Number(sender!['pid']), 'SIGCONT'));
    await sql(primary, 'CREATE TABLE t AS SELECT 1 AS n');
    const nowMs = Date.now();
    await until('the commit is archived', async () => archiver.status!.newestAtMs! > nowMs, 180_000);
    expect(archiver.status?.alarm).toBeUndefined();
    seen.clear();
    faults.push(...FAULTS, ...FAULTS);
    const copy = await sandbox.member('copy');
    await restoreAndStart(await open('faults'), { kind: 'newest' }, copy);
    expect(await sql(copy, 'TABLE t')).toEqual([{ n: 1 }]);
  }, 480_000);

  // The other cases run on a directory, and the contract above shows that both storages behave alike.
  describe('with damage', () => testDamagedArchives(name => store.address(name), 'first'));
});
