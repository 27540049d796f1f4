// The archive's retention policy: which base backups and WAL objects can be deleted.

import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import type { ArchivedBackup } from './recovery-plan.ts';
import { listIntactBackups } from './restorability.ts';
import { type WalArchiveObject } from './wal-names.ts';

export interface ExpiredArchiveObjects {
  readonly backups: readonly ArchivedBackup[];
  readonly wal: readonly WalArchiveObject[];
}

export interface RetentionPolicy {
  readonly retentionMs: number;
  readonly backupIntervalMs: number;
}

/** A backup may follow the previous one this much later than two intervals, without suggesting a clock jump. */
const SCHEDULING_DELAY_MS = 120_000;

/**
 * Returns the objects that are not needed to restore any point in the last `retentionMs` (the retention window).
 *
 * Recovery to the start of the window needs the newest intact backup from before the window, so that one is retained
 * however old it is. The full backup on which a retained incremental backup depends is retained too. Only backups that
 * are older than all of these expire.
 *
 * A WAL object expires if no retained backup needs it, but only once a backup is older than the window: a backup that
 * is still running may have begun before the first complete one. An object that holds only part of a segment also
 * expires once the complete segment is archived.
 */
export function findExpiredObjects(
  listing: {
    /** In the order in which they were taken. */
    readonly backups: readonly ArchivedBackup[];
    readonly damagedIds?: readonly string[];
    readonly wal: readonly WalArchiveObject[];
    readonly segmentBytes: number;
  },
  { retentionMs, backupIntervalMs }: RetentionPolicy,
  nowMs: number,
): ExpiredArchiveObjects {
  const { backups, damagedIds = [] } = listing;
  const intact = listIntactBackups(backups, damagedIds);
  const agesMs = computeCredibleAges(backups, backupIntervalMs, nowMs);
  const oldestNeededIndex = Math.max(
    0,
    backups.findLastIndex((backup, i) => agesMs[i]! >= retentionMs && intact.includes(backup)),
  );
  const neededFullBackupIds = new Set(backups.slice(oldestNeededIndex).map(({ id, basedOn }) => basedOn ?? id));
  const firstRetainedIndex = backups.findIndex(({ id }, i) => i === oldestNeededIndex || neededFullBackupIds.has(id));
  const retainedBackups = backups.slice(firstRetainedIndex);
  if (retainedBackups.length === 0) return { backups: [], wal: [] };
  const { segmentBytes } = listing;
  const isComplete = ({ startLsn, endLsn }: WalArchiveObject): boolean => endLsn - startLsn === BigInt(segmentBytes);
  const toSegmentName = ({ timeline, startLsn }: WalArchiveObject): string =>
    walSegmentName(timeline, startLsn, segmentBytes);
  const completeSegments = new Set(listing.wal.filter(isComplete).map(toSegmentName));
  const isNeeded = (object: WalArchiveObject): boolean =>
    (isComplete(object) || !completeSegments.has(toSegmentName(object))) &&
    (agesMs[0]! < retentionMs ||
      retainedBackups.some(
        // A backup of a replica may have begun on an earlier timeline.
        backup =>
          (object.timeline >= backup.timeline || object.startLsn < backup.endLsn) &&
          object.endLsn > walSegmentStart(backup.startLsn, segmentBytes),
      ));
  // Newest first, so that an interrupted deletion never leaves an incremental backup without its full backup.
  return {
    backups: backups.slice(0, firstRetainedIndex).toReversed(),
    wal: listing.wal.filter(object => !isNeeded(object)),
  };
}

/**
 * Returns each backup's age in milliseconds, as far as the later backups confirm it. A long time without a backup may
 * be a jump of the clock, so it does not count. If such times recur while the clock never goes back, the cluster only
 * runs now and then, and each further one counts as one interval.
 */
function computeCredibleAges(backups: readonly ArchivedBackup[], intervalMs: number, nowMs: number): readonly number[] {
  const agesMs: number[] = [];
  let [ageMs, laterMs, hasIgnoredJump] = [0, nowMs, false];
  for (const { endedAtMs } of backups.toReversed()) {
    const stepMs = laterMs - endedAtMs;
    if (stepMs < 0) hasIgnoredJump = false;
    else if (stepMs <= 2 * intervalMs + SCHEDULING_DELAY_MS) ageMs += stepMs;
    else if (hasIgnoredJump) ageMs += intervalMs;
    else hasIgnoredJump = true;
    agesMs.unshift(Math.min(ageMs, nowMs - endedAtMs));
    laterMs = endedAtMs;
  }
  return agesMs;
}
