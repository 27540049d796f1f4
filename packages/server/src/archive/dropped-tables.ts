// Searches the archived WAL for transactions that removed table files, so that `restore --before` can find an
// accidental DROP TABLE.

import {
  type ArchiveListing,
  planRecovery,
  type RelationDrop,
  RelationDropScanner,
  type SegmentSource,
} from '@understudy/core/archive';
import type { Archive } from './archive.ts';

/** Number of segments that are fetched concurrently. */
const FETCH_BATCH_SIZE = 4;

/**
 * Yields the transactions that removed table files, newest first, back to the start of the archive. It reads the WAL
 * between two base backups at a time, so a recent mistake is found without reading the whole archive.
 */
export async function* findTableDropsNewestFirst(
  archive: Archive,
  listing: ArchiveListing,
): AsyncGenerator<RelationDrop> {
  let until: bigint | null = null;
  for (const backup of listing.backups.toSorted((a, b) => b.endedAtMs - a.endedAtMs)) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (!result.ok) continue;
    const end = until;
    const segments = result.plan.segments.filter(({ startLsn }) => end === null || startLsn <= end);
    const found = await readAll(archive, segments);
    yield* found.filter(({ lsn }) => lsn >= backup.endLsn && (end === null || lsn < end)).toReversed();
    until = backup.endLsn;
  }
}

async function readAll(archive: Archive, segments: readonly SegmentSource[]): Promise<readonly RelationDrop[]> {
  const finder = new RelationDropScanner();
  const found: RelationDrop[] = [];
  for (let next = 0; next < segments.length; next += FETCH_BATCH_SIZE) {
    const batch = segments.slice(next, next + FETCH_BATCH_SIZE);
    const contents = await Promise.all(batch.map(segment => archive.readSegment(segment)));
    for (const [i, { startLsn }] of batch.entries()) found.push(...finder.read(contents[i]!, startLsn));
  }
  return found;
}
