// Schedules the archive's periodic work: checks, base backups, test restores and the removal of expired objects.

import {
  type ArchivedPosition,
  type ArchiveStatus,
  type ArchiveSummary,
  type BackupAssessment,
  type BackupState,
  findRestoreProblem,
  INCREMENTAL_DEFECT,
  type Inventory,
  type InventoryEntry,
  isBackupDue,
  isPeriodicWorkDue,
  planCleanup,
  type RetentionPolicy,
} from '@understudy/core/archive';
import {
  type CopyProgress,
  type EventKind,
  formatBytes,
  formatDuration,
  formatErrorWithDetail,
  type Lsn,
  type MemberId,
  maxLsn,
} from '@understudy/core/cluster';
import type { Endpoint } from '@understudy/postgres/client';
import { formatTimelineHistory } from '@understudy/postgres/formats';
import type { Archive } from './archive.ts';
import { type BackupOptions, takeBackupToArchive } from './base-backup.ts';
import { checkArchive } from './check-archive.ts';
import { cleanUpArchive } from './cleanup.ts';
import { InventoryCache } from './inventory-cache.ts';
import type { ArchiverOptions, ArchiverTopology, ClusterServerAddress } from './messages.ts';
import type { BackupRecord } from './records.ts';
import { isDamageError, isOutageError, isRefusal } from './storage/storage.ts';
import { TestRestoreSkipped } from './verify-restore.ts';

/** How often the schedule is checked, and thus how soon a failed backup is retried. */
const CHECK_INTERVAL_MS = 60_000;

/** How often the inventory is checked while the schedule is overdue, because a task is still running. */
const REFRESH_INTERVAL_MS = 20_000;
/** The cleanup interval while the archive is full. */
const CLEANUP_INTERVAL_WHEN_FULL_MS = 10_000;
/** Minimum interval between two `backup-failed` events with the same message. */
const REPEAT_FAILURE_EVENT_MS = 3_600_000;
/** Delay before a test restore that has failed repeatedly is retried. */
const TEST_RESTORE_RETRY_MS = 3_600_000;

