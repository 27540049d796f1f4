// Decides when the archive needs a new base backup, and whether that backup is full or incremental.

import type { ArchivedPosition } from './position.ts';
import type { ArchivedBackup } from './recovery-plan.ts';

/**
 * Returns true if replay can go from the backup to the archive's current position. The backup must end after the last
 * gap, and on the history of the current timeline.
 */
export function isBackupUsable({ timeline, endLsn }: ArchivedBackup, position: ArchivedPosition): boolean {
  const isOnPath =
    timeline === position.timeline || position.history.some(end => end.timeline === timeline && end.endLsn >= endLsn);
  return isOnPath && endLsn >= position.sinceLsn;
}

/** Returns true if there is no usable base backup newer than `everyMs`. */
export function isBackupDue(
  backups: readonly ArchivedBackup[],
  position: ArchivedPosition,
  everyMs: number,
  nowMs: number,
): boolean {
  return !backups.some(backup => isBackupUsable(backup, position) && backup.endedAtMs > nowMs - everyMs);
}

/** Shorter than the ten days for which PostgreSQL keeps WAL summaries by default (wal_summary_keep_time). */
const FULL_BACKUP_INTERVAL_MS = 7 * 86_400_000;

/**
 * Returns the ID of the full backup that the next incremental backup should be based on, or null if the next backup
 * should be full.
 *
 * The base is always a full backup, so that a restore reads at most two backups. It must be newer than `keepMs`,
 * because nothing after it can expire, and no incremental backup based on it may exceed half its size.
 *
 * @param backups All backups, oldest first.
 */
export function chooseIncrementalBase(
  backups: readonly (ArchivedBackup & { readonly bytes: number })[],
  position: ArchivedPosition,
  keepMs: number,
  nowMs: number,
): string | null {
  const full = backups.findLast(({ basedOn }) => basedOn === undefined);
  if (!full || !isBackupUsable(full, position) || nowMs - full.endedAtMs >= Math.min(keepMs, FULL_BACKUP_INTERVAL_MS))
    return null;
  return backups.some(({ basedOn, bytes }) => basedOn === full.id && bytes > full.bytes / 2) ? null : full.id;
}
