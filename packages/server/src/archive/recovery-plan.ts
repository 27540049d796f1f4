// Helpers for a recovery plan. One estimates the disk space that the restore needs, and one formats the error for a gap
// in the archived WAL.

import type { RecoverySource } from '@understudy/core/archive';
import { formatLsn } from '@understudy/core/cluster';
import type { Archive } from './archive.ts';

/** Returns the error message for a plan that ends at a gap in the WAL. The message has no final period. */
export function formatWalGapError({ segments }: RecoverySource): string {
  const end = formatLsn(segments.at(-1)!.parts.at(-1)!.endLsn);
  return `WAL is missing in the archive after ${end}; you can only go back to moments before that, or after the next base backup`;
}

/**
 * Returns the peak disk usage of a restore in bytes: the base backup plus all WAL after it. The WAL stays on disk until
 * the recovery has finished.
 */
export async function estimateRestoreBytes(archive: Archive, { backup, segments }: RecoverySource): Promise<number> {
  const neededBackups = (await archive.listBackups()).filter(({ id }) => id === backup.id || id === backup.basedOn);
  const bytes = neededBackups.reduce((sum, record) => sum + record.bytes, 0);
  return bytes + segments.length * archive.owner.segmentBytes;
}
