// Reads the records of archived WAL, to find where a recovery must stop and which transactions dropped objects.

import {
  type ArchivedBackup,
  type ArchiveListing,
  type ClockStep,
  collectSegments,
  findWalEnd,
  planRecovery,
  type RecoveryPlan,
  type RecoverySegment,
  type RecoverySource,
  type RecoveryTarget,
  StopRecordFinder,
  type TargetPassage,
  wasClockSetBack,
} from '@understudy/core/archive';
import { formatLsn, type Lsn } from '@understudy/core/cluster';
import { findWrongDatabaseCopy, type WalRecord, WalRecordReader } from '@understudy/core/wal';
import { pollUntil } from '@understudy/os';
import type { Archive } from './archive.ts';
import { formatWalGapError } from './recovery-plan.ts';
import { ArchiveError, isObjectError } from './storage/storage.ts';

/** Number of segments that are fetched concurrently. */
const FETCH_BATCH_SIZE = 4;
/** How long a backup waits for its WAL while the archive does not advance. */
export const WAL_TIMEOUT_MS = 300_000;
const LISTING_INTERVAL_MS = 1_000;

/** A segment has disappeared, cannot be read or unpacked, or has an invalid record. */
export class DamagedSegmentError extends ArchiveError {
  readonly segment: RecoverySegment;

  constructor(segment: RecoverySegment, { code, message }: Pick<ArchiveError, 'code' | 'message'>) {
    super(code, message);
    this.segment = segment;
  }
}

/**
 * Yields the records from `fromLsn` on, segment by segment. The caller must read all records of a segment before it
 * asks for the next segment. Throws `DamagedSegmentError` on reaching damage, and other `ArchiveError`s.
 */
async function* readArchivedRecords(
  archive: Archive,
  fromLsn: Lsn,
  allSegments: readonly RecoverySegment[],
): AsyncGenerator<Iterable<WalRecord>> {
  const segments = allSegments.filter(({ lastPart }) => lastPart.endLsn > fromLsn);
  const reader = new WalRecordReader(fromLsn, archive.owner.segmentBytes, archive.owner.systemId);
  for (let batchStart = 0; batchStart < segments.length; batchStart += FETCH_BATCH_SIZE) {
    const batch = segments.slice(batchStart, batchStart + FETCH_BATCH_SIZE);
    const results = await Promise.allSettled(batch.map(segment => archive.readSegment(segment)));
    for (const [i, result] of results.entries()) {
      const segment = batch[i]!;
      if (result.status === 'rejected')
        throw isObjectError(result.reason) ? new DamagedSegmentError(segment, result.reason) : result.reason;
      yield reader.read(result.value, segment.startLsn);
      if (!reader.hasStopped || reader.lsn >= findWalEnd({ segments })) continue;
      const message = `${segment.name} has an invalid record at ${formatLsn(reader.lsn)}`;
      throw new DamagedSegmentError(segment, { code: 'archive-damaged', message });
    }
  }
}

/** Checks every record from `fromLsn` to the end of the segments. Throws like `readArchivedRecords`. */
export async function checkArchivedRecords(
  archive: Archive,
  fromLsn: Lsn,
  segments: readonly RecoverySegment[],
  signal?: AbortSignal,
): Promise<void> {
  for await (const records of readArchivedRecords(archive, fromLsn, segments)) {
    signal?.throwIfAborted();
    // The reader checks each record as it yields it.
    Array.from(records);
  }
}

/** Waits for the WAL of a backup, and applies `findWrongDatabaseCopy`. Throws `archive-gap` if it does not arrive. */
export async function findWrongCopyInBackup(
  archive: Archive,
  backup: ArchivedBackup,
  major: number,
  signal: AbortSignal,
): Promise<string | null> {
  for (let walEndLsn = 0n; ;) {
    const readLonger = async () => {
      const source = collectSegments(await archive.readWalListing(), backup, backup.timeline);
      return source.segments.length > 0 && findWalEnd(source) > walEndLsn ? source : null;
    };
    const source = await pollUntil(readLonger, { timeoutMs: WAL_TIMEOUT_MS, intervalMs: LISTING_INTERVAL_MS, signal });
    if (source === null) throw new ArchiveError('archive-gap', 'the WAL that the backup needs has not arrived');
    walEndLsn = findWalEnd(source);
    if (walEndLsn >= backup.endLsn)
      return await findWrongDatabaseCopy(
        readArchivedRecords(archive, backup.startLsn, source.segments),
        backup.endLsn,
        major,
      );
  }
}

