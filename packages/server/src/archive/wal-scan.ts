// Reads the records of archived WAL, to find where a recovery must stop and which transactions dropped tables.

import {
  type ArchiveListing,
  planRecovery,
  type RecoveryPlan,
  type RecoveryTarget,
  StopRecordFinder,
} from '@understudy/core/archive';
import { formatLsn } from '@understudy/core/cluster';
import { decodeTransactionRecord, type TransactionRecord, type WalRecord, WalRecordReader } from '@understudy/core/wal';
import type { Archive } from './archive.ts';
import { formatWalGapError } from './recovery-plan.ts';
import { ArchiveError } from './storage/storage.ts';

/** Number of segments that are fetched concurrently. */
const FETCH_BATCH_SIZE = 4;

/**
 * Yields the records after the plan's base backup, segment by segment. The caller must read all records of a segment
 * before it asks for the next segment. Throws `archive-damaged` on reaching an invalid record before the end of the
 * plan's WAL, and other `ArchiveError`s.
 */
export async function* readArchivedRecords(
  archive: Archive,
  { backup, segments }: Pick<RecoveryPlan, 'backup' | 'segments'>,
): AsyncGenerator<Iterable<WalRecord>> {
  const reader = new WalRecordReader(backup.endLsn, archive.owner.segmentBytes, archive.owner.systemId);
  for (let batchStart = 0; batchStart < segments.length; batchStart += FETCH_BATCH_SIZE) {
    const batch = segments.slice(batchStart, batchStart + FETCH_BATCH_SIZE);
    const contents = await Promise.all(batch.map(segment => archive.readSegment(segment)));
    for (const [i, { startLsn, name }] of batch.entries()) {
      yield reader.read(contents[i]!, startLsn);
      if (reader.hasStopped && reader.lsn < segments.at(-1)!.parts.at(-1)!.endLsn)
        throw new ArchiveError('archive-damaged', `${name} has an invalid record at ${formatLsn(reader.lsn)}`);
    }
  }
}

/**
 * Finds where a recovery to a point in time must stop. Throws `archive-gap` if WAL from before the target may be
 * missing, and other `ArchiveError`s.
 *
 * @param onSegment Called after each segment. If it throws, the search ends with that error.
 */
export async function findStopRecord(
  archive: Archive,
  plan: RecoveryPlan,
  target: Extract<RecoveryTarget, { kind: 'time' }>,
  onSegment: () => void,
): Promise<Pick<StopRecordFinder, 'stopLsn' | 'firstLaterTransaction'>> {
  const finder = new StopRecordFinder(target);
  for await (const records of readArchivedRecords(archive, plan)) {
    for (const record of records) {
      finder.add(record);
      if (finder.firstLaterTransaction !== null) return finder;
    }
    onSegment();
  }
  if (plan.endsAtGap) throw new ArchiveError('archive-gap', formatWalGapError(plan));
  return finder;
}

/**
 * Yields the commits that removed table files, newest first, back to the start of the archive. The WAL is read in
 * sections, each from one base backup to the next, starting with the newest section. A recent mistake is therefore
 * found without reading the whole archive.
 */
export async function* findTableDropsNewestFirst(
  archive: Archive,
  listing: ArchiveListing,
): AsyncGenerator<TransactionRecord> {
  let oldestScannedLsn: bigint | null = null;
  for (const backup of listing.backups.toSorted((a, b) => b.endedAtMs - a.endedAtMs)) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (!result.ok) continue;
    const endLsn = oldestScannedLsn;
    const segments = result.plan.segments.filter(({ startLsn }) => endLsn === null || startLsn <= endLsn);
    const drops = await findTableDrops(archive, { backup, segments });
    yield* drops.filter(({ lsn }) => endLsn === null || lsn < endLsn).toReversed();
    oldestScannedLsn = backup.endLsn;
  }
}

async function findTableDrops(
  archive: Archive,
  plan: Pick<RecoveryPlan, 'backup' | 'segments'>,
): Promise<readonly TransactionRecord[]> {
  const drops: TransactionRecord[] = [];
  for await (const records of readArchivedRecords(archive, plan))
    for (const record of records) {
      const transaction = decodeTransactionRecord(record);
      if (transaction && transaction.removedFiles.length > 0) drops.push(transaction);
    }
  return drops;
}
