// Deletes what has expired from an archive. An object that the storage refuses to delete does not hold up the others.

import {
  type CleanupPlan,
  configurationObjectName,
  findExpiredConfigurations,
  type Inventory,
  type InventoryEntry,
} from '@understudy/core/archive';
import type { Archive } from './archive.ts';
import { removeDespiteRefusals } from './storage/storage.ts';

/**
 * Carries out the plan until the signal aborts, and labels the backups of earlier releases. Calls `onExpired` for each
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
  const runEach =
    <T>(items: readonly T[], step: (item: T) => Promise<void>) =>
    () =>
      removeDespiteRefusals(
        items
          .values()
          .filter(() => !signal.aborted)
          .map(item => () => step(item)),
      );
  // Backups go before anything is written, because the storage may be full.
  await removeDespiteRefusals([
    runEach(plan.abandoned, ({ id }) => archive.removeBackup(id)),
    runEach(plan.expired, entry => archive.removeBackup(entry.id).then(() => onExpired(entry))),
    runEach(plan.newStandaloneBackups, ({ id }) => archive.markStandalone(id)),
    runEach(plan.wal, ({ name }) => storage.remove(name)),
    runEach(configurations, object => storage.remove(configurationObjectName(object))),
    runEach(unlabelled, backup => archive.putLabel(backup)),
  ]);
}
