import { execFileSync } from 'node:child_process';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { openArchiveStorage } from '../../src/storage/open.ts';
import type { ArchiveStorage } from '../../src/storage/storage.ts';
import { type S3TestServer, startS3TestServer } from '../s3-server.ts';
import { restoreAndStart, TestArchiver } from './archiver-fixture.ts';

describe.runIf(has('micromamba'))('a bucket, and a server that was copied before the end of the archive', () => {
  let sandbox: Sandbox;
  let store: S3TestServer;
  let storage: ArchiveStorage;
  let original: TestMember;
  let copy: TestMember;

  async function start({ server }: TestMember): Promise<void> {
    await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await server.waitUntilReady(20_000);
  }

  async function expectRefusal(reason: RegExp): Promise<void> {
    const before = [await storage.list(''), await storage.read('position.json')];
    const archiver = new TestArchiver(sandbox, storage, copy);
    await until('a status', async () => archiver.status).finally(() => archiver.stop());
    expect(archiver.status).toMatchObject({ alarm: 'archive-refused', why: expect.stringMatching(reason) });
    expect([await storage.list(''), await storage.read('position.json')]).toEqual(before);
  }

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    store = await startS3TestServer(join(sandbox.directory, 'buckets'));
    storage = await openArchiveStorage(store.address('shop'), null);
    [original, copy] = [await sandbox.member('n1'), await sandbox.member('copy')];
    await startPrimary(original);
    await sql(original, 'CREATE TABLE t (who text)');
    await original.server.fence();
    await rm(copy.spec.paths.memberDirectory, { recursive: true, force: true });
    execFileSync('cp', ['-a', original.spec.paths.memberDirectory, copy.spec.paths.memberDirectory]);
    await start(original);
    await start(copy);
    const archiver = new TestArchiver(sandbox, storage, original);
    await archiver.catchUp();
    await sql(original, "INSERT INTO t VALUES ('original')");
    await archiver.catchUp();
    await archiver.stop();
  });

  afterAll(async () => {
    await store?.close();
    await sandbox?.close();
  });

  test('refuses the copy while it is behind the archive', () => expectRefusal(/its WAL reaches/));

  test('refuses the copy after it has written more WAL than the archive has', async () => {
    await sql(copy, "INSERT INTO t SELECT 'copy' FROM generate_series(1, 300000)");
    await expectRefusal(/differs from this server's/);
  });

  test("raises an alarm on the other machines while the primary's machine archives nothing", async () => {
    const archiver = new TestArchiver(sandbox, storage, copy, false);
    await until('an alarm', async () => archiver.status?.alarm, 180_000).finally(() => archiver.stop());
    expect(archiver.status).toMatchObject({ alarm: 'archive-failing' });
  }, 240_000);

  test('is continued by the original', async () => {
    const archiver = new TestArchiver(sandbox, storage, original);
    await archiver.catchUp().finally(() => archiver.stop());
    const restored = await sandbox.member('restored');
    await restoreAndStart(storage, { kind: 'newest' }, restored);
    expect(await sql(restored, 'TABLE t')).toEqual([{ who: 'original' }]);
  });

  test('reaches the time of a clean shutdown', async () => {
    const archiver = new TestArchiver(sandbox, storage, original);
    await archiver.catchUp();
    const beforeShutdownMs = Date.now();
    await original.server.stop(20_000);
    await archiver.stop();
    await start(original);
    expect(archiver.status?.newestAtMs).toBeGreaterThanOrEqual(beforeShutdownMs);
  });

  test('a running archiver notices another writer, and reports the WAL that was lost meanwhile', async () => {
    const archiver = new TestArchiver(sandbox, storage, original);
    try {
      await archiver.catchUp();
      const position = JSON.parse(String(await storage.read('position.json'))) as object;
      const foreign = { ...position, timeline: 2, history: [{ timeline: 1, endLsn: '0/1000000' }] };
      await until('the refusal', async () => {
        if (archiver.status?.state !== 'failing')
          await storage.replace('position.json', Buffer.from(JSON.stringify(foreign)));
        return archiver.status?.alarm === 'archive-refused';
      });
      // This is more WAL than the server keeps without a slot.
      for (let i = 0; i < 40; i++) await sql(original, "INSERT INTO t VALUES ('more'); SELECT pg_switch_wal()");
      await sql(original, 'CHECKPOINT');
      await storage.replace('position.json', Buffer.from(JSON.stringify(position)));
      await until('the gap', async () => archiver.events.find(({ kind }) => kind === 'archive-gap'));
      await until('a base backup after the gap', async () => archiver.status?.alarm === undefined);
      expect(archiver.alarms).toContain('archive-unrestorable');
      expect(archiver.status?.backups).toBe(2);
    } finally {
      await archiver.stop();
    }
  });
});
