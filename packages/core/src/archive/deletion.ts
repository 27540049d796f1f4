// Decides what may be deleted from an archive: by its cleanup, or by `understudy backup delete`.

import { mayBeRunningElsewhere } from './backup-schedule.ts';
import type { Inventory, InventoryEntry } from './inventory.ts';
import {
  type ArchivedBackup,
  type ArchiveListing,
  collectSegments,
  findWalEnd,
  isBackupOnTimelineHistory,
} from './recovery-plan.ts';
import { findExpiredObjects, listBackupsInWindow, type RetentionPolicy } from './retention.ts';
import type { WalArchiveObject } from './wal-names.ts';

export interface CleanupPlan {
  /** The backups that have expired, in the order in which they must be deleted. */
  readonly expired: readonly InventoryEntry[];
  /** The backups that nobody will finish. */
  readonly abandoned: readonly InventoryEntry[];
  /** The backups that stay without the WAL after them. They must be marked before any of `wal` is deleted. */
  readonly newStandaloneBackups: readonly ArchivedBackup[];
  readonly wal: readonly WalArchiveObject[];
  /** The backups whose records of the configuration stay, or null if all records stay. */
  readonly retained: readonly ArchivedBackup[] | null;
}

/**
 * Returns the IDs of the backups within the retention window, and of the last usable one before it. A backup whose time
 * is not known is placed by its ID.
 */
export function listWindowIds(
  { entries, listing }: Inventory,
  policy: RetentionPolicy,
  nowMs: number,
): ReadonlySet<string> {
  const { backups, isFull } = listBackupsInWindow(listing, policy, nowMs);
  const ids = backups.map(({ id }) => id);
  const unplaced = entries.filter(
    ({ id, backup, isStandalone }) => !backup && !isStandalone && (!isFull || id > ids[0]!),
  );
  return new Set([...ids, ...unplaced.map(({ id }) => id)]);
}

/** Plans a cleanup. The caller must not be taking a backup itself. */
export function planCleanup(inventory: Inventory, policy: RetentionPolicy, nowMs: number): CleanupPlan {
  const { entries, listing } = inventory;
  const { backups, wal, newStandaloneBackups } = findExpiredObjects(listing, policy, nowMs);
  const windowIds = listWindowIds(inventory, policy, nowMs);
  const unplaced = entries.filter(({ backup }) => backup === null);
  const keepsPeriods = Object.values(policy.periodCounts ?? {}).some(count => count > 0);
  // Such a backup cannot be taken again, so it stays until it can be read or the operator deletes it. Its WAL and its
  // configuration are among the old ones, which therefore stay too.
  const mayBeLongRetained = ({ isStandalone, trouble }: InventoryEntry): boolean =>
    isStandalone || (keepsPeriods && trouble!.state !== 'damaged');
  const unreadable = unplaced.filter(({ trouble }) => trouble!.state !== 'unfinished');
  const keepsOldObjects = unreadable.some(entry => !windowIds.has(entry.id) && mayBeLongRetained(entry));
  const firstLsn = keepsOldObjects ? (listing.backups[0]?.startLsn ?? 0n) : 0n;
  return {
    expired: [
      ...backups.map(backup => entries.find(entry => entry.backup === backup)!),
      ...unreadable.filter(entry => !windowIds.has(entry.id) && !mayBeLongRetained(entry)),
    ],
    abandoned: unplaced.filter(entry => !unreadable.includes(entry) && !mayBeRunningElsewhere(entry.id, nowMs)),
    newStandaloneBackups,
    wal: wal.filter(({ endLsn }) => endLsn > firstLsn),
    retained: keepsOldObjects
      ? null
      : entries.flatMap(({ backup }) => (backup && !backups.includes(backup) ? backup : [])),
  };
}

/** Returns why the retention window needs the backup, as a clause, or null if every moment stays restorable. */
export function findObstacleToDeletion(
  { listing, readableWal }: Inventory,
  { id, backup, trouble }: InventoryEntry,
  windowIds: ReadonlySet<string>,
): string | null {
  const dependent = listing.backups.find(({ basedOn }) => basedOn === id);
  if (dependent) return `the incremental backup ${dependent.id} depends on it`;
  if (!windowIds.has(id) || trouble?.state === 'damaged' || (!backup && trouble?.state === 'unfinished')) return null;
  if (backup === null) return 'it cannot be read now, and may be the only one for some moments within backups.keep';
  const leadsToItsEnd = (earlier: ArchivedBackup): boolean => {
    if (earlier.trouble || !windowIds.has(earlier.id) || earlier.endLsn > backup.endLsn) return false;
    if (!isBackupOnTimelineHistory(listing, earlier, backup.timeline)) return false;
    const source = collectSegments({ ...listing, wal: readableWal }, earlier, backup.timeline);
    return source.segments.length > 0 && findWalEnd(source) >= backup.endLsn;
  };
  return listing.backups.slice(0, listing.backups.indexOf(backup)).findLast(leadsToItsEnd)
    ? null
    : 'no earlier backup within backups.keep leads to the moments that follow it';
}

/** Returns the listing as it is after the cleanup. */
export function applyCleanup(
  listing: ArchiveListing,
  { expired, newStandaloneBackups, wal }: CleanupPlan,
): ArchiveListing {
  const stays = ({ id }: ArchivedBackup): boolean => !expired.some(entry => entry.id === id);
  const expiredWal = new Set(wal);
  return {
    ...listing,
    backups: listing.backups.filter(backup => stays(backup) && !newStandaloneBackups.includes(backup)),
    standaloneBackups: [...(listing.standaloneBackups ?? []).filter(stays), ...newStandaloneBackups],
    wal: listing.wal.filter(object => !expiredWal.has(object)),
  };
}
