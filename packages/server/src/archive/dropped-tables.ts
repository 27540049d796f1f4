// Searches the archived WAL for transactions that removed table files, so that `restore --before` can find an
// accidental DROP TABLE.

import {
  type ArchiveListing,
  planRecovery,
  type RecoverySegment,
  type RelationDrop,
  RelationDropScanner,
} from '@understudy/core/archive';
import type { Archive } from './archive.ts';

/** Number of segments that are fetched concurrently. */
const FETCH_BATCH_SIZE = 4;

/**
 * Yields the transactions that removed table files, newest first, back to the start of the archive. The WAL is read in
 * sections, each from one base backup to the next, starting with the newest section. A recent mistake is therefore
 * found without reading the whole archive.
 */
export async function* findTableDropsNewestFirst(
  archive: Archive,
  listing: ArchiveListing,
): AsyncGenerator<RelationDrop> {
  let oldestScannedLsn: bigint | null = null;
  for (const backup of listing.backups.toSorted((a, b) => b.endedAtMs - a.endedAtMs)) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (!result.ok) continue;
    const endLsn = oldestScannedLsn;
    const segments = result.plan.segments.filter(({ startLsn }) => endLsn === null || startLsn <= endLsn);
    const drops = await scanSegments(archive, segments);
    yield* drops.filter(({ lsn }) => lsn >= backup.endLsn && (endLsn === null || lsn < endLsn)).toReversed();
    oldestScannedLsn = backup.endLsn;
  }
}

async function scanSegments(archive: Archive, segments: readonly RecoverySegment[]): Promise<readonly RelationDrop[]> {
  const scanner = new RelationDropScanner();
  const drops: RelationDrop[] = [];
  for (let batchStart = 0; batchStart < segments.length; batchStart += FETCH_BATCH_SIZE) {
    const batch = segments.slice(batchStart, batchStart + FETCH_BATCH_SIZE);
    const contents = await Promise.all(batch.map(segment => archive.readSegment(segment)));
    for (const [i, { startLsn }] of batch.entries()) drops.push(...scanner.scanSegment(contents[i]!, startLsn));
  }
  return drops;
}
