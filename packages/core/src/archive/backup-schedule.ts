// Names base backups, and decides when the archive needs a new one and whether that one is full or incremental.

import {
  getPeriodNumber,
  hasScheduledTimePassed,
  type PeriodCounts,
  RETENTION_PERIODS,
  type TimeOfDay,
} from '../cluster/index.ts';
import { isPeriodicWorkDue, wasClockSetBack } from './clock.ts';
import type { ArchivedPosition } from './position.ts';
import type { ArchivedBackup } from './recovery-plan.ts';

/**
 * Returns true if WAL can be replayed from the backup up to the archive's current position. The backup must start
 * after the last gap in the archived WAL, and must belong to the current timeline or its history.
 */
export function isBackupUsable({ timeline, startLsn, endLsn }: ArchivedBackup, position: ArchivedPosition): boolean {
  const isOnTimelineHistory =
    timeline === position.timeline || position.history.some(end => end.timeline === timeline && end.endLsn >= endLsn);
  return isOnTimelineHistory && startLsn >= position.sinceLsn;
}

/**
 * Returns true unless the last usable one of `backups`, in the order taken, ended within the last `intervalMs`. With a
 * time of day, it must instead have ended after the last scheduled time.
 */
export function isBackupDue(
  backups: readonly ArchivedBackup[],
  position: ArchivedPosition,
  intervalMs: number,
  nowMs: number,
  time?: TimeOfDay,
): boolean {
  const lastMs = backups.findLast(backup => isBackupUsable(backup, position))?.endedAtMs;
  if (lastMs === undefined) return true;
  if (time === undefined) return isPeriodicWorkDue(lastMs, intervalMs, nowMs);
  return wasClockSetBack(lastMs, nowMs) || hasScheduledTimePassed(time, intervalMs, lastMs, nowMs);
}

/** The error messages of the last base backup and of the last test restore. Null stands for success or no attempt. */
export interface BackupFailures {
  readonly backup: string | null;
  readonly testRestore: string | null;
}

/**
 * Returns a clause that says why the archive's current position may not be restorable, or null if no reason is known. A
 * new archive has no problem while it waits for its first backup.
 */
export function findRestoreProblem(
  backups: readonly ArchivedBackup[],
  position: ArchivedPosition,
  failures: BackupFailures,
): string | null {
  if (backups.some(backup => isBackupUsable(backup, position)))
    return failures.testRestore === null ? null : `the last test restore failed: ${failures.testRestore}`;
  if (failures.backup !== null) return `there is no usable base backup, and the last one failed: ${failures.backup}`;
  return backups.length === 0 ? null : 'the archived WAL does not connect any base backup with the present';
}

/**
 * Maximum age of the full backup on which a new incremental backup is based. This limit is shorter than the ten days
 * for which PostgreSQL keeps WAL summaries by default (wal_summary_keep_time).
 */
const FULL_BACKUP_INTERVAL_MS = 7 * 86_400_000;

/**
 * Returns the ID of the full backup that the next incremental backup should be based on, or null if the next backup
 * should be full.
 *
 * The base is always the latest full backup, so that a restore reads at most two backups. A new full backup is due in
 * these cases:
 *
 * 1. The latest full backup is unusable.
 * 2. One of its incremental backups is more than half as large as the full backup.
 * 3. The latest full backup is older than a week, or than `retentionMs`. Its age is limited because a base cannot be
 *    deleted while it is in use, and neither can any later backup or WAL.
 * 4. A week, month or year has begun whose first full backup is to be kept.
 *
 * @param backups All backups, oldest first.
 */
export function chooseBaseForIncrementalBackup(
  backups: readonly (ArchivedBackup & { readonly bytes: number })[],
  position: ArchivedPosition,
  { retentionMs, periodCounts }: { readonly retentionMs: number; readonly periodCounts?: PeriodCounts },
  nowMs: number,
): string | null {
  const fullBackup = backups.findLast(({ basedOn }) => basedOn === undefined);
  if (
    !fullBackup ||
    !isBackupUsable(fullBackup, position) ||
    isPeriodicWorkDue(fullBackup.endedAtMs, Math.min(retentionMs, FULL_BACKUP_INTERVAL_MS), nowMs) ||
    RETENTION_PERIODS.some(
      period =>
        periodCounts?.[period] && getPeriodNumber(period, fullBackup.endedAtMs) !== getPeriodNumber(period, nowMs),
    )
  )
    return null;
  return backups.some(({ basedOn, bytes }) => basedOn === fullBackup.id && bytes > fullBackup.bytes / 2)
    ? null
    : fullBackup.id;
}

const MANUAL_SUFFIX = '-manual';
/** An unfinished backup of `understudy backup create` counts as abandoned after this time. */
const MAX_MANUAL_BACKUP_MS = 7 * 86_400_000;

/** Returns the ID of a backup that the archiver begins at `atMs`. IDs sort by time. */
export function formatBackupId(atMs: number): string {
  return new Date(atMs).toISOString().replaceAll(/[-:]/g, '');
}

/** Returns the ID of a backup that `understudy backup create` begins at `atMs`, in its own process. */
export function formatManualBackupId(atMs: number): string {
  return `${formatBackupId(atMs)}${MANUAL_SUFFIX}`;
}

/** Returns true if the archiver must not remove this unfinished backup, because a command may still be writing it. */
export function mayBeRunningElsewhere(id: string, nowMs: number): boolean {
  return id.endsWith(MANUAL_SUFFIX) && id > formatBackupId(nowMs - MAX_MANUAL_BACKUP_MS);
}
