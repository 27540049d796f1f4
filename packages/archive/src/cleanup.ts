// Deletes what has expired from an archive. An object that the storage refuses to delete does not hold up the others.

import {
  backupLabelName,
  type CleanupPlan,
  configurationObjectName,
  findExpiredConfigurations,
  type Inventory,
  type InventoryEntry,
} from '@understudy/core/archive';
import type { Archive } from './archive.ts';
import { removeDespiteRefusals } from './storage/storage.ts';

/**
 * Carries out the plan until the signal aborts, and labels the backups that stay. Calls `onExpired` for each
 * expired backup that it has deleted. Throws `ArchiveError`.
 */
export async function cleanUpArchive(
  archive: Archive,
  inventory: Inventory,
  plan: CleanupPlan,
  onExpired: (entry: InventoryEntry) => void,
  signal: AbortSignal,
): Promise<void> {
  const configurations = findExpiredConfigurations(await archive.listConfigurations(), plan.retained ?? []);
  const unlabelled = inventory.entries.flatMap(entry => {
    const { backup, trouble, hasLabel } = entry;
    return backup && !hasLabel && !backup.basedOn && trouble?.state !== 'damaged' && !plan.expired.includes(entry)
      ? backup
      : [];
  });
  const { storage } = archive;
  // Backups go before anything is written, because the storage may be full.
  const steps = [
    ...plan.abandoned.map(entry => () => archive.removeBackup(entry.id)),
    ...plan.expired.map(entry => () => archive.removeBackup(entry.id).then(() => onExpired(entry))),
    ...plan.newStandaloneBackups.map(backup => () => archive.markStandalone(backup.id)),
    ...plan.wal.map(object => () => storage.remove(object.name)),
    ...configurations.map(object => () => storage.remove(configurationObjectName(object))),
    ...unlabelled.map(backup => () => storage.replace(backupLabelName(backup), Buffer.alloc(0))),
  ];
  await removeDespiteRefusals(steps.values().filter(() => !signal.aborted));
}