/**
 * Finds where a recovery to a point in time must stop. The first later transaction may carry a wrong time, so the
 * search covers the WAL between the backups around the target, and all WAL if the backups' times are out of order.
 *
 * @throws `archive-gap` if WAL from before the target may be missing, or if the clock showed the target twice. Also
 *   throws other `ArchiveError`s.
 */
export async function findStopRecord(
  archive: Archive,
  plan: RecoveryPlan,
  target: Extract<RecoveryTarget, { kind: 'time' }>,
  signal?: AbortSignal,
): Promise<TargetPassage & { readonly clockStep: ClockStep | null }> {
  const { sources, endAtMs } = plan;
  const times = sources.map(({ backup }) => backup.endedAtMs);
  const isInOrder = times.every((atMs, i) => !wasClockSetBack(atMs, times[i + 1] ?? endAtMs));
  const finder = new StopRecordFinder(target);
  for (let i = isInOrder ? times.findLastIndex(atMs => atMs <= target.atMs) : 0; i < sources.length; i += 1) {
    const next = sources[i + 1]?.backup;
    const failure = await scanSource(archive, sources[i]!, next?.endLsn ?? null, finder, signal);
    if (failure || !next) finder.addWalEnd(next?.endedAtMs ?? endAtMs, failure);
    if (isInOrder && finder.isPastTarget) break;
  }
  // An archive may end while the clock is still ahead.
  finder.addWalEnd(Date.now());
  const { passages, clockStep } = finder.conclude();
  for (const { failure } of passages) if (failure) throw failure;
  if (passages[0] && !passages[1]) return { ...passages[0], clockStep };
  const choices = passages.map(({ stopLsn }) => (stopLsn === null ? 'latest' : formatLsn(stopLsn)));
  throw new ArchiveError(
    'archive-gap',
    `the primary's clock was set back, and showed this time more than once; name one of these moments instead: ${choices.join(', ')}`,
  );
}

/** Gives the finder a backup and its records up to `endLsn`. Returns the reason if the WAL breaks off before that. */
async function scanSource(
  archive: Archive,
  source: RecoverySource,
  endLsn: Lsn | null,
  finder: StopRecordFinder,
  signal: AbortSignal | undefined,
): Promise<ArchiveError | undefined> {
  finder.addBackupEnd(source.backup.endedAtMs);
  try {
    for await (const records of readArchivedRecords(archive, source.backup.endLsn, source.segments)) {
      signal?.throwIfAborted();
      for (const record of records) {
        if (endLsn !== null && record.lsn >= endLsn) return undefined;
        finder.add(record);
      }
    }
  } catch (error) {
    if (isObjectError(error)) return error;
    throw error;
  }
  return source.endsAtGap ? new ArchiveError('archive-gap', formatWalGapError(source)) : undefined;
}

/**
 * Yields the archived records in sections, each from the end of one base backup to the end of the next, starting with
 * the newest. A recent mistake is therefore found without reading the whole archive. `sinceMs` is the section's start.
 */
export function* listSectionsNewestFirst(
  archive: Archive,
  listing: ArchiveListing,
): Generator<{
  readonly sinceMs: number;
  readonly read: (add: (record: WalRecord) => void, signal: AbortSignal) => Promise<void>;
}> {
  let oldestScannedLsn: bigint | null = null;
  for (const backup of listing.backups.toSorted((a, b) => Number(b.endLsn - a.endLsn))) {
    const result = planRecovery({ ...listing, backups: [backup] }, { kind: 'newest' });
    if (!result.ok || backup.trouble) continue;
    const endLsn = oldestScannedLsn;
    const segments = result.plan.segments.filter(({ startLsn }) => endLsn === null || startLsn <= endLsn);
    const read = async (add: (record: WalRecord) => void, signal: AbortSignal): Promise<void> => {
      for await (const records of readArchivedRecords(archive, backup.endLsn, segments)) {
        signal.throwIfAborted();
        for (const record of records) if (endLsn === null || record.lsn < endLsn) add(record);
      }
    };
    yield { sinceMs: backup.endedAtMs, read };
    oldestScannedLsn = backup.endLsn;
  }
}
