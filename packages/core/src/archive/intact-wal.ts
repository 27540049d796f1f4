// Finds how far back the WAL that an archive really holds reaches without a gap.

import { type Lsn, minLsn } from '../cluster/index.ts';
import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import { findContiguousWalRanges } from './partial-segments.ts';
import type { ArchivedPosition } from './position.ts';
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
