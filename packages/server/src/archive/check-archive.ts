// Checks everything in an archive for `understudy backup verify`, without PostgreSQL and without writing anything. The
// cluster's archiver may add, merge and expire objects meanwhile.

import {
  type ArchiveListing,
  findArchiveGaps,
  planRecovery,
  type RecoveryPlan,
  type WalArchiveObject,
} from '@understudy/core/archive';
import { formatErrorWithDetail } from '../postgres/os/errors.ts';
import type { Archive, BackupRecord } from './archive.ts';
import { ArchiveError } from './storage/storage.ts';
import { checkBackupFiles } from './unpack-backup.ts';
import { readArchivedRecords } from './wal-scan.ts';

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
}

/**
 * Checks each file of each base backup against its manifest, each record of the WAL that leads to the newest state, the
 * checksum and length of all other WAL objects, and that the WAL has no gap. Throws `ArchiveError` if the storage or
 * the archive's JSON records cannot be read.
 */
export async function checkArchive(archive: Archive): Promise<ArchiveCheckResult> {
  const backups = await archive.listBackups();
  const listing = await archive.readListing();
  const problems: (string | null)[] = [];
  for (const record of backups) problems.push(await findBackupDamage(archive, record));
  const plan = planLongestRecovery(listing);
  if (plan !== null) problems.push(await findRecordDamage(archive, plan));
  const scanned = new Set(plan?.segments.flatMap(({ parts }) => parts));
  const wal = listing.wal.filter(object => !scanned.has(object));
  for (let i = 0; i < wal.length; i += CONCURRENT_WAL_READS) {
    const batch = wal.slice(i, i + CONCURRENT_WAL_READS);
    problems.push(...(await Promise.all(batch.map(object => findWalDamage(archive, object)))));
  }
  return {
    backups: backups.length,
    files: backups.reduce((sum, { files }) => sum + files, 0),
    walObjects: listing.wal.length,
    problems: [...problems.filter(problem => problem !== null), ...(await findLastingGaps(archive))],
  };
}

async function findBackupDamage(archive: Archive, record: BackupRecord): Promise<string | null> {
  try {
    await checkBackupFiles(archive, record);
    return null;
  } catch (error) {
    if (error instanceof ArchiveError && error.code === 'archive-unreachable') throw error;
    return (await hasExpired(archive, record.id))
      ? null
      : `the base backup ${record.id} is damaged: ${formatErrorWithDetail(error as Error)}`;
  }
}

async function hasExpired(archive: Archive, backupId: string): Promise<boolean> {
  return !(await archive.listBackups()).some(({ id }) => id === backupId);
}

/** Returns the recovery to the newest state from the oldest backup that leads there, or null if none does. */
function planLongestRecovery(listing: ArchiveListing): RecoveryPlan | null {
  for (const backup of listing.backups) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (result.ok) return result.plan;
  }
  return null;
}

async function findRecordDamage(archive: Archive, plan: RecoveryPlan): Promise<string | null> {
  try {
    // The reader checks each record as it yields it.
    for await (const records of readArchivedRecords(archive, plan)) Array.from(records);
    return null;
  } catch (error) {
    if (!(error instanceof ArchiveError) || error.code === 'archive-unreachable') throw error;
    return (await hasExpired(archive, plan.backup.id)) ? null : error.message;
  }
}

async function findWalDamage(archive: Archive, object: WalArchiveObject): Promise<string | null> {
  try {
    const { length } = await archive.readWal(object);
    const expected = Number(object.endLsn - object.startLsn);
    return length === expected ? null : `${object.name} holds ${length} bytes instead of ${expected}`;
  } catch (error) {
    if (!(error instanceof ArchiveError) || error.code === 'archive-unreachable') throw error;
    // An object that has disappeared was merged or has expired. If it was needed, the final listing has a gap.
    return error.code === 'archive-missing' ? null : error.message;
  }
}

async function findLastingGaps(archive: Archive): Promise<readonly string[]> {
  for (let attempt = 1; ; attempt += 1) {
    const gaps = findArchiveGaps(await archive.readListing());
    if (gaps.length === 0 || attempt === LISTING_ATTEMPTS) return gaps;
  }
}
