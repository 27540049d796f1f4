import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readdir, readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import {
  type ArchiveStatus,
  planRecovery,
  type RecoveryPlanResult,
  type RecoveryTarget,
} from '@understudy/core/archive';
import { parseLsn } from '@understudy/core/cluster';
import { ARCHIVE_SLOT } from '@understudy/core/failover';
import { RemovalScanner, walSegmentName } from '@understudy/core/wal';
import { makePrivateDirectory } from '@understudy/os';
import { cloneServer } from '@understudy/postgres/datadir';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  CREDENTIALS,
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive } from '../../src/archive.ts';
import { Archiver } from '../../src/archiver.ts';
import { takeBackupToArchive } from '../../src/base-backup.ts';
import { checkArchive } from '../../src/check-archive.ts';
import { compressArchiveObject, decompressArchiveObject } from '../../src/compression.ts';
import { createSingleBackup } from '../../src/manual-backup.ts';
import type { ClusterServerAddress, MessageFromArchiver } from '../../src/messages.ts';
import { type RecoveryStopPoint, restoreToPointInTime } from '../../src/point-in-time-recovery.ts';
import { openArchiveStorage } from '../../src/storage/open.ts';
import { ArchiveError, type ArchiveStorage } from '../../src/storage/storage.ts';
import { type VerifyRestoreOptions, verifyRestore } from '../../src/verify-restore.ts';
import { listSectionsNewestFirst } from '../../src/wal-scan.ts';
import { type S3TestServer, startS3TestServer } from '../s3-server.ts';

/** Wraps an archive storage so that a test can make it unreachable, make it full, or swap it for another one. */
class FaultyStorage implements ArchiveStorage {
  isUnreachable = false;
  /** Writes fail as if the disk were full for as long as an object of this name exists. */
  filledBy: string | null = null;
  /** The underlying storage, which stands for the mounted disk. */
  disk: ArchiveStorage;
  readonly displayName: string;
  readonly flushIntervalMs = 1000;

  constructor(storage: ArchiveStorage) {
    this.disk = storage;
    this.displayName = storage.displayName;
  }

  listChildren = (prefix: string) => this.#ifReachable(() => this.disk.listChildren(prefix));
  list = (prefix: string) => this.#ifReachable(() => this.disk.list(prefix));
  read = (name: string): Promise<Buffer | null> => this.#ifReachable(() => this.disk.read(name));
  create = (name: string, content: Buffer): Promise<boolean> => this.#ifWritable(() => this.disk.create(name, content));
  replace = (name: string, content: Buffer): Promise<void> => this.#ifWritable(() => this.disk.replace(name, content));
  remove = (name: string): Promise<void> => this.#ifReachable(() => this.disk.remove(name));

  async #ifWritable<T>(work: () => Promise<T>): Promise<T> {
    if (this.filledBy !== null && (await this.disk.read(this.filledBy)) !== null)
      throw new ArchiveError('archive-full', 'no room is left');
    return await this.#ifReachable(work);
  }

  async #ifReachable<T>(work: () => Promise<T>): Promise<T> {
    if (this.isUnreachable) throw new ArchiveError('archive-unreachable', 'the network is down');
    return await work();
  }
}

/** Inserts numbered rows into the current primary, one per commit, and records when each was sent and acknowledged. */
class Writer {
  readonly rows: { readonly n: number; readonly sentAtMs: number; readonly acknowledgedAtMs: number | null }[] = [];
  primary: TestMember;
  #stopped = false;
  #done: Promise<void> = Promise.resolve();

  constructor(primary: TestMember) {
    this.primary = primary;
  }

  start(): void {
    this.#done = this.#run();
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#done;
  }

  async waitForMoreRows(count: number): Promise<void> {
    const goal = this.acknowledged + count;
    await until(`${count} more rows`, async () => this.acknowledged >= goal);
  }

  get acknowledged(): number {
    return this.rows.filter(row => row.acknowledgedAtMs !== null).length;
  }

  async #run(): Promise<void> {
    while (!this.#stopped)
      await connect(this.primary)
        .then(client => this.#write(client))
        .catch(() => undefined);
  }

  async #write(client: pg.Client): Promise<void> {
    try {
      while (!this.#stopped) {
        const row = { n: this.rows.length, sentAtMs: Date.now() };
        const outcome = await client.query('INSERT INTO ledger VALUES ($1)', [row.n]).then(
          () => null,
          (error: Error) => error,
        );
        this.rows.push({ ...row, acknowledgedAtMs: outcome === null ? Date.now() : null });
        if (outcome) throw outcome;
      }
    } finally {
      await client.end().catch(() => undefined);
    }
  }
}

