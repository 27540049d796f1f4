// Searches the archived WAL for transactions that removed table files, so that `restore --before` can find an accidental DROP TABLE.

import { type ArchiveListing, planRecovery, type Removal, RemovalFinder, type SegmentSource } from '@understudy/core/archive';
import type { Archive } from './archive.ts';

/** Number of segments that are fetched concurrently. */
const FETCHED_AHEAD = 4;

/** Yields the transactions that removed table files, newest first, back to the start of the archive. It reads the WAL between two base backups at a time, so a recent mistake is found without reading the whole archive. */
export async function* removalsNewestFirst(archive: Archive, listing: ArchiveListing): AsyncGenerator<Removal> {
  let until: bigint | null = null;
  for (const backup of listing.backups.toSorted((a, b) => b.endedAtMs - a.endedAtMs)) {
    const way = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (!way.ok) continue;
    const end = until;
    const segments = way.plan.segments.filter(({ startLsn }) => end === null || startLsn <= end);
    const found = await readAll(archive, segments);
    yield* found.filter(({ lsn }) => lsn >= backup.endLsn && (end === null || lsn < end)).toReversed();
    until = backup.endLsn;
  }
}

async function readAll(archive: Archive, segments: readonly SegmentSource[]): Promise<readonly Removal[]> {
  const finder = new RemovalFinder();
  const found: Removal[] = [];
  for (let next = 0; next < segments.length; next += FETCHED_AHEAD) {
    const some = segments.slice(next, next + FETCHED_AHEAD);
    const contents = await Promise.all(some.map(segment => archive.readSegment(segment)));
    for (const [i, { startLsn }] of some.entries()) found.push(...finder.read(contents[i]!, startLsn));
  }
  return found;
}