export interface BackupSchedulerOptions
  extends Pick<ArchiverOptions, keyof RetentionPolicy | 'backupTime' | 'cleansUp' | 'verifyIntervalMs'> {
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
  readonly #inventory: InventoryCache;
  #cleanupFailure: { readonly message: string; readonly isLasting: boolean } | null = null;
  #reportedLoss: string | null = null;
  #verifiedAtMs: number | null = null;
  #running: Promise<void> | null = null;
  #checkedAtMs = Number.NEGATIVE_INFINITY;
  #checkedAtWallMs = 0;
  #nextRefreshAtMs = 0;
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
    this.#inventory = new InventoryCache(options);
  }

  /** Returns what is known about the backups at this position, or null until the archive has been listed. */
  summarize(position: ArchivedPosition): ArchiveSummary | null {
    const [assessment, inventory] = [this.#inventory.assess(position), this.#inventory.inventory];
    if (assessment === null || inventory === null) return null;
    // An expired backup is no longer checked, and may be deleted at any time.
    const { kept } = assessment;
    const { backups } = inventory.listing;
    const count = (state: BackupState): number =>
      inventory.entries.filter(each => each.trouble?.state === state).length;
    const oldest = kept.find(({ endedAtMs }) => endedAtMs <= position.atMs) ?? kept.at(-1);
    return {
      oldestAtMs: oldest?.endedAtMs ?? null,
      backups: backups.length,
      unusableBackups: { damaged: count('damaged'), cold: count('cold'), keyMissing: count('key-missing') },
      lastBackupAtMs: backups.findLast(({ trouble }) => !trouble || trouble.state === 'unfinished')?.endedAtMs ?? null,
      provenAtMs: this.#verifiedAtMs,
      problem: this.findProblem(position),
    };
  }

  /** The part of the status that concerns the work on this machine. */
  get activity(): Pick<ArchiveStatus, 'testRestoreSkipped' | 'runningBackup'> {
    return { testRestoreSkipped: this.#testRestoreSkipped, runningBackup: this.#runningBackup };
  }

  /** Returns the most urgent alarm about the backups, or null. */
  findProblem(position: ArchivedPosition): ArchiveSummary['problem'] {
    const [restore, backup, cleanup] = [
      this.findRestoreProblem(position),
      this.repeatedBackupError,
      this.#cleanupFailure,
    ];
    if (restore !== null) return { alarm: 'archive-unrestorable', why: restore };
    if (backup !== null) return { alarm: 'backups-failing', why: backup };
    return cleanup?.isLasting ? { alarm: 'cleanup-failing', why: cleanup.message } : null;
  }

  /** The error of the last base backup if the one before it failed too, or else null. */
  get repeatedBackupError(): string | null {
    return this.#backupFailure !== null && this.#backupFailure.count > 1 ? this.#backupFailure.message : null;
  }

  /** Returns a clause that says why `position` may not be restorable, or null if no reason is known. */
  findRestoreProblem(position: ArchivedPosition): string | null {
    const testRestore =
      this.#testRestoreError && `${this.#testRestoreError}${this.#isTesting ? ' (retrying now)' : ''}`;
    const failures = { backup: this.#backupFailure?.message ?? null, testRestore };
    const { usable = [], loss = null } = this.#inventory.assess(position) ?? {};
    if (loss === null) return findRestoreProblem(this.#inventory.inventory?.listing.backups ?? [], usable, failures);
    return failures.backup === null ? loss : `${loss}, and a new base backup failed: ${failures.backup}`;
  }

  /** Call this while another machine writes the archive, so that an outdated inventory is never shown. */
  forgetInventory(): void {
    this.#inventory.clear();
  }

  /** Makes the next `runIfDue` check the schedule, however recently it did so. */
  markDue(): void {
    this.#checkedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Call this when the storage is back. A task that failed for lack of it says nothing about the archive. */
  forgetOutage(): void {
    if (this.#testRestoreError === this.#outageError) this.#testRestoreError = null;
    if (this.#backupFailure?.message === this.#outageError) this.#backupFailure = null;
    this.#cleanupFailure &&= { ...this.#cleanupFailure, isLasting: false };
    this.markDue();
  }

  /** Starts any due tasks. They run in the background, one at a time. Must be called periodically. */
  runIfDue(archive: Archive, position: ArchivedPosition, topology: ArchiverTopology): void {
    this.#latestPosition = position;
    // A jump of the wall clock brings the check forward, because it may have made a backup due.
    const isCheckDue =
      performance.now() - this.#checkedAtMs >= CHECK_INTERVAL_MS ||
      isPeriodicWorkDue(this.#checkedAtWallMs, CHECK_INTERVAL_MS, Date.now());
    if (this.#stopController.signal.aborted || !isCheckDue) return;
    if (this.#running !== null) return this.#refreshBesideTask(archive);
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

  /** A backup or a test restore can take hours, and the status must follow the archive and its keys meanwhile. */
  #refreshBesideTask(archive: Archive): void {
    if (performance.now() < this.#nextRefreshAtMs) return;
    this.#nextRefreshAtMs = Number.POSITIVE_INFINITY;
    // The archiver itself reports a storage that cannot be read.
    void this.#inventory
      .refresh(archive)
      .catch(() => undefined)
      .then(() => {
        this.#nextRefreshAtMs = performance.now() + REFRESH_INTERVAL_MS;
      });
  }

  /** Removes expired objects ahead of schedule. Called when the archive is full. */
  async freeSpace(archive: Archive): Promise<void> {
    if (this.#running !== null || performance.now() - this.#cleanedAtMs < CLEANUP_INTERVAL_WHEN_FULL_MS) return;
    await this.#refreshAndCleanUp(archive, true);
  }

  /** Reloads the time of the last test restore, and the inventory. Returns the inventory if it was listed again. */
  async refresh(archive: Archive, isForced = false): Promise<Inventory | null> {
    const inventory = await this.#inventory.refresh(archive, isForced);
    const { atMs, failure } = await archive.readTestRestoreRecord();
    // A failure that could not be recorded in the archive holds until a later test restore has succeeded.
    this.#testRestoreError = failure ?? (atMs === this.#verifiedAtMs ? this.#testRestoreError : null);
    if (atMs !== this.#verifiedAtMs) this.#testRestoreSkipped = undefined;
    this.#verifiedAtMs = atMs;
    return inventory;
  }

  async stop(): Promise<void> {
    this.#stopController.abort();
    await this.#running;
  }

  async #runDueTasks(archive: Archive, recorded: ArchivedPosition, topology: ArchiverTopology): Promise<void> {
    // A cleanup that has failed for the first time is repeated at once, to tell a brief fault from a lasting one.
    const hasListed = await this.#refreshAndCleanUp(archive, this.#cleanupFailure?.isLasting === false);
    await archive.restoreOwnerRecord();
    if (recorded.history.length > 0)
      await archive.putHistory(recorded.timeline, formatTimelineHistory(recorded.history));
    const assessment = this.#inventory.assess(recorded);
    if (assessment === null) return;
    const { usable, position, loss } = assessment;
    if (loss !== null && loss !== this.#reportedLoss)
      this.#options.emit(
        'archive-damaged',
        null,
        `A check of the archive found that ${loss}. A new base backup is taken.`,
      );
    this.#reportedLoss = loss;
    const needsBackup =
      loss !== null ||
      isBackupDue(usable, position, this.#options.backupIntervalMs, Date.now(), this.#options.backupTime);
    if (needsBackup) {
      // The first cleanup frees space for the backup, and the second one removes what the backup lets expire.
      if (!hasListed && this.#backupFailure === null) await this.#refreshAndCleanUp(archive, true);
      await this.#takeBackup(archive, assessment, topology);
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
        await archive.recordDamage((await checkArchive(archive, this.#stopController.signal, this.#options)).damage);
        this.#archiveCheckValidUntilMs = performance.now() + this.#options.verifyIntervalMs;
        await this.refresh(archive);
        if (this.#inventory.assess(position)?.loss) return this.markDue();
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
   * Takes a backup from a replica, to keep the load off the primary. The primary is used if there is no replica, if the
   * replica's backup fails, or if that backup starts before the archived WAL.
   */
  async #takeBackup(
    archive: Archive,
    { position, lostIds, loss }: BackupAssessment,
    { primary, replicas }: ArchiverTopology,
  ): Promise<void> {
    // If the current segment is incomplete in the archive, only the primary's backup helps, which begins a new segment.
    const servers = [...(position.sinceLsn > position.lsn ? [] : replicas.slice(0, 1)), ...(primary ? [primary] : [])];
    for (const [i, server] of servers.entries()) {
      let note = '';
      const onWalSummaries = (): void => {
        note = ` It is a full one despite summarize_wal, because ${INCREMENTAL_DEFECT}.`;
      };
      const record = await this.#copyServer(archive, server, position.sinceLsn, {
        replaces: lostIds,
        onWalSummaries,
      }).catch((error: Error) => {
        const next = servers[i + 1];
        if (next === undefined || this.#stopController.signal.aborted) throw error;
        this.#options.emit(
          'decision',
          server.id,
          `A backup of ${server.id} failed: ${formatErrorWithDetail(error)}. A full backup of ${next.id} is taken instead.`,
        );
      });
      if (!record) continue;
      const inventory = await this.#inventory.refresh(archive, true);
      this.#backupFailure = null;
      if (loss !== null) this.#nextTestRestoreAtMs = Number.NEGATIVE_INFINITY;
      const size = `${formatBytes(record.bytes)}, ${formatBytes(record.storedBytes)} in the archive`;
      this.#options.emit(
        'backup-taken',
        server.id,
        `A base backup of ${server.id} was added to the archive, and every file was checked: ${size}.${note}`,
      );
      return await this.#cleanUp(archive, inventory);
    }
  }

  /** Takes one backup, and gives up as soon as the archive lacks WAL that it needs. */
  async #copyServer(
    archive: Archive,
    server: ClusterServerAddress,
    intactSinceLsn: Lsn,
    details: Pick<BackupOptions, 'replaces' | 'onWalSummaries'>,
  ): Promise<BackupRecord> {
    let startLsn = 0n;
    const options: BackupOptions = {
      ...details,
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
      return await takeBackupToArchive(archive, source, this.#stopController.signal, options);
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

  /** Each listing of the archive is followed by a cleanup. Returns true if the archive was listed. */
  async #refreshAndCleanUp(archive: Archive, isForced: boolean): Promise<boolean> {
    const inventory = await this.refresh(archive, isForced);
    await this.#cleanUp(archive, inventory);
    return inventory !== null;
  }

  /** Records a failure of the cleanup instead of throwing it, so that it never prevents a backup. */
  async #cleanUp(archive: Archive, inventory: Inventory | null): Promise<void> {
    if (inventory === null || !this.#options.cleansUp) return;
    this.#cleanedAtMs = performance.now();
    const onExpired = ({ id, isStandalone }: InventoryEntry): void => {
      const why = isStandalone
        ? 'enough later weekly, monthly or yearly backups are kept'
        : `backups.keep is ${formatDuration(this.#options.retentionMs)}`;
      this.#options.emit('backup-deleted', null, `The base backup ${id} was deleted, because ${why}.`);
    };
    const plan = planCleanup(inventory, this.#options, Date.now());
    this.#cleanupFailure = await cleanUpArchive(archive, inventory, plan, onExpired, this.#stopController.signal).then(
      () => null,
      (error: Error) => ({ message: error.message, isLasting: isRefusal(error) || this.#cleanupFailure !== null }),
    );
    if (plan.expired.length + plan.newStandaloneBackups.length > 0) await this.#inventory.refresh(archive, true);
  }
}
