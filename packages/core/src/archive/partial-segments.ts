// A WAL segment that is not full yet is archived as several objects, called parts, each of which holds one LSN range.
// This file decides which part to upload next, and which parts to concatenate on restore.

import type { Lsn } from '../cluster/index.ts';

interface LsnRange {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

/**
 * Plans the next part of an incomplete segment, so that the archive covers the segment up to `endLsn`.
 *
 * The new part initially holds only the new bytes. It then absorbs the preceding part, repeatedly, for as long as the
 * preceding part is no larger than the new part. A slowly filling segment therefore consists of only a few parts, and
 * each byte is uploaded only a few times.
 *
 * @param parts The segment's existing parts, contiguous and in order.
 * @returns The start of the new part, and the existing parts that the new part replaces.
 */
export function planPartialSegmentUpload<T extends LsnRange>(
  parts: readonly T[],
  segmentStartLsn: Lsn,
  endLsn: Lsn,
): { startLsn: Lsn; replaces: readonly T[] } {
  let retainedCount = parts.length;
  let startLsn = parts.at(-1)?.endLsn ?? segmentStartLsn;
  for (
    let last = parts[retainedCount - 1];
    last && last.endLsn - last.startLsn <= endLsn - startLsn;
    last = parts[retainedCount - 1]
  ) {
    startLsn = last.startLsn;
    retainedCount -= 1;
  }
  return { startLsn, replaces: parts.slice(retainedCount) };
}

/**
 * Returns, in order, the ranges that cover as much WAL as possible from `segmentStartLsn` without a gap. Where ranges
 * overlap, the one that reaches furthest is chosen.
 */
export function findContiguousWalRanges<T extends LsnRange>(ranges: readonly T[], segmentStartLsn: Lsn): readonly T[] {
  const contiguous: T[] = [];
  for (let lsn = segmentStartLsn; ;) {
    const next = findFurthestRange(ranges.filter(range => range.startLsn <= lsn && range.endLsn > lsn));
    if (!next) return contiguous;
    contiguous.push(next);
    lsn = next.endLsn;
  }
}

function findFurthestRange<T extends LsnRange>(ranges: readonly T[]): T | null {
  return ranges.reduce<T | null>((best, range) => (best === null || range.endLsn > best.endLsn ? range : best), null);
}
