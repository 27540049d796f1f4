// Reads and checks everything in an archive, without PostgreSQL and without writing anything. The cluster's archiver
// may add, merge and expire objects meanwhile.

import {
  type ArchiveListing,
  applyCleanup,
  type BackupTrouble,
  collectOwnSegments,
  createBackupTrouble,
  describeIncrementalRisk,
  findArchiveGaps,
  historyObjectName,
  type InventoryEntry,
  type ObjectFault,
  planCleanup,
  planRecovery,
  type RecoveryPlan,
  type RetentionPolicy,
  restoreRecordName,
  type WalArchiveObject,
} from '@understudy/core/archive';
import { formatErrorWithDetail } from '@understudy/core/cluster';
import type { Archive } from './archive.ts';
import type { ArchiveInventory } from './inventory.ts';
import type { BackupRecord, DamageRecord } from './records.ts';
import { ArchiveError, isObjectError, toObjectFault } from './storage/storage.ts';
import { checkBackupFiles } from './unpack-backup.ts';
import { checkArchivedRecords, DamagedSegmentError } from './wal-scan.ts';

const CONCURRENT_WAL_READS = 4;
/** A listing can miss WAL objects that the archiver is merging, so a gap counts only if this many listings have one. */
const LISTING_ATTEMPTS = 5;

export interface ArchiveCheckResult {
  readonly backups: number;
  /** The number of files in all base backups. */
  readonly files: number;
  readonly walObjects: number;
  /** The parts that are missing, damaged or lack their key, as clauses without a final period. */
  readonly problems: readonly string[];
  /** What the check could not vouch for, in the same form: backups and WAL in cold storage, and incremental backups. */
  readonly notes: readonly string[];
  readonly damage: DamageRecord;
}

/**
 * Checks each file of each base backup against its manifest, each record of the WAL that leads to the newest state, the
 * checksum and length of all other WAL objects, and that the WAL has no gap. Throws `ArchiveError` if the storage or
 * the archive's position cannot be read.
 *
 * @param policy Leaves out what has expired under it, which the storage's own rules may be deleting piece by piece.
 */
export async function checkArchive(
  archive: Archive,
  signal?: AbortSignal,
  policy: RetentionPolicy | null = null,
): Promise<ArchiveCheckResult> {
  const readKept = async (): Promise<ArchiveInventory> => {
    const all = await archive.readInventory();
    if (policy === null) return all;
    const plan = planCleanup(all, policy, Date.now());
    const entries = all.entries.filter(entry => !plan.expired.includes(entry));
    return { ...all, entries, listing: applyCleanup(all.listing, plan) };
  };
  const inventory = await readKept();
  const { listing } = inventory;
  const troubles = new Map<string, BackupTrouble>();
  const checked: BackupRecord[] = [];
  for (const entry of inventory.entries) {
    const record = inventory.records.get(entry.id);
    const trouble = await checkBackup(archive, entry, record, signal);
    if (trouble) troubles.set(entry.id, trouble);
    else if (record) checked.push(record);
  }
  const walFaults = await checkWal(archive, inventory, signal);
  const damagedWal = new Map(walFaults.entries().filter(([, { state }]) => state === 'damaged'));
  const undamaged = { ...listing, wal: listing.wal.filter(({ name }) => !damagedWal.has(name)) };
  for (const backup of listing.standaloneBackups ?? [])
    if (collectOwnSegments(undamaged, backup) === null)
      troubles.set(backup.id, createBackupTrouble(backup.id, 'damaged', 'WAL from its time is missing or damaged'));

  const select = (isCold: boolean, found: Iterable<BackupTrouble>): readonly string[] =>
    [...found].filter(({ state }) => (state === 'cold') === isCold).map(({ why }) => why);
  const coldWal = select(true, walFaults.values());
  const notes = [
    ...select(true, troubles.values()),
    ...(coldWal.length > 0 ? [`${coldWal.length} WAL files are in cold storage`] : []),
  ];
  const lastColdLsn = listing.wal.reduce(
    (lsn, { name, endLsn }) => (walFaults.get(name)?.state === 'cold' && endLsn > lsn ? endLsn : lsn),
    0n,
  );
  const isAllCold =
    notes.length > 0 && !listing.backups.some(({ id, startLsn }) => !troubles.has(id) && startLsn >= lastColdLsn);
  const problems = new Set([
    ...select(false, troubles.values()),
    ...select(false, walFaults.values()),
    ...(isAllCold ? [`the newest state cannot be restored now: ${notes.at(-1)}`] : []),
    ...(await findLastingGaps(async () => (await readKept()).listing)),
    ...(await checkRecords(archive, listing)),
  ]);
  return {
    backups: checked.length,
    files: checked.reduce((sum, { files }) => sum + files, 0),
    walObjects: listing.wal.length - coldWal.length,
    problems: [...problems],
    notes: [...notes, ...checked.filter(({ basedOn }) => basedOn).map(({ id }) => describeIncrementalRisk(id))],
    damage: {
      backupIds: [...troubles].filter(([, { state }]) => state === 'damaged').map(([id]) => id),
      walNames: [...damagedWal.keys()].sort(),
    },
  };
}

