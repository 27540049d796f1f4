// Decides, from what an archive really holds, which base backups lead to its newest state and which must be replaced.

import { formatLsn, type Lsn, minLsn } from '../cluster/index.ts';
import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import { isBackupUsable } from './backup-schedule.ts';
import { findContiguousWalRanges } from './partial-segments.ts';
import type { ArchivedPosition } from './position.ts';
import type { ArchivedBackup } from './recovery-plan.ts';
import { groupBySegment, type WalArchiveObject } from './wal-names.ts';

/**
 * Returns the start of the first segment from which `wal` reaches `position` without a gap. The result lies beyond the
 * position if a part of the last segment is missing.
 */
export function findIntactWalStart(
  wal: readonly WalArchiveObject[],
  position: ArchivedPosition,
  segmentBytes: number,
): Lsn {
  const bySegment = groupBySegment(wal, segmentBytes);
  const size = BigInt(segmentBytes);
  for (let endLsn = walSegmentStart(position.lsn - 1n, segmentBytes) + size; endLsn > 0n; endLsn -= size) {
    const timeline = position.history.find(end => end.endLsn >= endLsn)?.timeline ?? position.timeline;
    const objects = bySegment.get(walSegmentName(timeline, endLsn - size, segmentBytes)) ?? [];
    const coveredLsn = findContiguousWalRanges(objects, endLsn - size).at(-1)?.endLsn ?? 0n;
    if (coveredLsn < minLsn(endLsn, position.lsn)) return endLsn;
  }
  return 0n;
}

export interface BackupAssessment<T> {
  /** The backups whose own objects, and those of their full backup, are not known to be missing or damaged. */
  readonly intact: readonly T[];
  /** The intact backups from which the WAL leads to the position. */
  readonly usable: readonly T[];
  /** The IDs of the backups that are damaged or followed by a gap. A new backup records them in `replaces`. */
  readonly lostIds: readonly string[];
  /** A clause about a loss that no backup has made up for yet, or null if there is none. */
  readonly loss: string | null;
}

/** Returns the backups that are not damaged, and whose full backup is neither damaged nor missing. */
export function listIntactBackups<T extends ArchivedBackup>(
  backups: readonly T[],
  damagedIds: readonly string[],
): readonly T[] {
  const undamagedIds = new Set(backups.map(({ id }) => id).filter(id => !damagedIds.includes(id)));
  return backups.filter(({ id, basedOn = id }) => undamagedIds.has(id) && undamagedIds.has(basedOn));
}

/**
 * Sorts the backups by what they are still good for.
 *
 * @param damagedIds May include backups that are not in `backups`, because their record cannot be read.
 * @param position Its `sinceLsn` is where the intact WAL begins.
 */
export function assessBackups<T extends ArchivedBackup>(
  backups: readonly T[],
  damagedIds: readonly string[],
  position: ArchivedPosition,
): BackupAssessment<T> {
  const intact = listIntactBackups(backups, damagedIds);
  const usable = intact.filter(backup => isBackupUsable(backup, position));
  const losses = new Map(damagedIds.map(id => [id, `the base backup ${id} is damaged or incomplete`]));
  for (const backup of backups) {
    if (losses.has(backup.id) || usable.includes(backup)) continue;
    if (!intact.includes(backup))
      losses.set(backup.id, `the base backup ${backup.id} depends on ${backup.basedOn}, which is missing or damaged`);
    else if (isBackupUsable(backup, { ...position, sinceLsn: 0n }))
      losses.set(backup.id, `archived WAL before ${formatLsn(position.sinceLsn)} is missing or damaged`);
  }
  const replacedIds = new Set(intact.flatMap(({ replaces = [] }) => replaces));
  const loss = [...losses].find(([id]) => !replacedIds.has(id))?.[1] ?? null;
  return { intact, usable, lostIds: [...losses.keys()], loss };
}
