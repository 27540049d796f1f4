// Lists an archive and reads its small objects, to take the inventory of core/src/archive/inventory.ts.

import {
  type ArchivedHistory,
  type BackupFolder,
  backupRecordName,
  findIntactWalStart,
  getBackupIdOfObject,
  type Inventory,
  listKeySamples,
  type ObjectFault,
  parseWalObjectName,
  takeInventory,
  type WalArchiveObject,
} from '@understudy/core/archive';
import { type BackupRecord, type DamageRecord, parseBackupRecord, toArchivedBackup } from './records.ts';
import { type ArchiveStorage, type StoredObject, toObjectFault } from './storage/storage.ts';

/** A listing can miss the parts of the last segment while they are merged, so that gap counts only if it repeats. */
const WAL_LISTING_ATTEMPTS = 3;

export interface ArchiveInventory extends Inventory {
  /** The records that can be read, by the backup's ID. */
  readonly records: ReadonlyMap<string, BackupRecord>;
  /** The objects that are known not to be readable, by name. */
  readonly faults: ReadonlyMap<string, ObjectFault>;
  /** The number of objects that were listed. */
  readonly objectCount: number;
}

/**
 * Throws `ArchiveError` only if the storage or the key file fails as a whole.
 *
 * @param history Must have been read before, so that the listing includes all WAL up to its position.
 */
export async function readInventory(
  storage: ArchiveStorage,
  history: ArchivedHistory,
  damage: DamageRecord,
): Promise<ArchiveInventory> {
  const [{ folders, records, faults }, { wal, objects }] = await Promise.all([
    readBackupFolders(storage),
    listWalUpToPosition(storage, history),
  ]);
  addColdObjects(faults, objects);
  for (const name of damage.walNames) faults.set(name, { state: 'damaged', why: `${name} is damaged` });
  const samples = storage.assertKeyFits ? [...listKeySamples(folders, wal, history.segmentBytes)] : [];
  await Promise.all(
    samples
      .filter(name => !faults.has(name))
      .map(name => storage.assertKeyFits?.(name).catch(error => faults.set(name, toObjectFault(error)))),
  );
  const inventory = takeInventory({ ...history, folders, wal, faults, damagedIds: damage.backupIds });
  const objectCount = folders.reduce((count, { names }) => count + names.length, wal.length);
  return { ...inventory, records, faults, objectCount };
}

/** Lists the objects of the base backups, and reads their records. */
export async function readBackupFolders(storage: ArchiveStorage): Promise<{
  readonly folders: readonly BackupFolder[];
  readonly records: ReadonlyMap<string, BackupRecord>;
  readonly faults: Map<string, ObjectFault>;
}> {
  const objects = await storage.list('base/');
  const records = new Map<string, BackupRecord>();
  const faults = new Map<string, ObjectFault>();
  addColdObjects(faults, objects);
  const readFolder = async (id: string, names: readonly string[]): Promise<readonly BackupFolder[]> => {
    const name = backupRecordName(id);
    try {
      if (names.includes(name) && !faults.has(name)) {
        const content = await storage.read(name);
        // The backup has been deleted since it was listed.
        if (content === null) return [];
        records.set(id, parseBackupRecord(name, content));
      }
    } catch (error) {
      faults.set(name, toObjectFault(error));
    }
    const record = records.get(id);
    return [{ id, names, record: record ? { ...toArchivedBackup(record), pieces: record.pieces } : null }];
  };
  const namesById = Map.groupBy(
    objects.map(({ name }) => name),
    getBackupIdOfObject,
  );
  const folders = await Promise.all(namesById.entries().map(([id, names]) => readFolder(id, names)));
  return { folders: folders.flat(), records, faults };
}

function addColdObjects(faults: Map<string, ObjectFault>, objects: readonly StoredObject[]): void {
  for (const { name, isCold } of objects)
    if (isCold)
      faults.set(name, { state: 'cold', why: `${name} must be restored in the bucket before it can be read` });
}

async function listWalUpToPosition(
  storage: ArchiveStorage,
  { position, segmentBytes }: ArchivedHistory,
): Promise<{ readonly wal: readonly WalArchiveObject[]; readonly objects: readonly StoredObject[] }> {
  for (let attempt = 1; ; attempt += 1) {
    const objects = await storage.list('wal/');
    const wal = objects.flatMap(({ name }) => parseWalObjectName(name, segmentBytes) ?? []);
    const isComplete = position === null || findIntactWalStart(wal, position, segmentBytes) < position.lsn;
    if (isComplete || attempt === WAL_LISTING_ATTEMPTS) return { wal, objects };
  }
}
