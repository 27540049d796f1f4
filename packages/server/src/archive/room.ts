import type { RecoveryPlan } from '@understudy/core/archive';
import type { Archive } from './archive.ts';

/** Returns the peak disk usage of a restore in bytes: the base backup plus all WAL after it, which is kept until the restored server opens. */
export async function estimateRestoreBytes(archive: Archive, { backup, segments }: RecoveryPlan): Promise<number> {
  const unpacked = (await archive.backups()).filter(({ id }) => id === backup.id || id === backup.basedOn);
  const bytes = unpacked.reduce((sum, record) => sum + record.bytes, 0);
  return bytes + segments.length * archive.owner.segmentBytes;
}
