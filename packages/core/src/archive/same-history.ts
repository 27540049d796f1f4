// Decides whether a server may continue an archive, which must be that server's own past. A copy of a cluster has the
// cluster's ID and system identifier, and so has a directory that was put back from a snapshot. If either of them wrote
// to the archive, a later restore would give the wrong data. There are two independent checks:
//
// - The writer. A single-machine cluster numbers its writes of the archive's position, and signs them with a
//   fingerprint of its directory. This check also recognizes a copy whose WAL is still identical to the original's.
// - The WAL. The timelines, the end of the WAL and the last common bytes must agree. A newer timeline may branch off
//   before the end of the archive, because a failover or a restore does that.

import { findLastCommonLsn, formatLsn, type Lsn, type TimelineHistory, type WalPosition } from '../cluster/index.ts';
import { walSegmentStart } from '../wal/index.ts';
import type { ArchiveWriter } from './position.ts';
import type { ArchiveListing } from './recovery-plan.ts';

/**
 * Compares the last writer of the archive's position with a cluster directory. Returns null if the directory may write.
 *
 * - `outdated`: the archive has a write that the directory has never made.
 * - `relocated`: the directory is up to date, but was moved or copied. Only the operator knows which.
 */
export function findWriterConflict(
  recorded: ArchiveWriter | undefined,
  own: ArchiveWriter,
): 'outdated' | 'relocated' | null {
  if (recorded === undefined) return null;
  if (recorded.sequence > own.sequence) return 'outdated';
  return recorded.fingerprint === own.fingerprint ? null : 'relocated';
}

/** An archive's record of the history of its WAL. */
export type ArchivedHistory = Pick<ArchiveListing, 'segmentBytes' | 'histories' | 'inPlaceRestores' | 'position'>;

/** Returns why the archive's timelines or its end cannot be the past of `server`, or null if they can. */
export function findHistoryConflict({ histories, position }: ArchivedHistory, server: WalPosition): string | null {
  const archived = new Map<number, TimelineHistory>(histories);
  if (position) archived.set(position.timeline, position.history);
  const newestTimeline = Math.max(0, ...archived.keys());
  if (newestTimeline > server.timeline)
    return `it has timeline ${newestTimeline}, and this server is on timeline ${server.timeline}`;
  for (const [i, timeline] of listTimelines(server).entries()) {
    const history = archived.get(timeline);
    if (history && formatHistory(history) !== formatHistory(server.history.slice(0, i)))
      return `its timeline ${timeline} begins at another point than on this server`;
  }
  if (position?.timeline === server.timeline && position.lsn > server.lsn)
    return `its WAL reaches ${formatLsn(position.lsn)}, and this server's only ${formatLsn(server.lsn)}`;
  return null;
}

/** The beginning of a segment that must be the same in the archive and on the server. */
export interface CommonWalRange {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  /** The timelines under which the archive and the server keep this segment. */
  readonly archiveTimeline: number;
  readonly serverTimeline: number;
}

/**
 * Returns the last WAL that the archive and the server have in common according to their timelines. Returns null if
 * there is none, or if the server has just been restored from this archive: a restore rewrites tablespace records.
 */
export function findLastCommonWalRange(
  { position, inPlaceRestores, segmentBytes }: ArchivedHistory,
  server: WalPosition,
): CommonWalRange | null {
  if (position === null) return null;
  const timelines = listTimelines(server);
  if (inPlaceRestores.some(({ timeline }) => timeline > position.timeline && timelines.includes(timeline))) return null;
  const endLsn = findLastCommonLsn(position, server);
  if (endLsn === 0n) return null;
  const startLsn = walSegmentStart(endLsn - 1n, segmentBytes);
  const timelineBefore = (lsn: Lsn): number =>
    server.history.find(end => end.endLsn >= lsn)?.timeline ?? server.timeline;
  return {
    startLsn,
    endLsn,
    archiveTimeline: timelineBefore(endLsn),
    // A new timeline starts with a copy of the segment in which it branches off.
    serverTimeline: timelineBefore(startLsn + BigInt(segmentBytes)),
  };
}

function listTimelines({ history, timeline }: WalPosition): readonly number[] {
  return [...history.map(end => end.timeline), timeline];
}

function formatHistory(history: TimelineHistory): string {
  return history.map(({ timeline, endLsn }) => `${timeline} ${endLsn}`).join();
}
