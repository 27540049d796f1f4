// Reads and checks everything in an archive, without PostgreSQL and without writing anything. The cluster's archiver
// may add, merge and expire objects meanwhile.

import {
  type ArchiveListing,
  collectOwnSegments,
  findArchiveGaps,
  planRecovery,
  type RecoveryPlan,
  type WalArchiveObject,
} from '@understudy/core/archive';
import { formatErrorWithDetail } from '@understudy/core/cluster';
import type { Archive, BackupRecord, DamageRecord } from './archive.ts';
import { ArchiveError, isDamageError } from './storage/storage.ts';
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
  /** The missing or damaged parts, as clauses without a final period. Empty if the archive is intact. */
  readonly problems: readonly string[];
  readonly damage: DamageRecord;
}

/**
 * Checks each file of each base backup against its manifest, each record of the WAL that leads to the newest state, the
 * checksum and length of all other WAL objects, and that the WAL has no gap. Throws `ArchiveError` if the storage or
 * the archive's JSON records cannot be read.
 */
export async function checkArchive(archive: Archive, signal?: AbortSignal): Promise<ArchiveCheckResult> {
  const { records: backups, unreadableIds } = await archive.readBackupInventory();
  const listing = await archive.readListing();
  const backupProblems = new Map(
    unreadableIds.map(id => [id, `the base backup ${id} is damaged: its backup.json cannot be read`]),
  );
  for (const record of backups) {
    const problem = await findBackupDamage(archive, record, signal);
    if (problem !== null) backupProblems.set(record.id, problem);
  }
  const walProblems = await findDamagedWal(archive, listing, signal);
  const intactWal = listing.wal.filter(({ name }) => !walProblems.has(name));
  for (const backup of listing.standaloneBackups ?? [])
    if (collectOwnSegments({ ...listing, wal: intactWal }, backup) === null)
      backupProblems.set(backup.id, `WAL from the time of the base backup ${backup.id} is missing or damaged`);
  const problems = new Set([...backupProblems.values(), ...walProblems.values(), ...(await findLastingGaps(archive))]);
  for (const [timeline, history] of listing.histories)
    if ((await archive.readHistory(timeline, history)) === null)
      problems.add(`the history file of timeline ${timeline} is missing or damaged`);
  for (const object of await archive.listConfigurations())
    await archive.readConfiguration(object).catch((error: unknown) => {
      if (!isDamageError(error)) throw error;
      // A record that has disappeared has expired.
      if (error.code !== 'archive-missing') problems.add(error.message);
    });
  return {
    backups: backups.length,
    files: backups.reduce((sum, { files }) => sum + files, 0),
    walObjects: listing.wal.length,
    problems: [...problems],
    damage: { backupIds: [...backupProblems.keys()], walNames: [...walProblems.keys()].sort() },
  };
}

/** Returns the problem of each damaged WAL object, by name. */
async function findDamagedWal(
  archive: Archive,
  listing: ArchiveListing,
  signal?: AbortSignal,
): Promise<ReadonlyMap<string, string>> {
  const problems = new Map<string, string>();
  const plan = planLongestRecovery(listing);
  let failure: DamagedSegmentError | null = null;
  try {
    if (plan) await checkArchivedRecords(archive, plan.backup.startLsn, plan.segments, signal);
  } catch (error) {
    if (!(error instanceof DamagedSegmentError)) throw error;
    failure = error;
  }
  if (failure?.code === 'archive-damaged')
    for (const { name } of failure.segment.parts) problems.set(name, failure.message);
  const scannedSegments = plan?.segments.filter(({ startLsn }) => !failure || startLsn <= failure.segment.startLsn);
  const scanned = new Set(scannedSegments?.flatMap(({ parts }) => parts));
  const wal = listing.wal.filter(object => !scanned.has(object));
  const check = async (object: WalArchiveObject): Promise<void> => {
    await archive.readWal(object).catch((error: unknown) => {
      if (!isDamageError(error)) throw error;
      // An object that has disappeared was merged or has expired. If it was needed, the final listing has a gap.
      if (error.code !== 'archive-missing') problems.set(object.name, error.message);
    });
  };
  for (let i = 0; i < wal.length; i += CONCURRENT_WAL_READS) {
    signal?.throwIfAborted();
    await Promise.all(wal.slice(i, i + CONCURRENT_WAL_READS).map(check));
  }
  return problems;
}

async function findBackupDamage(archive: Archive, record: BackupRecord, signal?: AbortSignal): Promise<string | null> {
  try {
    await checkBackupFiles(archive, record, signal);
    return null;
  } catch (error) {
    signal?.throwIfAborted();
    if (error instanceof ArchiveError && ['archive-unreachable', 'archive-key'].includes(error.code)) throw error;
    const hasExpired = !(await archive.listBackups()).some(({ id }) => id === record.id);
    return hasExpired ? null : `the base backup ${record.id} is damaged: ${formatErrorWithDetail(error as Error)}`;
  }
}

/** Returns the recovery to the newest state from the oldest backup that leads there, or null if none does. */
function planLongestRecovery(listing: ArchiveListing): RecoveryPlan | null {
  for (const backup of listing.backups) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (result.ok) return result.plan;
  }
  return null;
}

async function findLastingGaps(archive: Archive): Promise<readonly string[]> {
  for (let attempt = 1; ; attempt += 1) {
    const gaps = findArchiveGaps(await archive.readListing());
    if (gaps.length === 0 || attempt === LISTING_ATTEMPTS) return gaps;
  }
}
