// Helpers for a recovery plan: the disk space that the restore needs, the record of its backup, and the error for a gap
// in the archived WAL.

import { findWalEnd, type RecoveryPlan, type RecoverySource } from '@understudy/core/archive';
import { formatLsn } from '@understudy/core/cluster';
import type { Archive } from './archive.ts';
import { REPLAY_WINDOW_BYTES } from './bounded-replay.ts';
import type { BackupRecord } from './records.ts';
import { nullIfUnreadable } from './storage/storage.ts';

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
  const ids = backup.basedOn === undefined ? [backup.id] : [backup.id, backup.basedOn];
  const records = await Promise.all(ids.map(id => archive.readBackupRecord(id).catch(nullIfUnreadable)));
  const bytes = records.reduce((sum, record) => sum + (record?.bytes ?? 0), 0);
  return bytes + Math.min(segments.length * archive.owner.segmentBytes, REPLAY_WINDOW_BYTES);
}

/** Returns the record of the plan's backup, or else the newest one of its other sources that can be read, or null. */
export async function findRecordOfPlan(archive: Archive, plan: RecoveryPlan): Promise<BackupRecord | null> {
  for (const { backup } of [plan, ...plan.sources.toReversed()]) {
    const record = await archive.readBackupRecord(backup.id).catch(nullIfUnreadable);
    if (record !== null) return record;
  }
  return null;
}
