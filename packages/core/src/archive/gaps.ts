// Finds what is missing from an archive, from its listing alone.

import { formatLsn } from '../cluster/index.ts';
import {
  type ArchiveListing,
  findWalEnd,
  isBackupOnTimelineHistory,
  listTimelines,
  planRecovery,
} from './recovery-plan.ts';

/**
 * Returns why some moment since the oldest base backup cannot be restored, as clauses without a final period. The
 * result is empty if every backup can be replayed to the end of its history. Besides the current history, this covers
 * those that an in-place restore has abandoned, because a restore to an earlier time follows them.
 */
export function findArchiveGaps(listing: ArchiveListing): readonly string[] {
  const { backups, position, inPlaceRestores } = listing;
  if (backups.length === 0 || position === null) return ['there is no complete base backup'];
  const timelines = [...listTimelines(listing), position.timeline];
  const lastTimelines = [Number.POSITIVE_INFINITY, ...inPlaceRestores.map(({ timeline }) => timeline)]
    .map(limit => Math.max(...timelines.filter(timeline => timeline < limit)))
    .filter(timeline => backups.some(backup => backup.timeline <= timeline));
  const gaps = new Set([
    ...backups
      .filter(({ basedOn }) => basedOn !== undefined && !backups.some(({ id }) => id === basedOn))
      .map(({ id, basedOn }) => `the base backup ${id} depends on ${basedOn}, which is missing`),
    ...lastTimelines.flatMap(timeline => findGapsInHistory(listing, timeline)),
  ]);
  if (gaps.size === 0 && !planRecovery(listing, { kind: 'newest' }).ok)
    return ['no base backup leads to the newest state yet'];
  return [...gaps];
}

/** Returns the gaps between each backup in the history of `timeline` and the end of that timeline. */
function findGapsInHistory(listing: ArchiveListing, timeline: number): readonly string[] {
  if (timeline > 1 && !listing.histories.has(timeline)) return [`the history file of timeline ${timeline} is missing`];
  const { position } = listing;
  const wal = listing.wal.filter(object => object.timeline <= timeline);
  const histories = new Map([...listing.histories].filter(([id]) => id <= timeline));
  return listing.backups
    .filter(backup => isBackupOnTimelineHistory(listing, backup, timeline))
    .flatMap(backup => {
      // The archiver has yet to store the WAL of a backup that has just ended.
      if (backup.timeline === position?.timeline && backup.endLsn > position.lsn) return [];
      const result = planRecovery({ ...listing, wal, histories, backups: [backup] }, { kind: 'newest' });
      if (!result.ok) return [`WAL from the time of the base backup ${backup.id} is missing`];
      return result.plan.endsAtGap ? [`WAL is missing after ${formatLsn(findWalEnd(result.plan))}`] : [];
    });
}
