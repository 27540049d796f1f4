// The archiver's inventory of the archive, built from listings and from the recorded damage.

import { isDeepStrictEqual } from 'node:util';
import {
  type ArchivedBackup,
  type ArchivedPosition,
  assessBackups,
  type BackupAssessment,
  findIntactWalStart,
} from '@understudy/core/archive';
import { type Lsn, maxLsn } from '@understudy/core/cluster';
import { type Archive, toArchivedBackup } from './archive.ts';

/** The WAL is listed again after this time for each object, which is about one request to a bucket in a minute. */
const LISTING_INTERVAL_PER_OBJECT_MS = 60;
const MAX_LISTING_INTERVAL_MS = 3_600_000;
/** A listing can miss objects that are being merged or have just expired, so a loss counts only if it repeats. */
const LISTING_ATTEMPTS = 3;

type SizedBackup = ArchivedBackup & { readonly bytes: number };

export interface ArchiveInventory {
  /** In the order in which they were taken, and without the standalone ones. */
  readonly backups: readonly SizedBackup[];
  readonly damagedIds: readonly string[];
  /** Null until the WAL has been listed. The result holds for `inputs`, until a time on the monotonic clock. */
  readonly wal: { readonly intactSinceLsn: Lsn; readonly inputs: unknown; readonly validUntilMs: number } | null;
}

export const EMPTY_INVENTORY: ArchiveInventory = { backups: [], damagedIds: [], wal: null };

/** Assesses the backups, and returns the position with the `sinceLsn` that the listing supports. */
export function assessInventory(
  { backups, damagedIds, wal }: ArchiveInventory,
  recorded: ArchivedPosition,
): BackupAssessment<SizedBackup> & { readonly position: ArchivedPosition } {
  const position = { ...recorded, sinceLsn: maxLsn(recorded.sinceLsn, wal?.intactSinceLsn ?? 0n) };
  return { ...assessBackups(backups, damagedIds, position), position };
}

/** Lists the backups, and the WAL unless the previous listing is recent. Throws `ArchiveError`. */
export async function readInventory(archive: Archive, previous: ArchiveInventory): Promise<ArchiveInventory> {
  for (let attempt = 1, { wal } = previous; ; attempt += 1, wal = null) {
    const position = await archive.readPosition();
    const { records, unreadableIds, incompleteIds, standaloneIds } = await archive.readBackupInventory();
    const { backupIds, walNames } = await archive.readDamageRecord();
    const backups = records
      .filter(({ id }) => !standaloneIds.includes(id))
      .map(record => ({ ...toArchivedBackup(record), bytes: record.bytes }));
    const ids = records.map(({ id }) => id);
    const damagedIds = [...unreadableIds, ...ids.filter(id => incompleteIds.includes(id) || backupIds.includes(id))];
    if (position === null) return { backups, damagedIds, wal: null };
    const inputs = [position.timeline, position.sinceLsn, ids, walNames];
    if (wal !== null && performance.now() < wal.validUntilMs && isDeepStrictEqual(inputs, wal.inputs))
      return { backups, damagedIds, wal };
    const objects = (await archive.listWal(null)).filter(({ name }) => !walNames.includes(name));
    const intactSinceLsn = findIntactWalStart(objects, position, archive.owner.segmentBytes);
    const validUntilMs =
      performance.now() + Math.min(objects.length * LISTING_INTERVAL_PER_OBJECT_MS, MAX_LISTING_INTERVAL_MS);
    const inventory = { backups, damagedIds, wal: { intactSinceLsn, inputs, validUntilMs } };
    if (attempt === LISTING_ATTEMPTS || assessInventory(inventory, position).loss === null) return inventory;
  }
}
