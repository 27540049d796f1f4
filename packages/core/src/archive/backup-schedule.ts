// Names base backups, and decides when the archive needs a new one.

import { hasScheduledTimePassed, type TimeOfDay } from '../cluster/index.ts';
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
 * Returns true unless the last usable full one of `backups`, in the order taken, ended within the last `intervalMs`.
 * With a time of day, it must instead have ended after the last scheduled time.
 */
export function isBackupDue(
  backups: readonly ArchivedBackup[],
  position: ArchivedPosition,
  intervalMs: number,
  nowMs: number,
  time?: TimeOfDay,
): boolean {
  const lastMs = backups.findLast(
    backup => backup.basedOn === undefined && isBackupUsable(backup, position),
  )?.endedAtMs;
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
 *
 * @param usable Those of `backups` that lead to the position.
 */
export function findRestoreProblem(
  backups: readonly ArchivedBackup[],
  usable: readonly ArchivedBackup[],
  failures: BackupFailures,
): string | null {
  if (usable.length > 0)
    return failures.testRestore === null ? null : `the last test restore failed: ${failures.testRestore}`;
  if (failures.backup !== null) return `there is no usable base backup, and the last one failed: ${failures.backup}`;
  if (backups.length === 0) return null;
  return backups.at(-1)!.trouble?.why ?? 'the archived WAL does not connect any base backup with the present';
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
