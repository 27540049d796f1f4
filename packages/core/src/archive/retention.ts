// The archive's retention policy: which base backups and WAL objects can be deleted.

import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import type { ArchivedBackup } from './recovery-plan.ts';
import { type WalArchiveObject } from './wal-names.ts';

export interface ExpiredArchiveObjects {
  readonly backups: readonly ArchivedBackup[];
  readonly wal: readonly WalArchiveObject[];
}

/**
 * Returns the objects that are not needed to restore any point in the last `retentionMs` (the retention window).
 *
 * Recovery to the start of the window needs the newest backup from before the window, so that backup is retained
 * however old it is. The full backup on which a retained incremental backup depends is retained too. Only backups that
 * are older than all of these expire.
 *
 * A WAL object expires if no retained backup needs it. An object that holds only part of a segment also expires once
 * the complete segment is archived.
 */
export function findExpiredObjects(
  listing: {
    readonly backups: readonly ArchivedBackup[];
    readonly wal: readonly WalArchiveObject[];
    readonly segmentBytes: number;
  },
  retentionMs: number,
  nowMs: number,
): ExpiredArchiveObjects {
  const sorted = listing.backups.toSorted((a, b) => a.endedAtMs - b.endedAtMs);
  const oldestNeededIndex = Math.max(
    0,
    sorted.findLastIndex(({ endedAtMs }) => endedAtMs <= nowMs - retentionMs),
  );
  const neededFullBackupIds = new Set(sorted.slice(oldestNeededIndex).map(({ id, basedOn }) => basedOn ?? id));
  const firstRetainedIndex = sorted.findIndex(({ id }, i) => i === oldestNeededIndex || neededFullBackupIds.has(id));
  const retainedBackups = sorted.slice(firstRetainedIndex);
  if (retainedBackups.length === 0) return { backups: [], wal: [] };
  const { segmentBytes } = listing;
  const isComplete = ({ startLsn, endLsn }: WalArchiveObject): boolean => endLsn - startLsn === BigInt(segmentBytes);
  const toSegmentName = ({ timeline, startLsn }: WalArchiveObject): string =>
    walSegmentName(timeline, startLsn, segmentBytes);
  const completeSegments = new Set(listing.wal.filter(isComplete).map(toSegmentName));
  const isNeeded = (object: WalArchiveObject): boolean =>
    (isComplete(object) || !completeSegments.has(toSegmentName(object))) &&
    retainedBackups.some(
      backup => object.timeline >= backup.timeline && object.endLsn > walSegmentStart(backup.startLsn, segmentBytes),
    );
  // Newest first, so that an interrupted deletion never leaves an incremental backup without its full backup.
  return {
    backups: sorted.slice(0, firstRetainedIndex).toReversed(),
    wal: listing.wal.filter(object => !isNeeded(object)),
  };
}
