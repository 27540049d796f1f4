// Damages a real archive in each way, and checks what restores and the archiver make of it.

import { randomUUID } from 'node:crypto';
import type { RecoveryTarget } from '@understudy/core/archive';
import { ARCHIVE_SLOT } from '@understudy/core/failover';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive } from '../../src/archive.ts';
import { BackupScheduler } from '../../src/backup-scheduler.ts';
import { takeBackupToArchive } from '../../src/base-backup.ts';
import { checkArchive } from '../../src/check-archive.ts';
import { compressArchiveObject, decompressArchiveObject } from '../../src/compression.ts';
import type { BackupRecord } from '../../src/records.ts';
import { DirectoryStorage } from '../../src/storage/directory.ts';
import { openArchiveStorage } from '../../src/storage/open.ts';
import { type ArchiveStorage, listNames, OWNER_FILE } from '../../src/storage/storage.ts';
import { writeKeyFile } from '../key-file.ts';
import { restoreAndStart, TestArchiver } from './archiver-fixture.ts';

const DAMAGE = {
  none: (content: Buffer) => content,
  missing: () => null,
  truncated: (content: Buffer) => content.subarray(0, 5),
  corrupt: (content: Buffer) => content.fill(0xaa, content.length >> 1, (content.length >> 1) + 8),
  'wrong inside': async (content: Buffer, name: string) => {
    const plain = await decompressArchiveObject(name, content);
    return (await compressArchiveObject(plain.fill(0xaa, plain.length - 20))).content;
  },
};

/**
 * Defines the tests on an archive with a failover and three backups.
 *
 * @param addressOf Returns the address of an empty storage of this name.
 * @param key Encrypts the archives, which must then be directories.
 */
