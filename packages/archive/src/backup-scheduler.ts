// Schedules the archive's periodic work: checks, base backups, test restores and the removal of expired objects.

import {
  type ArchivedPosition,
  type ArchiveStatus,
  chooseBaseForIncrementalBackup,
  configurationObjectName,
  findExpiredConfigurations,
  findExpiredObjects,
  findRestoreProblem,
  isBackupDue,
  isPeriodicWorkDue,
  mayBeRunningElsewhere,
  type RetentionPolicy,
} from '@understudy/core/archive';
import {
  type CopyProgress,
  type EventKind,
  formatBytes,
  formatDuration,
  formatErrorWithDetail,
  type MemberId,
  maxLsn,
} from '@understudy/core/cluster';
import type { Endpoint } from '@understudy/postgres/client';
import { formatTimelineHistory } from '@understudy/postgres/formats';
import { type Archive, type BackupRecord } from './archive.ts';
import { type BackupOptions, takeBackupToArchive } from './base-backup.ts';
import { checkArchive } from './check-archive.ts';
import { type ArchiveInventory, assessInventory, EMPTY_INVENTORY, readInventory } from './inventory.ts';
import type { ArchiverOptions, ArchiverTopology, ClusterServerAddress } from './messages.ts';
import { isDamageError, isOutageError } from './storage/storage.ts';
import { TestRestoreSkipped } from './verify-restore.ts';

/** How often the schedule is checked, and thus how soon a failed backup is retried. */
const CHECK_INTERVAL_MS = 60_000;

/** How often expired objects are removed. Each cleanup lists the whole archive. */
const CLEANUP_INTERVAL_MS = 3_600_000;
/** The cleanup interval while the archive is full. */
const CLEANUP_INTERVAL_WHEN_FULL_MS = 10_000;
/** Minimum interval between two `backup-failed` events with the same message. */
const REPEAT_FAILURE_EVENT_MS = 3_600_000;
/** Delay before a test restore that has failed repeatedly is retried. */
const TEST_RESTORE_RETRY_MS = 3_600_000;

export interface BackupSchedulerOptions
  extends Pick<ArchiverOptions, keyof RetentionPolicy | 'backupTime' | 'verifyIntervalMs'> {
  /**
   * Runs a test restore: restores the archive's latest state into a temporary directory. Throws if the restore fails.
   */
  readonly verify: (archive: Archive) => Promise<void>;
  readonly endpointOf: (server: ClusterServerAddress) => Endpoint;
  readonly emit: (kind: EventKind, member: MemberId | null, message: string) => void;
}

/**
 * Takes base backups when they are due, verifies them periodically by a test restore, and removes backups and WAL that
 * are past the retention period.
 */
export class BackupScheduler {
  readonly #options: BackupSchedulerOptions;
  readonly #stopController = new AbortController();
  #inventory: ArchiveInventory = EMPTY_INVENTORY;
  #reportedLoss: string | null = null;
  #verifiedAtMs: number | null = null;
  #running: Promise<void> | null = null;
  #checkedAtMs = Number.NEGATIVE_INFINITY;
  #checkedAtWallMs = 0;
  #cleanedAtMs = Number.NEGATIVE_INFINITY;
  #nextTestRestoreAtMs = Number.NEGATIVE_INFINITY;
  /** Until then, the retries of a test restore need not read all objects again. On the monotonic clock. */
  #archiveCheckValidUntilMs = 0;
  #isTesting = false;
  /** The error of the last base backup, and how many have failed in a row. */
  #backupFailure: { readonly message: string; readonly count: number } | null = null;
  #runningBackup: CopyProgress | undefined;
  /** The archive's position, which moves on while a task runs. */
  #latestPosition: ArchivedPosition | null = null;
  #testRestoreSkipped: string | undefined;
  #testRestoreError: string | null = null;
  /** The error message of the last test restore or backup that could not reach the storage. */
  #outageError: string | null = null;
  #lastFailure = { message: '', atMs: 0 };

  constructor(options: BackupSchedulerOptions) {
    this.#options = options;
  }

