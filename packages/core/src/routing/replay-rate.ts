// Measures how fast a replica replays while it is behind, and predicts whether waiting for it will pay.
//
// A replica that keeps up replays only as fast as the primary writes, which says nothing about its speed. The rate is
// therefore measured only between two reports that both fall short of the same position.

import type { Lsn } from '../cluster/lsn.ts';

/** A replica's progress toward a position that a read has needed. */
export interface ReplayProgress {
  readonly targetLsn: Lsn;
  /** The report with which the current measurement began. */
  readonly startLsn: Lsn;
  readonly startedAtMs: number;
  /** The latest rate, or null if none is known. */
  readonly bytesPerMs: number | null;
  /** True if the rate was measured on the way to this target, and false if it comes from the previous target. */
  readonly isMeasured: boolean;
}

/** The shortest time over which a rate is measured. WAL arrives in bursts, so a shorter time would often show none. */
export const replayRateIntervalMs = (freshWaitMs: number): number => freshWaitMs / 2;

/**
 * Returns the progress after a replica has reported `replayedLsn`, or null if the replica has caught up. `neededLsn` is
 * the highest position that a read has needed.
 */
export function advanceReplayProgress(
  progress: ReplayProgress | null,
  replayedLsn: Lsn,
  neededLsn: Lsn,
  nowMs: number,
  intervalMs: number,
): ReplayProgress | null {
  if (replayedLsn >= neededLsn) return null;
  if (progress === null || replayedLsn >= progress.targetLsn || replayedLsn < progress.startLsn) {
    const bytesPerMs = progress?.isMeasured ? progress.bytesPerMs : null;
    return { startLsn: replayedLsn, startedAtMs: nowMs, targetLsn: neededLsn, bytesPerMs, isMeasured: false };
  }
  const elapsedMs = nowMs - progress.startedAtMs;
  if (elapsedMs <= intervalMs) return progress;
  const bytesPerMs = Number(replayedLsn - progress.startLsn) / elapsedMs;
  return { startLsn: replayedLsn, startedAtMs: nowMs, targetLsn: progress.targetLsn, bytesPerMs, isMeasured: true };
}

/** True if the measured rate is too low to replay `bytes` within `timeoutMs`. False if no rate is known. */
export function isReplayLate(progress: ReplayProgress | null, bytes: bigint, timeoutMs: number): boolean {
  return progress !== null && progress.bytesPerMs !== null && Number(bytes) > progress.bytesPerMs * timeoutMs;
}
