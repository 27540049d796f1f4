// Tracks how far the archive is complete, and where archiving resumes after a restart or a failover.
//
// After a failover, the archive may contain WAL of the old timeline that the new primary never received, so archiving
// cannot simply continue at the last archived LSN. Instead it resumes at the last LSN that the archive and the new
// primary share, rounded down to a segment boundary. Object names include the timeline, so the abandoned WAL is never
// overwritten. Uploading an object a second time is harmless.

import { findLastCommonLsn, type Lsn, type WalPosition } from '../cluster/index.ts';
import { walSegmentStart } from '../wal/index.ts';
import type { ArchiveSummary } from './status.ts';

/** The position up to which the archive is complete. */
export interface ArchivedPosition extends WalPosition {
  /** Every commit that was acknowledged by this time (on the primary's clock) is in the archive. */
  readonly atMs: number;
  /** The archived WAL is contiguous from this LSN up to `lsn`. */
  readonly sinceLsn: Lsn;
  /** The number of the newest record of the configuration. Absent if an earlier version wrote the position. */
  readonly configuration?: number;
  /** Absent if the cluster runs on several machines. */
  readonly writer?: ArchiveWriter;
  /** Absent until the writer has listed the archive. */
  readonly summary?: ArchiveSummary;
}

/** The directory of a single-machine cluster, as the writer of an archive. See same-history.ts. */
export interface ArchiveWriter {
  /** The directory's path, for messages. */
  readonly directory: string;
  /** Differs between a directory and its copies, as far as the operating system can tell them apart. */
  readonly fingerprint: string;
  /** The number of the directory's latest write of the archive's position. */
  readonly sequence: number;
}

/**
 * Returns the LSN from which the archived WAL has no gaps, given that archiving continues at `resumeLsn`. This is
 * normally the recorded `sinceLsn`. Returns `resumeLsn` if the archive is new, or if `sinceLsn` lies beyond
 * `resumeLsn`, in WAL that the cluster abandoned when it was restored to an earlier point.
 *
 * @param recorded The archive's recorded position, or null if the archive is new.
 */
export function computeGaplessStartLsn(recorded: Pick<ArchivedPosition, 'sinceLsn'> | null, resumeLsn: Lsn): Lsn {
  return recorded === null || recorded.sinceLsn > resumeLsn ? resumeLsn : recorded.sinceLsn;
}

/**
 * Returns where the archiver resumes streaming from a primary: the start of the segment that contains the last LSN that
 * the archive and the primary have in common. The returned timeline is the one that contains this common LSN in the
 * primary's history. WAL that was archived beyond the common LSN stays in the archive, but is not extended.
 *
 * `restoredTimelines` are those that an in-place restore began. All WAL before such a timeline came from the archive,
 * even if the restore returned to an abandoned timeline that is not in the history of `archived`.
 */
export function findArchiveResumePoint(
  archived: WalPosition,
  primary: WalPosition,
  segmentBytes: number,
  restoredTimelines: readonly number[],
): { timeline: number; lsn: Lsn } {
  const restorePoint = primary.history.findLast((_, i) => {
    const nextTimeline = primary.history[i + 1]?.timeline ?? primary.timeline;
    return nextTimeline > archived.timeline && restoredTimelines.includes(nextTimeline);
  });
  const commonLsn = restorePoint?.endLsn ?? findLastCommonLsn(archived, primary);
  const timeline = primary.history.find(({ endLsn }) => endLsn > commonLsn)?.timeline ?? primary.timeline;
  return { timeline, lsn: walSegmentStart(commonLsn, segmentBytes) };
}