export function testDamagedArchives(
  addressOf: (name: string, sandbox: Sandbox) => string,
  scope: 'all' | 'first',
  key?: string,
): void {
  let sandbox: Sandbox;
  let primary: TestMember;
  let original: ArchiveStorage;
  let backups: readonly BackupRecord[];
  let keyFile: string | null;
  let beforeRecentWalMs: number;
  /** A part of the name of each object that the tests damage. */
  const objects: Record<string, string> = { history: 'history/' };
  const select = <T>(cases: readonly T[]): readonly T[] => (scope === 'all' ? cases : cases.slice(0, 1));
  const open = async (): Promise<ArchiveStorage> =>
    Object.assign(await openArchiveStorage(addressOf(randomUUID(), sandbox), keyFile), { flushIntervalMs: 100 });

  async function insertInNewSegment(): Promise<string> {
    await sql(primary, 'INSERT INTO t DEFAULT VALUES');
    await sql(primary, 'SELECT pg_switch_wal()');
    const [row] = await sql(
      primary,
      'INSERT INTO t DEFAULT VALUES RETURNING pg_walfile_name(pg_current_wal_insert_lsn()) AS name',
    );
    return String(row!['name']);
  }

  async function copyWithDamage(object: string, damage: keyof typeof DAMAGE): Promise<ArchiveStorage> {
    const storage = await open();
    const names = await listNames(original, '');
    expect(names.join()).toContain(objects[object]);
    for (const name of new Set([OWNER_FILE, ...names])) await storage.replace(name, (await original.read(name))!);
    const target = keyFile === null || damage === 'wrong inside' ? storage : new DirectoryStorage(storage.displayName);
    for (const name of names.filter(each => each.includes(objects[object]!))) {
      const changed = await DAMAGE[damage]((await target.read(name))!, name);
      await (changed === null ? target.remove(name) : target.replace(name, changed));
    }
    return storage;
  }

  async function restore(storage: ArchiveStorage, target: RecoveryTarget = { kind: 'newest' }, backupId?: string) {
    const copy = await sandbox.member(`copy${randomUUID().slice(0, 8)}`);
    const stopPoint = await restoreAndStart(storage, target, copy, backupId);
    const { length: rows } = await sql(copy, 'TABLE t');
    await copy.server.fence();
    return { ...stopPoint, rows };
  }

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    keyFile = key === undefined ? null : writeKeyFile(sandbox.directory, 'key', key);
    primary = await sandbox.member('n1', 30, { operatorSettings: { wal_keep_size: '1GB' } });
    const { server } = primary;
    await startPrimary(primary);
    await server.ensureSlot(ARCHIVE_SLOT, 60_000);
    await sql(primary, 'CREATE TABLE t (n int)');
    original = await open();
    const archiver = new TestArchiver(sandbox, original, primary);
    await archiver.catchUp();
    await server.stop(60_000);
    await server.start({ role: 'replica', upstream: null });
    await server.waitUntilReady(60_000);
    await server.setSynchronousNames({ kind: 'none' }, 60_000);
    // The timeline changes while the archiver streams, as on the leader of a standby cluster.
    await archiver.catchUp();
    await server.promote(2, AbortSignal.timeout(60_000));
    objects['old WAL'] = await insertInNewSegment();
    const archive = (await Archive.openIfExists(original))!;
    const [source, { signal }] = [{ id: 'n1', endpoint: server.endpoint }, new AbortController()];
    const second = await takeBackupToArchive(archive, source, signal);
    const last = await takeBackupToArchive(archive, source, signal);
    beforeRecentWalMs = Date.now() + 1;
    await archiver.catchUp();
    objects['recent WAL'] = await insertInNewSegment();
    objects['current WAL'] = await insertInNewSegment();
    await archiver.catchUp().finally(() => archiver.stop());
    backups = await archive.listBackups();
    for (const [kind, { id }] of Object.entries({ second, last }))
      for (const file of ['base.tar.000000', 'backup_manifest', 'backup.json'])
        objects[`${kind} ${file}`] = `${id}/${file}`;
  });
  afterAll(() => sandbox?.close());

  test.each(
    select([
      ['truncated', 'last base.tar.000000', 1],
      ['missing', 'last backup.json', 1],
      ['corrupt', 'last backup_manifest', 1],
      ['missing', 'last base.tar.000000', 1],
      ['missing', 'last backup_manifest', 1],
      ['truncated', 'last backup.json', 1],
      ['truncated', 'second base.tar.000000', 2],
      ['corrupt', 'old WAL', 2],
    ] as const),
  )('G12: a restore has every row despite a %s %s', async (damage, object, used) => {
    expect(await restore(await copyWithDamage(object, damage))).toMatchObject({ rows: 6, backupId: backups[used]!.id });
  });

  test('G12: retention removes expired backups and their WAL, and keeps what the newest backup needs', async () => {
    const storage = await copyWithDamage('history', 'none');
    const archive = (await Archive.openIfExists(storage))!;
    const walBefore = await archive.listWal(null);
    const events: string[] = [];
    await new BackupScheduler({
      retentionMs: 0,
      cleansUp: true,
      backupIntervalMs: 3_600_000,
      verifyIntervalMs: Number.POSITIVE_INFINITY,
      verify: async () => undefined,
      endpointOf: () => primary.server.endpoint,
      emit: (kind, _member, message) => events.push(`${kind}: ${message}`),
    }).freeSpace(archive);
    expect(events).toEqual(
      [1, 0].map(i => expect.stringMatching(`^backup-deleted: .*${backups[i]!.id}.*backups.keep`)),
    );
    expect(await archive.listBackups()).toEqual(backups.slice(2));
    expect((await archive.listWal(null)).length).toBeLessThan(walBefore.length);
    expect(await restore(storage)).toMatchObject({ rows: 6, backupId: backups[2]!.id, backupFailures: [] });
  });

  if (scope !== 'all') return;

  test.each([
    ['missing', 'recent WAL', 3],
    ['missing', 'old WAL', 1],
    ['truncated', 'recent WAL', 3],
    ['missing', 'second base.tar.000000', 0],
    ['truncated', 'last backup.json', 0],
  ] as const)('G12: a %s %s raises an alarm until a new backup, and sets the range', async (damage, object, oldest) => {
    const storage = await copyWithDamage(object, damage);
    const archive = (await Archive.openIfExists(storage))!;
    if (damage === 'truncated') await archive.recordDamage((await checkArchive(archive)).damage);
    const archiver = new TestArchiver(sandbox, storage, primary);
    onTestFinished(() => archiver.stop());
    await until('a new backup', async () => archiver.events.some(({ kind }) => kind === 'backup-taken'));
    expect(archiver.alarms).toContain('archive-unrestorable');
    await archiver.catchUp();
    expect(archiver.status).toMatchObject({ why: null, oldestAtMs: (await archive.listBackups())[oldest]!.endedAtMs });
    expect(await restore(storage)).toMatchObject({ rows: 6, backupFailures: [] });
  });

  test.each(['missing', 'truncated'] as const)(
    'a restore crosses a failover despite a %s history file',
    async damage => {
      const storage = await copyWithDamage('history', damage);
      expect((await checkArchive((await Archive.openIfExists(storage))!)).problems.join()).toContain('history file');
      expect(await restore(storage, undefined, backups[0]!.id)).toMatchObject({ rows: 6, backupId: backups[0]!.id });
    },
  );

  test.each(['missing', 'corrupt'] as const)('the archiver continues after a %s last segment', async damage => {
    const storage = await copyWithDamage('current WAL', damage);
    const archiver = new TestArchiver(sandbox, storage, primary);
    await archiver.catchUp().finally(() => archiver.stop());
    expect(await restore(storage)).toMatchObject({ rows: 6 });
  });

  test('a chosen backup is not replaced by another', async () => {
    const storage = await copyWithDamage('second base.tar.000000', 'corrupt');
    await expect(restore(storage, undefined, backups[1]!.id)).rejects.toThrow(`${backups[1]!.id} cannot be used`);
  });

  test.each([
    ['missing', 'recent WAL'],
    ['corrupt', 'recent WAL'],
    ['wrong inside', 'current WAL'],
  ] as const)('a %s %s fails a restore of the newest state, but not of an earlier time', async (damage, object) => {
    const storage = await copyWithDamage(object, damage);
    await expect(restore(storage)).rejects.toMatchObject({ name: 'ArchiveError' });
    expect(await restore(storage, { kind: 'time', atMs: beforeRecentWalMs, microseconds: 0 })).toMatchObject({
      rows: 2,
    });
  });
}
