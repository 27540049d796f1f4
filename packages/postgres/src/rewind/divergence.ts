// The analysis phase of a rewind. The "source" is the current primary, and the "fork" is the position at which the
// stopped server's WAL diverges from the source's WAL. This phase finds the fork and the last checkpoint before it,
// reads the diverged WAL, and checks that rewinding is safe.

import { join } from 'node:path';
import { findLastCommonLsn, formatLsn, type Lsn, wholeTimeline } from '@understudy/core/cluster';
import type { WalRecord } from '@understudy/core/wal';
import { exists } from '@understudy/os';
import { type ControlFile, readControlFile } from '../formats/control-file.ts';
import { readDataFilesTimeline, readTimelineHistory } from '../formats/timeline-files.ts';
import { WalDirectory } from '../formats/wal-reader.ts';
import {
  assertNotCommitOfPreCheckpointXid,
  assertReplayableAfterRewind,
  decodeKnownRecord,
  isCheckpointRecord,
  RelationChangeCollector,
  type RelationChanges,
  rewindImpossibleError,
} from './changes.ts';
import type { RewindSource } from './source.ts';

/** Where a stopped server diverged from the source, and what the stopped server changed afterwards. */
export interface Divergence {
  readonly forkLsn: Lsn;
  /** The last checkpoint before the fork. Replay restarts from its redo position. */
  readonly checkpointLsn: Lsn;
  readonly checkpointTimeline: number;
  /** The next transaction ID to be assigned, as recorded in the checkpoint at `checkpointLsn`. */
  readonly checkpointXid: number;
  readonly redoLsn: Lsn;
  readonly changes: RelationChanges;
}

/** The offset of fullPageWrites in struct CheckPoint (pg_control.h). */
const FULL_PAGE_WRITES_OFFSET = 16;

/**
 * Determines the divergence from the stopped server's WAL. Blocks changed between the checkpoint and the fork need not
 * be collected, because replay overwrites each with its full-page image. Throws `rewind-impossible`.
 */
export async function analyzeDivergence(directory: string, major: number, source: RewindSource): Promise<Divergence> {
  const control = await readControlFile(directory);
  const { recovery } = control;
  if (control.systemId !== source.systemId) throw rewindImpossibleError('the source belongs to another cluster');
  if (recovery === null) throw rewindImpossibleError('pg_control of this release of PostgreSQL is not known');
  if (recovery.hasChecksums !== source.hasChecksums)
    throw rewindImpossibleError('only one of the two has data checksums');
  if (!recovery.walLogHints && !source.hasChecksums)
    throw rewindImpossibleError('it has neither data checksums nor wal_log_hints');
  if (recovery.isWithinBackup || (await exists(join(directory, 'backup_label'))))
    throw rewindImpossibleError('it never became consistent');
  const timeline = await readDataFilesTimeline(directory, control);
  const history = await readTimelineHistory(directory, timeline);
  if (timeline === source.timeline) throw rewindImpossibleError('it is on the timeline of the source');
  // Recovery would aim for the timeline of the last checkpoint in pg_control (InitWalRecovery in xlogrecovery.c).
  if (timeline > source.timeline) throw rewindImpossibleError('it is on a higher timeline than the source');
  const forkLsn = findLastCommonLsn(wholeTimeline({ timeline, history }), wholeTimeline(source));

  const wal = new WalDirectory(
    join(directory, 'pg_wal'),
    [...history, { timeline, endLsn: null }],
    control.systemId,
    source.walSegmentBytes,
  );
  const checkpoint = await findCheckpointBefore(wal, control, forkLsn);
  const { data } = decodeKnownRecord(checkpoint, major);
  if (data.getUint8(FULL_PAGE_WRITES_OFFSET) !== 1) throw rewindImpossibleError('it ran without full_page_writes');

  const [redoLsn, checkpointXid] = [data.getBigUint64(0, true), data.getUint32(recovery.nextXidOffset, true)];
  const changes = new RelationChangeCollector(major, checkpointXid);
  let endLsn = redoLsn;
  for await (const record of wal.readRecords(redoLsn)) {
    if (record.lsn < forkLsn) assertReplayableAfterRewind(record);
    else changes.add(record);
    endLsn = record.nextLsn;
  }
  if (endLsn < forkLsn || endLsn < recovery.minRecoveryLsn || endLsn <= control.checkpointLsn)
    throw rewindImpossibleError(`its WAL cannot be read beyond ${formatLsn(endLsn)}`);
  return {
    forkLsn,
    checkpointLsn: checkpoint.lsn,
    checkpointTimeline: data.getUint32(8, true),
    checkpointXid,
    redoLsn,
    changes,
  };
}

/**
 * Checks that the WAL which the source wrote after the fork is safe to replay on the rewound server. That WAL must
 * already have been fetched into `walDirectory`. Returns the end position of the last complete record. Throws
 * `rewind-impossible`.
 */
export async function verifySourceWal(
  walDirectory: string,
  source: RewindSource,
  { forkLsn, checkpointXid }: Divergence,
): Promise<Lsn> {
  const { history, timeline, systemId, walSegmentBytes } = source;
  const wal = new WalDirectory(walDirectory, [...history, { timeline, endLsn: null }], systemId, walSegmentBytes);
  let endLsn = forkLsn;
  for await (const record of wal.readRecords(forkLsn)) {
    assertReplayableAfterRewind(record);
    assertNotCommitOfPreCheckpointXid(record, checkpointXid);
    endLsn = record.nextLsn;
  }
  return endLsn;
}

/**
 * Searches backwards for a checkpoint that precedes the fork and is known to have been flushed to the data files. The
 * search starts at the fork or at the checkpoint in pg_control, whichever is earlier. A standby's WAL may contain
 * checkpoints after its last restartpoint, but the standby may not have flushed the changes that those checkpoints
 * cover.
 */
export async function findCheckpointBefore(
  wal: WalDirectory,
  { checkpointLsn }: ControlFile,
  forkLsn: Lsn,
): Promise<WalRecord> {
  for (let lsn = checkpointLsn < forkLsn ? checkpointLsn : forkLsn; ;) {
    const record = (await wal.readRecords(lsn).next()).value ?? null;
    if (record === null || record.previousLsn >= lsn)
      throw rewindImpossibleError(`its WAL at ${formatLsn(lsn)} is gone`);
    if (record.lsn < forkLsn && isCheckpointRecord(record)) return record;
    lsn = record.previousLsn;
  }
}