/** Number of recovery targets to check in addition to those that the tests picked. */
const RANDOM_TARGETS = 20;

const at = (atMs: number): RecoveryTarget => ({ kind: 'time', atMs, microseconds: 0 });

describe.runIf(has('micromamba'))('a cluster archive in an S3 bucket', () => {
  let sandbox: Sandbox;
  let n1: TestMember;
  let n2: TestMember;
  let writer: Writer;
  let store: S3TestServer;
  let storage: FaultyStorage;
  let archiver: Archiver;
  let status: ArchiveStatus | null = null;
  const events: string[] = [];
  const targetTimes: number[] = [];
  let prover: VerifyRestoreOptions;

  const serverOf = ({ id, spec }: TestMember): ClusterServerAddress => ({
    id,
    host: '127.0.0.1',
    port: spec.settings.port,
    isLocal: true,
  });
  const onArchiverMessage = (message: MessageFromArchiver): void => {
    if (message.kind === 'event') events.push(message.event.kind);
    else status = message.status;
  };
  const waitUntilArchived = (ms: number): Promise<true> =>
    until('all earlier WAL is archived', async () => (status?.newestAtMs ?? 0) > ms) as Promise<true>;

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    const change = { operatorSettings: { max_prepared_transactions: '5' } };
    [n1, n2] = [await sandbox.member('n1', 30, change), await sandbox.member('n2', 30, change)];
    await startPrimary(n1);
    await sql(n1, 'CREATE TABLE ledger (n int)');
    const source = { host: '127.0.0.1', port: n1.spec.settings.port };
    await cloneServer(n2.spec, { source, systemId: await n1.server.systemId(), slotName: 'understudy_n2' });
    await n2.server.start({
      role: 'replica',
      upstream: { ...source, applicationName: 'n2_t1', slotName: 'understudy_n2' },
    });
    await n2.server.waitUntilReady(20_000);
    await n1.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n2_t1'] }, 60_000);
    for (const { server } of [n1, n2]) await server.ensureSlot(ARCHIVE_SLOT, 5000);
    store = await startS3TestServer(join(sandbox.directory, 'buckets'));
    storage = new FaultyStorage(await openArchiveStorage(store.address('shop'), null));
    prover = {
      directory: join(sandbox.directory, 'proof'),
      provider: { kind: 'embedded' },
      binaryCopyDirectory: '/var/lib/understudy/bin',
    };
    const dayMs = 86_400_000;
    const options = {
      location: storage.displayName,
      keyFile: null,
      archiveId: 'a',
      isNewArchive: true,
      sequenceFile: null,
      clusterName: 'main',
      credentials: CREDENTIALS,
      tls: null,
      backupIntervalMs: dayMs,
      cleansUp: true,
      retentionMs: dayMs,
      verifyIntervalMs: dayMs,
      verifyOptions: prover,
    };
    archiver = new Archiver(options, storage, { primary: serverOf(n1), replicas: [serverOf(n2)] }, onArchiverMessage);
    void archiver.run();
    writer = new Writer(n1);
    writer.start();
    await until('a base backup', async () => events.includes('backup-taken'));
  });

  afterAll(async () => {
    await writer?.stop();
    await archiver?.stop();
    await store?.close();
    await sandbox?.close();
  });

  test('follows the primary across a failover, and fills the gap after an outage of the storage', async () => {
    await writer.waitForMoreRows(50);
    targetTimes.push(Date.now());
    await sql(n1, 'SELECT pg_switch_wal()');
    await writer.waitForMoreRows(50);
    storage.isUnreachable = true;
    await until('the archive failure is reported', async () => status?.state === 'failing');
    await sql(n1, 'SELECT pg_switch_wal()');
    await writer.waitForMoreRows(50);
    targetTimes.push(Date.now());
    await n1.server.fence();
    await n2.server.stopReceivingWal(5000);
    await n2.server.setSynchronousNames({ kind: 'none' }, 5000);
    await n2.server.promote(4, AbortSignal.timeout(60_000));
    writer.primary = n2;
    await writer.waitForMoreRows(50);
    archiver.updateTopology({ primary: serverOf(n2), replicas: [] });
    storage.isUnreachable = false;
    await waitUntilArchived(Date.now());
    expect(status).toMatchObject({ state: 'archiving', why: null, backups: 1 });
  });

  test('abandons archived WAL that a former primary wrote past the fork point', async () => {
    await rm(n1.spec.paths.dataDirectory, { recursive: true });
    const source = { host: '127.0.0.1', port: n2.spec.settings.port };
    await cloneServer(n1.spec, { source, systemId: await n2.server.systemId(), slotName: 'understudy_n1' });
    await n1.server.start({
      role: 'replica',
      upstream: { ...source, applicationName: 'n1_t2', slotName: 'understudy_n1' },
    });
    await n1.server.waitUntilReady(20_000);
    await n1.server.ensureSlot(ARCHIVE_SLOT, 5000);
    await n2.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n1_t2'] }, 60_000);
    await writer.waitForMoreRows(50);
    await n1.server.stopReceivingWal(5000);
    await sql(n2, 'SET synchronous_commit = local; INSERT INTO ledger SELECT -i FROM generate_series(1, 1000) i');
    const [written] = await sql(n2, 'SELECT pg_current_wal_flush_lsn()::text AS lsn');
    const archive = (await Archive.openIfExists(storage))!;
    const reached = async (): Promise<boolean> =>
      ((await archive.readPosition())?.lsn ?? 0n) >= parseLsn(String(written!['lsn']));
    await until('the later WAL is archived too', reached);
    targetTimes.push(Date.now());
    await n2.server.fence();
    await n1.server.setSynchronousNames({ kind: 'none' }, 5000);
    await n1.server.promote(5, AbortSignal.timeout(60_000));
    writer.primary = n1;
    archiver.updateTopology({ primary: serverOf(n1), replicas: [] });
    await writer.waitForMoreRows(50);
    await waitUntilArchived(Date.now());
    expect(status).toMatchObject({ state: 'archiving', why: null });
  });

  test('restores any point in time with all rows acknowledged by then and no later ones', async () => {
    await writer.waitForMoreRows(20);
    await writer.stop();
    const beforeDrop = Date.now() + 1;
    targetTimes.push(beforeDrop);
    await until('the next millisecond', async () => Date.now() > beforeDrop);
    const [table] = await sql(n1, "SELECT 'ledger'::regclass::oid AS oid");
    // The commit record of the DROP lists the files of a thousand tables, so it spans several WAL pages.
    await sql(n1, "DO $$ BEGIN FOR i IN 1..1000 LOOP EXECUTE format('CREATE TABLE t%s ()', i); END LOOP; END $$");
    await sql(
      n1,
      "DO $$ BEGIN FOR i IN 1..1000 LOOP EXECUTE format('DROP TABLE t%s', i); END LOOP; DROP TABLE ledger; END $$",
    );
    await waitUntilArchived(Date.now());
    const archive = (await Archive.openIfExists(storage))!;
    const listing = await archive.readListing();
    const scanner = new RemovalScanner('table', Buffer.from('ledger'), n1.spec.provider.version.major);
    const [section] = listSectionsNewestFirst(archive, listing);
    await section!.read(record => scanner.add(record), new AbortController().signal);
    expect(scanner.suspects).toMatchObject([table]);
    expect(scanner.suspects[0]!.atMs).toBeGreaterThanOrEqual(beforeDrop);
    const [first, last] = [targetTimes[0]!, beforeDrop];
    const randomTimes = Array.from({ length: RANDOM_TARGETS }, (_, i) =>
      Math.round(first + (last - first) * ((i * 0.618) % 1)),
    );
    const remaining = [...targetTimes, ...randomTimes].entries();
    const checkNext = async (): Promise<void> => {
      for (const [i, moment] of remaining) {
        const result = planRecovery(listing, at(moment)) as Extract<RecoveryPlanResult, { ok: true }>;
        expect(result).toMatchObject({ ok: true, plan: { timeline: 5, endsAtGap: false } });
        const copy = await sandbox.member(`copy${i}`);
        await restoreToPointInTime(copy.spec, archive, {
          plan: result.plan,
          recoveryTarget: at(moment),
          minTimeline: null,
          onProgress: () => undefined,
        });
        await copy.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
        await copy.server.waitUntilReady(20_000);
        const restoredRows = new Set((await sql(copy, 'SELECT n FROM ledger')).map(row => row['n'] as number));
        const missing = writer.rows.filter(
          row => row.acknowledgedAtMs !== null && row.acknowledgedAtMs < moment && !restoredRows.has(row.n),
        );
        const tooNew = writer.rows.filter(row => row.sentAtMs > moment && restoredRows.has(row.n));
        const divergent = [...restoredRows].filter(n => n < 0);
        expect({ moment, missing, tooNew, divergent }).toEqual({ moment, missing: [], tooNew: [], divergent: [] });
        expect(restoredRows.size).toBeGreaterThan(40);
        await copy.server.fence();
        await rm(copy.spec.paths.memberDirectory, { recursive: true });
      }
    };
    await Promise.all([checkNext(), checkNext(), checkNext()]);
  }, 600_000);

  test('restores tablespaces inside the copy, and never writes to the files of the original', async () => {
    const fast = join(sandbox.directory, 'fast');
    await makePrivateDirectory(n1.spec.account, fast);
    await sql(n1, `CREATE TABLESPACE fast LOCATION '${fast}'`);
    // Make PostgreSQL finish its own writes to these files before they are hashed.
    await sql(
      n1,
      'CREATE TABLE far WITH (autovacuum_enabled = off) TABLESPACE fast AS SELECT generate_series(1, 1000) AS n',
    );
    await sql(n1, 'VACUUM (FREEZE) far');
    await sql(n1, "BEGIN; INSERT INTO far VALUES (1001); PREPARE TRANSACTION 'undecided'");
    await sql(n1, 'CHECKPOINT');
    const files = async (): Promise<readonly string[]> => {
      const names = (await readdir(fast, { recursive: true, withFileTypes: true })).filter(entry => entry.isFile());
      return await Promise.all(
        names.map(
          async ({ parentPath, name }) =>
            `${name} ${createHash('sha256')
              .update(await readFile(join(parentPath, name)))
              .digest('hex')}`,
        ),
      );
    };
    const before = await files();
    const check = async (copy: TestMember): Promise<void> => {
      await copy.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
      await copy.server.waitUntilReady(20_000);
      expect(await sql(copy, 'SELECT count(*)::int AS rows, sum(n)::int AS sum FROM far')).toEqual([
        { rows: 1000, sum: 500_500 },
      ]);
      await sql(copy, "COMMIT PREPARED 'undecided'");
      await sql(copy, 'BEGIN READ WRITE; UPDATE far SET n = 0; COMMIT');
      await sql(copy, 'CHECKPOINT');
      await copy.server.fence();
      expect(await files()).toEqual(before);
    };
    const archive = (await Archive.openIfExists(storage))!;
    const newest: RecoveryTarget = { kind: 'newest' };
    const restored = async (name: string): Promise<TestMember> => {
      await waitUntilArchived(Date.now());
      const result = await archive.planRecovery(newest);
      if (!result.ok) throw new Error(result.error.kind);
      const copy = await sandbox.member(name);
      await restoreToPointInTime(copy.spec, archive, {
        plan: result.plan,
        recoveryTarget: newest,
        minTimeline: null,
        onProgress: () => undefined,
      });
      return copy;
    };
    await check(await restored('replayed'));
    // So far the tablespace was restored from WAL. This base backup contains its files.
    const { endpoint } = n1.server;
    const record = await takeBackupToArchive(archive, { id: 'n1', endpoint }, new AbortController().signal);
    expect(record.tablespaces).toHaveLength(1);
    await check(await restored('unpacked'));
    // Settings that a DBA might make before maintenance must not prevent a copy.
    await sql(n1, 'ALTER SYSTEM SET default_transaction_read_only = on');
    await sql(n1, 'ALTER SYSTEM SET log_min_messages = panic');
    const singleStorage = await openArchiveStorage(join(sandbox.directory, 'backup'), null);
    await createSingleBackup(singleStorage, 'shop', { id: 'n1', endpoint }, () => undefined);
    const single = (await Archive.openIfExists(singleStorage))!;
    expect(await checkArchive(single)).toMatchObject({ backups: 1, problems: [] });
    const copy = await sandbox.member('from-backup');
    const { plan } = (await single.planRecovery({ kind: 'newest' })) as Extract<RecoveryPlanResult, { ok: true }>;
    await restoreToPointInTime(copy.spec, single, {
      plan,
      recoveryTarget: { kind: 'newest' },
      minTimeline: null,
      onProgress: () => undefined,
    });
    await check(copy);
    await sql(n1, 'ALTER SYSTEM RESET ALL');
  });

  test('finds a missing or damaged object in a single backup, without a restore', async () => {
    const single = await openArchiveStorage(join(sandbox.directory, 'backup'), null);
    const archive = (await Archive.openIfExists(single))!;
    expect((await checkArchive(archive)).problems).toEqual([]);
    const { plan } = (await archive.planRecovery({ kind: 'newest' })) as Extract<RecoveryPlanResult, { ok: true }>;
    const piece = (await archive.listBackups()).at(-1)!.pieces[0]!;
    const segment = plan.segments[0]!;
    const isWal = (name: string): boolean => name.includes(`/${segment.name}.`);
    const isPiece = (name: string): boolean => name === piece;
    // One changed byte may only make a match refer to other, equal bytes, and the content is then intact.
    const flipBytes = (content: Buffer): Buffer =>
      Buffer.from(content.map((byte, i) => (Math.abs(i - content.length / 2) < 8 ? byte ^ 0xff : byte)));
    const shorten = async (): Promise<Buffer> => (await compressArchiveObject(Buffer.alloc(10))).content;
    const cases = [
      [isPiece, null, /base backup .* is missing/],
      [isPiece, flipBytes, /base backup .* is damaged/],
      [isPiece, shorten, /base backup .* is damaged/],
      [(name: string) => name.includes('backup_manifest'), null, /has no manifest/],
      [isWal, null, /WAL .*is missing/],
      [isWal, flipBytes, /cannot be unpacked/],
      [isWal, shorten, /holds 10 bytes/],
    ] as const;
    for (const [isAffected, damage, expected] of cases) {
      const damaged = new FaultyStorage(single);
      damaged.list = async prefix =>
        (await single.list(prefix)).filter(({ name }) => damage !== null || !isAffected(name));
      damaged.read = async name => {
        const content = await single.read(name);
        return content !== null && isAffected(name) ? ((await damage?.(content)) ?? null) : content;
      };
      expect((await checkArchive((await Archive.openIfExists(damaged))!)).problems.join()).toMatch(expected);
    }
  });

  test('verifies that the latest state can be restored, and cleans up afterwards', async () => {
    const archive = (await Archive.openIfExists(storage))!;
    // Use a separate directory, because the archiver runs its own verification too.
    const verifyOptions = { ...prover, directory: join(sandbox.directory, 'proof-of-test') };
    await verifyRestore(archive, CREDENTIALS, verifyOptions);
    expect(existsSync(verifyOptions.directory)).toBe(false);
    const corrupted = new FaultyStorage(storage);
    const cut = (name: string, content: Buffer | null): Buffer | null =>
      name.includes('base.tar.000000') ? content!.subarray(0, 1000) : content;
    corrupted.read = async name => cut(name, await storage.read(name));
    await expect(
      verifyRestore((await Archive.openIfExists(corrupted))!, CREDENTIALS, verifyOptions),
    ).rejects.toMatchObject({
      code: 'archive-damaged',
    });
    const incomplete = new FaultyStorage(storage);
    const position = (await storage.read('position.json'))!;
    const { timeline, lsn } = JSON.parse(position.toString()) as { timeline: number; lsn: string };
    const last = walSegmentName(timeline, parseLsn(lsn) - 1n, archive.owner.segmentBytes);
    incomplete.read = async name => (name === 'position.json' ? position : await storage.read(name));
    incomplete.list = async prefix => (await storage.list(prefix)).filter(({ name }) => !name.includes(last));
    await expect(verifyRestore((await Archive.openIfExists(incomplete))!, CREDENTIALS, verifyOptions)).rejects.toThrow(
      /WAL is missing in the archive after/,
    );
    expect(existsSync(verifyOptions.directory)).toBe(false);
  });

  test('recovery replays all of its WAL or fails, and never mistakes an early end for the latest state', async () => {
    await waitUntilArchived(Date.now());
    const listing = await (await Archive.openIfExists(storage))!.readListing();
    const newest: RecoveryTarget = { kind: 'newest' };
    const result = planRecovery({ ...listing, backups: listing.backups.slice(0, 1) }, newest);
    if (!result.ok) throw new Error(result.error.kind);
    const { plan } = result;
    const copy = await sandbox.member('taken-over');
    const restore = async (read: (name: string) => Promise<Buffer | null>): Promise<RecoveryStopPoint> => {
      const from = new FaultyStorage(storage);
      from.read = read;
      return await restoreToPointInTime(copy.spec, (await Archive.openIfExists(from))!, {
        plan,
        recoveryTarget: newest,
        minTimeline: null,
        onProgress: () => undefined,
      });
    };
    const [before, last] = plan.segments.slice(-2);
    const unreadable = async (name: string): Promise<Buffer | null> => {
      const content = await storage.read(name);
      return before!.parts.some(part => part.name === name)
        ? (await compressArchiveObject(Buffer.alloc((await decompressArchiveObject(name, content!)).length))).content
        : content;
    };
    await expect(restore(unreadable)).rejects.toMatchObject({ code: 'archive-damaged' });
    // Simulate a killed restore command: the last segment never arrives, and the server keeps waiting for it.
    const isLast = (name: string): boolean => last!.parts.some(part => part.name === name);
    void restore(name => (isLast(name) ? new Promise(() => undefined) : storage.read(name))).catch(() => undefined);
    const { memberDirectory } = copy.spec.paths;
    const isTaken = async (): Promise<boolean> =>
      (await readdir(memberDirectory, { recursive: true })).some(path => path.endsWith(join('taken', before!.name)));
    await until('the server waits for the last segment', isTaken);
    expect((await restore(name => storage.read(name))).lsn).toBeGreaterThan(last!.startLsn);
    expect(await readdir(memberDirectory)).toEqual(['data']);
  });

  test('archives WAL again that was written to the mount point while the disk was unmounted', async () => {
    const { disk } = storage;
    storage.disk = await openArchiveStorage(store.address('mount-point'), null);
    await sql(n1, 'SELECT pg_switch_wal()');
    await sql(n1, 'CREATE TABLE while_unmounted ()');
    await until('the missing archive is reported', async () => status?.why?.includes('Is its disk mounted?'));
    storage.disk = disk;
    await sql(n1, 'SELECT pg_switch_wal()');
    await waitUntilArchived(Date.now());
    expect(await (await Archive.openIfExists(storage))!.planRecovery({ kind: 'newest' })).toMatchObject({
      ok: true,
      plan: { endsAtGap: false },
    });
  });

  test('recovers from full storage by deleting objects that are no longer needed', async () => {
    const half = 'base/20200101T000000.000Z/base.tar.000000.gz';
    await storage.create(half, Buffer.from('of a backup that was never finished'));
    storage.filledBy = half;
    await waitUntilArchived(Date.now());
    expect(await storage.read(half)).toBeNull();
  });

  test('advances the replication slot past archived WAL', async () => {
    const kept = `SELECT pg_current_wal_lsn() - restart_lsn < 1000000 AS moved FROM pg_replication_slots WHERE slot_name = '${ARCHIVE_SLOT}'`;
    await until('the slot has advanced', async () => (await sql(n1, kept))[0]?.['moved']);
  });

  test('reports recovery targets outside the archived range', async () => {
    const listing = await (await Archive.openIfExists(storage))!.readListing();
    expect(planRecovery(listing, at(Date.now() - 3_600_000))).toMatchObject({
      ok: false,
      error: { kind: 'before-first' },
    });
    expect(planRecovery(listing, at(Date.now() + 3_600_000))).toMatchObject({
      ok: false,
      error: { kind: 'after-last' },
    });
  });

  test('refuses to overwrite an object with different content, and rejects another cluster', async () => {
    const archive = (await Archive.openIfExists(storage))!;
    const [object] = await archive.listWal(1);
    const content = Buffer.from(await archive.readWal(object!));
    await archive.putWal(object!, content);
    content[0]! ^= 1;
    await expect(archive.putWal(object!, content)).rejects.toMatchObject({ code: 'archive-damaged' });
    await expect(Archive.openOrCreate(storage, { ...archive.owner, id: 'b' }, true)).rejects.toMatchObject({
      code: 'archive-foreign',
    });
  });

  test('is not recreated automatically when it is missing, because its disk may be unmounted', async () => {
    const { owner } = (await Archive.openIfExists(storage))!;
    const empty = await openArchiveStorage(store.address('not-mounted'), null);
    await expect(Archive.openOrCreate(empty, owner, false)).rejects.toMatchObject({ code: 'archive-unreachable' });
    expect(await Archive.openOrCreate(empty, owner, true)).toMatchObject({ owner });
  });
});