  /** Returns the part of the status that concerns the backups. */
  summarize(
    position: ArchivedPosition | null,
  ): Pick<
    ArchiveStatus,
    'oldestAtMs' | 'backups' | 'lastBackupAtMs' | 'provenAtMs' | 'testRestoreSkipped' | 'runningBackup'
  > {
    const { intact = [], usable = [] } = position ? assessInventory(this.#inventory, position) : {};
    const oldest = usable.find(({ endedAtMs }) => position && endedAtMs <= position.atMs) ?? usable.at(-1);
    return {
      oldestAtMs: oldest?.endedAtMs ?? null,
      backups: this.#inventory.backups.length,
      lastBackupAtMs: intact.at(-1)?.endedAtMs ?? null,
      provenAtMs: this.#verifiedAtMs,
      testRestoreSkipped: this.#testRestoreSkipped,
      runningBackup: this.#runningBackup,
    };
  }

  /** The error of the last base backup if the one before it failed too, or else null. */
  get repeatedBackupError(): string | null {
    return this.#backupFailure !== null && this.#backupFailure.count > 1 ? this.#backupFailure.message : null;
  }

  /** Returns a clause that says why `position` may not be restorable, or null if no reason is known. */
  findRestoreProblem(recorded: ArchivedPosition): string | null {
    const testRestore =
      this.#testRestoreError && `${this.#testRestoreError}${this.#isTesting ? ' (retrying now)' : ''}`;
    const failures = { backup: this.#backupFailure?.message ?? null, testRestore };
    const { intact, position, loss } = assessInventory(this.#inventory, recorded);
    if (loss === null) return findRestoreProblem(intact, position, failures);
    return failures.backup === null ? loss : `${loss}, and a new base backup failed: ${failures.backup}`;
  }

  /** Makes the next `runIfDue` check the schedule, however recently it did so. */
  markDue(): void {
    this.#checkedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Call this when the storage is back. A task that failed for lack of it says nothing about the archive. */
  forgetOutage(): void {
    if (this.#testRestoreError === this.#outageError) this.#testRestoreError = null;
    if (this.#backupFailure?.message === this.#outageError) this.#backupFailure = null;
    this.markDue();
  }

  /** Starts any due tasks. They run in the background, one at a time. Must be called periodically. */
  runIfDue(archive: Archive, position: ArchivedPosition, topology: ArchiverTopology): void {
    this.#latestPosition = position;
    // A jump of the wall clock brings the check forward, because it may have made a backup due.
    const isCheckDue =
      performance.now() - this.#checkedAtMs >= CHECK_INTERVAL_MS ||
      isPeriodicWorkDue(this.#checkedAtWallMs, CHECK_INTERVAL_MS, Date.now());
    if (this.#running !== null || this.#stopController.signal.aborted || !isCheckDue) return;
    this.#checkedAtMs = performance.now();
    this.#checkedAtWallMs = Date.now();
    this.#running = this.#runDueTasks(archive, position, topology)
      .catch((error: Error) => {
        if (isOutageError(error)) this.#outageError = error.message;
        this.#backupFailure = { message: error.message, count: (this.#backupFailure?.count ?? 0) + 1 };
        this.#reportFailure(`The base backup for the archive failed, and is retried every minute: ${error.message}.`);
      })
      .finally(() => {
        this.#running = null;
      });
  }

  /** Removes expired objects ahead of schedule. Called when the archive is full. */
  async freeSpace(archive: Archive): Promise<void> {
    if (this.#running !== null || performance.now() - this.#cleanedAtMs < CLEANUP_INTERVAL_WHEN_FULL_MS) return;
    await this.refresh(archive);
    await this.#removeExpiredAndUnfinishedObjects(archive);
  }

  /** Reloads the inventory and the time of the last test restore. */
  async refresh(archive: Archive): Promise<void> {
    this.#inventory = await readInventory(archive, this.#inventory);
    const { atMs, failure } = await archive.readTestRestoreRecord();
    // A failure that could not be recorded in the archive holds until a later test restore has succeeded.
    this.#testRestoreError = failure ?? (atMs === this.#verifiedAtMs ? this.#testRestoreError : null);
    if (atMs !== this.#verifiedAtMs) this.#testRestoreSkipped = undefined;
    this.#verifiedAtMs = atMs;
  }

  async stop(): Promise<void> {
    this.#stopController.abort();
    await this.#running;
  }

  async #runDueTasks(archive: Archive, recorded: ArchivedPosition, topology: ArchiverTopology): Promise<void> {
    await this.refresh(archive);
    if (recorded.history.length > 0)
      await archive.putHistory(recorded.timeline, formatTimelineHistory(recorded.history));
    const { intact, position, loss } = assessInventory(this.#inventory, recorded);
    if (loss !== null && loss !== this.#reportedLoss)
      this.#options.emit(
        'archive-damaged',
        null,
        `A check of the archive found that ${loss}. A new base backup is taken.`,
      );
    this.#reportedLoss = loss;
    const mustReplaceIncrementalBackup = this.#testRestoreError !== null && intact.at(-1)?.basedOn !== undefined;
    const needsBackup =
      loss !== null ||
      mustReplaceIncrementalBackup ||
      isBackupDue(intact, position, this.#options.backupIntervalMs, Date.now(), this.#options.backupTime);
    // Clean up before a backup to free space for it. Clean up again afterwards, because the new backup may allow older
    // ones to expire.
    if (needsBackup || performance.now() - this.#cleanedAtMs >= CLEANUP_INTERVAL_MS)
      await this.#removeExpiredAndUnfinishedObjects(archive);
    if (needsBackup) {
      await this.#takeBackup(archive, position, topology);
      await this.#removeExpiredAndUnfinishedObjects(archive);
    }
    // A backup from `backup create` or from another machine also ends a series of failures.
    this.#backupFailure = null;
    // Skip the test restore if a backup was just taken. Otherwise a new cluster would run its first backup and its
    // first test restore back to back, while the machine is already busy with the setup.
    const isTestRestoreDue =
      (this.#testRestoreError !== null ||
        isPeriodicWorkDue(this.#verifiedAtMs ?? 0, this.#options.verifyIntervalMs, Date.now())) &&
      performance.now() >= this.#nextTestRestoreAtMs;
    if (!needsBackup && isTestRestoreDue) await this.#runTestRestore(archive, position);
  }

  async #runTestRestore(archive: Archive, position: ArchivedPosition): Promise<void> {
    const { emit, verify } = this.#options;
    this.#isTesting = true;
    try {
      // A test restore reads only the newest backup and its WAL, so everything is checked first.
      if (performance.now() >= this.#archiveCheckValidUntilMs) {
        await archive.recordDamage((await checkArchive(archive, this.#stopController.signal)).damage);
        this.#archiveCheckValidUntilMs = performance.now() + this.#options.verifyIntervalMs;
        await this.refresh(archive);
        if (assessInventory(this.#inventory, position).loss !== null) return this.markDue();
      }
      await verify(archive);
      this.#archiveCheckValidUntilMs = 0;
      const atMs = Date.now();
      await archive.recordTestRestore({ atMs });
      this.#verifiedAtMs = atMs;
      this.#testRestoreError = null;
      this.#testRestoreSkipped = undefined;
      emit(
        'backup-proven',
        null,
        'A test restore of the archive succeeded: a temporary PostgreSQL replayed all WAL and opened the database.',
      );
    } catch (error) {
      if (this.#stopController.signal.aborted) return;
      if (error instanceof TestRestoreSkipped) return this.#postponeTestRestore(error.message);
      this.#testRestoreSkipped = undefined;
      const failure = formatErrorWithDetail(error as Error);
      // A test restore copies all data, so a failure that is likely to recur is not retried at every check. An outage
      // can also look like missing files, so the first failure of a series gets an early retry.
      const isOutage = isOutageError(error);
      if (isOutage) this.#outageError = failure;
      const mayBeTransient = isOutage || this.#testRestoreError === null;
      this.#nextTestRestoreAtMs = performance.now() + (mayBeTransient ? 0 : TEST_RESTORE_RETRY_MS);
      this.#testRestoreError = failure;
      this.#isTesting = false;
      if (isDamageError(error)) this.#archiveCheckValidUntilMs = 0;
      await archive.recordTestRestore({ atMs: this.#verifiedAtMs, failure }).catch(() => undefined);
      emit(
        'backup-unproven',
        null,
        `A test restore of the archive failed, so a real restore may fail too: ${failure}. It is retried ${mayBeTransient ? 'within a minute' : 'in an hour'}.`,
      );
    } finally {
      this.#isTesting = false;
    }
  }

  #postponeTestRestore(why: string): void {
    const isFirst = this.#testRestoreSkipped === undefined;
    this.#testRestoreSkipped = why;
    this.#nextTestRestoreAtMs = performance.now() + TEST_RESTORE_RETRY_MS;
    if (isFirst)
      this.#options.emit(
        'test-restore-skipped',
        null,
        `The test restore could not be run: ${why}. The archive's files were read and checked instead. \`backups.testRestoreIn\` names another directory.`,
      );
  }

  /**
   * Takes a backup from a replica, to keep the load off the primary. There are two fallbacks:
   *
   * 1. The primary is used if there is no replica, if the replica's backup fails, or if that backup starts before
   *    the archived WAL.
   * 2. A full backup is taken if the incremental backup fails. That happens on a server that was cloned or rewound
   *    since the last full backup.
   */
  async #takeBackup(
    archive: Archive,
    position: ArchivedPosition,
    { primary, replicas }: ArchiverTopology,
  ): Promise<void> {
    // If the current segment is incomplete in the archive, only the primary's backup helps, which begins a new segment.
    const servers = [...(position.sinceLsn > position.lsn ? [] : replicas.slice(0, 1)), ...(primary ? [primary] : [])];
    const { intact, lostIds, loss } = assessInventory(this.#inventory, position);
    // After a loss or a failed test restore, more may be damaged than is known, so take a full backup.
    const baseBackupId =
      loss !== null || this.#testRestoreError !== null
        ? null
        : chooseBaseForIncrementalBackup(intact, position, this.#options, Date.now());
    const attempts = [...new Set([baseBackupId, null])].flatMap(base => servers.map(server => ({ server, base })));
    for (const [i, { server, base }] of attempts.entries()) {
      try {
        const record = await this.#copyServer(archive, server, base, lostIds);
        this.#inventory = await readInventory(archive, this.#inventory);
        this.#backupFailure = null;
        if (loss !== null) this.#nextTestRestoreAtMs = Number.NEGATIVE_INFINITY;
        const size = `${formatBytes(record.bytes)}, ${formatBytes(record.storedBytes)} in the archive`;
        this.#options.emit(
          'backup-taken',
          server.id,
          `${record.basedOn ? 'An incremental' : 'A base'} backup of ${server.id} was added to the archive, and every file was checked: ${size}.`,
        );
        return;
      } catch (error) {
        const next = attempts[i + 1];
        if (next === undefined || this.#stopController.signal.aborted) throw error;
        this.#options.emit(
          'decision',
          server.id,
          `A backup of ${server.id} failed: ${formatErrorWithDetail(error as Error)}. ${next.base === null ? 'A full' : 'An incremental'} backup of ${next.server.id} is taken instead.`,
        );
      }
    }
  }

  /** Takes one backup, and gives up as soon as the archive lacks WAL that it needs. */
  async #copyServer(
    archive: Archive,
    server: ClusterServerAddress,
    base: string | null,
    replaces: readonly string[],
  ): Promise<BackupRecord> {
    const intactSinceLsn = this.#inventory.wal?.intactSinceLsn ?? 0n;
    let startLsn = 0n;
    const options: BackupOptions = {
      replaces,
      readClock: Date.now,
      onStart: ({ lsn }) => {
        startLsn = lsn;
      },
      onProgress: progress => {
        this.#runningBackup = progress;
        if (startLsn < maxLsn(intactSinceLsn, this.#latestPosition!.sinceLsn))
          throw new Error(`the archive lacks the WAL from the start of the backup of ${server.id}`);
      },
    };
    const source = { id: server.id, endpoint: this.#options.endpointOf(server) };
    try {
      return await takeBackupToArchive(archive, source, this.#stopController.signal, base, options);
    } finally {
      this.#runningBackup = undefined;
    }
  }

  #reportFailure(message: string): void {
    const now = performance.now();
    const isRepeated = this.#lastFailure.message === message && now - this.#lastFailure.atMs < REPEAT_FAILURE_EVENT_MS;
    if (this.#stopController.signal.aborted || isRepeated) return;
    this.#lastFailure = { message, atMs: now };
    this.#options.emit('backup-failed', null, message);
  }

  async #removeExpiredAndUnfinishedObjects(archive: Archive): Promise<void> {
    this.#cleanedAtMs = performance.now();
    const { damagedIds } = this.#inventory;
    const listing = await archive.readListing();
    const backups = [...(listing.standaloneBackups ?? []), ...listing.backups];
    const expired = findExpiredObjects({ ...listing, damagedIds }, this.#options, Date.now());
    const { unreadableIds, standaloneIds } = await archive.readBackupInventory();
    // A backup whose record cannot be read goes with the first later backup that expires. A standalone one cannot be
    // taken again, so it stays until the operator repairs or deletes it, with its WAL and configuration.
    const unreadable = unreadableIds.filter(
      id => !standaloneIds.includes(id) && expired.backups.some(backup => backup.id > id),
    );
    const keepsOldObjects = unreadableIds.some(id => standaloneIds.includes(id));
    const firstLsn = keepsOldObjects ? (listing.backups[0]?.startLsn ?? 0n) : 0n;
    const keep = formatDuration(this.#options.retentionMs);
    for (const id of [...expired.backups.map(backup => backup.id), ...unreadable]) {
      await archive.removeBackup(id);
      const why = listing.standaloneBackups?.some(backup => backup.id === id)
        ? 'enough later weekly, monthly or yearly backups are kept'
        : `backups.keep is ${keep}`;
      this.#options.emit('backup-deleted', null, `The base backup ${id} was deleted, because ${why}.`);
    }
    for (const { id } of expired.newStandaloneBackups) await archive.markStandalone(id);
    for (const { name, endLsn } of expired.wal) if (endLsn > firstLsn) await archive.storage.remove(name);
    const retained = keepsOldObjects ? [] : backups.filter(backup => !expired.backups.includes(backup));
    for (const object of findExpiredConfigurations(await archive.listConfigurations(), retained))
      await archive.storage.remove(configurationObjectName(object));
    for (const id of await archive.listUnfinishedBackups())
      if (!mayBeRunningElsewhere(id, Date.now())) await archive.removeBackup(id);
    if (expired.backups.length + expired.newStandaloneBackups.length > 0)
      this.#inventory = await readInventory(archive, this.#inventory);
  }
}