/** Reads a backup again even if it is known to be damaged, because the operator may have repaired it. */
async function checkBackup(
  archive: Archive,
  { id, trouble }: InventoryEntry,
  record: BackupRecord | undefined,
  signal: AbortSignal | undefined,
): Promise<BackupTrouble | null> {
  if (record === undefined) return trouble?.state === 'unfinished' ? null : trouble;
  if (isOutOfReach(trouble)) return trouble;
  try {
    await checkBackupFiles(archive, record, signal);
    return null;
  } catch (error) {
    signal?.throwIfAborted();
    const state = error instanceof ArchiveError ? toObjectFault(error).state : 'damaged';
    const hasExpired = !(await archive.listBackups()).some(each => each.id === id);
    return hasExpired ? null : createBackupTrouble(id, state, formatErrorWithDetail(error as Error));
  }
}

const isOutOfReach = (trouble: BackupTrouble | null | undefined): boolean =>
  trouble?.state === 'cold' || trouble?.state === 'key-missing';

/** Returns the fault of each WAL object that cannot be read, by name. */
async function checkWal(
  archive: Archive,
  { listing, faults: known }: ArchiveInventory,
  signal: AbortSignal | undefined,
): Promise<ReadonlyMap<string, ObjectFault>> {
  const faults = new Map<string, ObjectFault>();
  for (const { name } of listing.wal) if (isOutOfReach(known.get(name))) faults.set(name, known.get(name)!);
  const plan = planLongestRecovery(listing);
  let failure: DamagedSegmentError | null = null;
  try {
    if (plan) await checkArchivedRecords(archive, plan.backup.startLsn, plan.segments, signal);
  } catch (error) {
    if (!(error instanceof DamagedSegmentError)) throw error;
    failure = error;
  }
  if (failure && failure.code !== 'archive-missing')
    for (const { name } of failure.segment.parts) faults.set(name, toObjectFault(failure));
  const scannedSegments = plan?.segments.filter(({ startLsn }) => !failure || startLsn <= failure.segment.startLsn);
  const scanned = new Set(scannedSegments?.flatMap(({ parts }) => parts));
  const wal = listing.wal.filter(object => !scanned.has(object) && !faults.has(object.name));
  const check = async (object: WalArchiveObject): Promise<void> => {
    await archive.readWal(object).catch((error: ArchiveError) => {
      // An object that has disappeared was merged or has expired. If it was needed, the final listing has a gap.
      if (error.code !== 'archive-missing') faults.set(object.name, toObjectFault(error));
    });
  };
  for (let i = 0; i < wal.length; i += CONCURRENT_WAL_READS) {
    signal?.throwIfAborted();
    await Promise.all(wal.slice(i, i + CONCURRENT_WAL_READS).map(check));
  }
  return faults;
}

/** Returns the problems of the timeline histories, and of the records of restores and of the configuration. */
async function checkRecords(
  archive: Archive,
  { histories, inPlaceRestores }: ArchiveListing,
): Promise<readonly string[]> {
  const listed = await Promise.all(['history/', 'set-back/'].map(prefix => archive.storage.list(prefix)));
  const cold = new Set(listed.flat().flatMap(({ name, isCold }) => (isCold ? name : [])));
  const problems = inPlaceRestores
    .filter(({ atMs, timeline }) => atMs === null && !cold.has(restoreRecordName(timeline)))
    .map(({ timeline }) => `${restoreRecordName(timeline)} cannot be read`);
  for (const [timeline, history] of histories)
    if (!cold.has(historyObjectName(timeline)) && (await archive.readHistory(timeline, history)) === null)
      problems.push(`the history file of timeline ${timeline} is missing or damaged`);
  for (const object of await archive.listConfigurations())
    await archive.readConfiguration(object).catch((error: unknown) => {
      if (!isObjectError(error)) throw error;
      // A record that has disappeared has expired.
      if (error.code !== 'archive-missing' && error.code !== 'archive-cold') problems.push(error.message);
    });
  return problems;
}

/** Returns the recovery to the newest state from the oldest backup that leads there, or null if none does. */
function planLongestRecovery(listing: ArchiveListing): RecoveryPlan | null {
  for (const backup of listing.backups.filter(({ trouble }) => !isOutOfReach(trouble))) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (result.ok) return result.plan;
  }
  return null;
}

async function findLastingGaps(readListing: () => Promise<ArchiveListing>): Promise<readonly string[]> {
  for (let attempt = 1; ; attempt += 1) {
    const gaps = findArchiveGaps(await readListing());
    if (gaps.length === 0 || attempt === LISTING_ATTEMPTS) return gaps;
  }
}
