// Tracks how far the archive is complete, and where archiving resumes after a restart or a failover.
//
// After a failover the archive may contain WAL of the old timeline that the new primary never received, so archiving
// cannot simply continue at the last archived LSN. It resumes at the last LSN that both histories share, rounded down
// to a segment boundary. Object names include the timeline, so the abandoned WAL is never overwritten, and writing an
// object again is harmless.

import { findLastCommonLsn, type Lsn, type WalPosition } from '../cluster/index.ts';
import { walSegmentStart } from './wal-names.ts';

/** The position up to which the archive is complete. */
export interface ArchivedPosition extends WalPosition {
  /** Every commit that was acknowledged by this time (on the primary's clock) is in the archive. */
  readonly atMs: number;
  /** The archive has no gap from this LSN on. */
  readonly sinceLsn: Lsn;
}

/**
 * Returns the LSN from which the archive has no gaps, given that archiving continues at `resumeLsn`. This is normally
 * the recorded `sinceLsn`. If that lies beyond `resumeLsn`, it refers to WAL that the cluster abandoned in a restore to
 * an earlier point, and `resumeLsn` is returned instead.
 *
 * @param recorded The archive's recorded position, or null if the archive is new.
 */
export function computeGaplessStartLsn(recorded: Pick<ArchivedPosition, 'sinceLsn'> | null, resumeLsn: Lsn): Lsn {
  return recorded === null || recorded.sinceLsn > resumeLsn ? resumeLsn : recorded.sinceLsn;
}

/**
 * Returns where to resume streaming from a primary: the start of the segment that holds the last LSN common to the
 * archive and the primary. The timeline is the one that contains this LSN in the primary's history. WAL that was
 * archived beyond the fork point stays in the archive, but its timeline is not continued.
 */
export function findArchiveResumePoint(
  archived: WalPosition,
  primary: WalPosition,
  segmentBytes: number,
): { timeline: number; lsn: Lsn } {
  const commonLsn = findLastCommonLsn(archived, primary);
  const timeline = primary.history.find(({ endLsn }) => endLsn > commonLsn)?.timeline ?? primary.timeline;
  return { timeline, lsn: walSegmentStart(commonLsn, segmentBytes) };
}
