// The archive's retention policy: which base backups and WAL objects can be deleted.

import { segmentName, segmentStart, type WalObject } from './names.ts';
import type { ArchivedBackup } from './recovery.ts';

export interface Expired {
  readonly backups: readonly ArchivedBackup[];
  readonly wal: readonly WalObject[];
}

/**
 * Returns the objects that are not needed to restore any point in the last `keepMs`.
 *
 * The newest backup from before that window is kept, because recovery to the start of the window begins there. Also kept are the newest backup regardless of age, and any full backup that a kept incremental backup depends on, along with all later backups. Parts of a segment expire once the complete segment is archived.
 */
export function findExpired(
  listing: { readonly backups: readonly ArchivedBackup[]; readonly wal: readonly WalObject[]; readonly segmentBytes: number },
  keepMs: number,
  nowMs: number,
): Expired {
  const sorted = listing.backups.toSorted((a, b) => a.endedAtMs - b.endedAtMs);
  const needed = Math.max(
    0,
    sorted.findLastIndex(({ endedAtMs }) => endedAtMs <= nowMs - keepMs),
  );
  const bases = new Set(sorted.slice(needed).map(({ id, basedOn }) => basedOn ?? id));
  const first = sorted.findIndex(({ id }, i) => i === needed || bases.has(id));
  const kept = sorted.slice(first);
  if (kept.length === 0) return { backups: [], wal: [] };
  const { segmentBytes } = listing;
  const isWhole = ({ startLsn, endLsn }: WalObject): boolean => endLsn - startLsn === BigInt(segmentBytes);
  const keyOf = ({ timeline, startLsn }: WalObject): string => segmentName(timeline, startLsn, segmentBytes);
  const whole = new Set(listing.wal.filter(isWhole).map(keyOf));
  const isNeeded = (object: WalObject): boolean =>
    (isWhole(object) || !whole.has(keyOf(object))) &&
    kept.some(backup => object.timeline >= backup.timeline && object.endLsn > segmentStart(backup.startLsn, segmentBytes));
  // Newest first, so that an interrupted deletion never leaves an incremental backup without its full backup.
  return { backups: sorted.slice(0, first).toReversed(), wal: listing.wal.filter(object => !isNeeded(object)) };
}
