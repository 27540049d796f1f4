// Helpers for a recovery plan. One estimates the disk space that the restore needs, and one formats the error for a gap
// in the archived WAL.

import { findWalEnd, type RecoverySource } from '@understudy/core/archive';
import { formatLsn } from '@understudy/core/cluster';
import type { Archive } from './archive.ts';
import { REPLAY_WINDOW_BYTES } from './bounded-replay.ts';

/** Returns the error message for a plan that ends at a gap in the WAL. The message has no final period. */
export function formatWalGapError(source: RecoverySource): string {
  const end = formatLsn(findWalEnd(source));
  return `WAL is missing in the archive after ${end}; you can only go back to moments before that, or after the next base backup`;
}

/**
 * Returns the disk space that a restore needs at least, in bytes: the base backup and a window of WAL. How much data
 * the WAL adds is not known.
 */
export async function estimateRestoreBytes(archive: Archive, { backup, segments }: RecoverySource): Promise<number> {
  const neededBackups = (await archive.listBackups()).filter(({ id }) => id === backup.id || id === backup.basedOn);
  const bytes = neededBackups.reduce((sum, record) => sum + record.bytes, 0);
  return bytes + Math.min(segments.length * archive.owner.segmentBytes, REPLAY_WINDOW_BYTES);
}
