// Decides from an inventory which moments can be restored, and whether a loss calls for a new base backup.

import { formatLsn, maxLsn } from '../cluster/index.ts';
import { isBackupUsable } from './backup-schedule.ts';
import type { Inventory, InventoryEntry } from './inventory.ts';
import type { ArchivedPosition } from './position.ts';
import type { ArchivedBackup } from './recovery-plan.ts';

export interface BackupAssessment {
  /** The backups from which every later moment up to the position can be restored, in the order taken. */
  readonly usable: readonly ArchivedBackup[];
  /** Those of `usable` that have not expired. */
  readonly kept: readonly ArchivedBackup[];
  /**
   * The IDs of the kept backups that are damaged, lack a key or are followed by a gap. A new backup `replaces` them.
   */
  readonly lostIds: readonly string[];
  /** A clause about a loss that no backup has made up for yet, or null if there is none. */
  readonly loss: string | null;
  /** The position, with the `sinceLsn` that the inventory supports. */
  readonly position: ArchivedPosition;
}

/**
 * @param windowIds See `listWindowIds`. A backup that has left the window may be in any state, because the storage's
 *   own rules may be expiring it.
 * @param recorded May be newer than the inventory.
 */
export function assessBackups(
  { entries, listing, readableSinceLsn, brokenRestore }: Inventory,
  windowIds: ReadonlySet<string>,
  recorded: ArchivedPosition,
): BackupAssessment {
  const position = { ...recorded, sinceLsn: maxLsn(recorded.sinceLsn, readableSinceLsn) };
  // The WAL of a backup that has just ended arrives within seconds.
  const intact = listing.backups.filter(({ trouble }) => trouble === undefined || trouble.state === 'unfinished');
  const firstTimeline = brokenRestore?.timeline ?? 0;
  const usable = intact.filter(backup => isBackupUsable(backup, position) && backup.timeline >= firstTimeline);
  const findLoss = ({ id, trouble, backup, isStandalone }: InventoryEntry): string | null => {
    // Cold storage is the operator's choice. If it leaves no usable backup, a new one is due anyway.
    if (trouble?.state === 'unfinished' || trouble?.state === 'cold') return null;
    if (isStandalone) return trouble?.why ?? null;
    // A new backup does nothing for a history that the cluster has left.
    if (!windowIds.has(id) || (backup && !isBackupUsable(backup, { ...position, sinceLsn: 0n }))) return null;
    if (trouble) return trouble.why;
    if (usable.includes(backup!)) return null;
    return backup!.timeline < firstTimeline
      ? brokenRestore!.why
      : `archived WAL before ${formatLsn(position.sinceLsn)} is missing or cannot be read`;
  };
  const losses = entries.map(entry => ({ id: entry.id, why: findLoss(entry) })).filter(({ why }) => why !== null);
  const replacedIds = new Set(intact.flatMap(({ replaces = [] }) => replaces));
  const loss = losses.find(({ id }) => !replacedIds.has(id))?.why ?? null;
  const kept = usable.filter(({ id }) => windowIds.has(id));
  return { usable, kept, lostIds: losses.map(({ id }) => id), loss, position };
}
