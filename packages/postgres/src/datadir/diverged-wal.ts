// Saves the WAL that a former primary wrote past the fork point, so that an operator can still examine the lost
// transactions after a rewind or a new clone.

import { join } from 'node:path';
import { countSkippedRecords, formatLsn, type Lsn, PostgresError } from '@understudy/core/cluster';
import {
  decodeRecordBody,
  isTimelineHistoryFileName,
  parseWalSegmentName,
  RMGR,
  walSegmentStart,
} from '@understudy/core/wal';
import { syncDirectory, syncTree } from '@understudy/os';
import { copyFile, mkdir, open, readdir, rename, rm, stat, writeFile } from '@understudy/os/fs';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readDataFilesTimeline } from '../formats/timeline-files.ts';
import { WalDirectory } from '../formats/wal-reader.ts';
import { readWalSegmentBytes } from '../formats/wal-segments.ts';

/** How many saved copies of diverged WAL are kept. The oldest copies are removed first. */
const MAX_SAVED_COPIES = 10;

interface DivergedWal {
  /** The directory that the segments were copied to. */
  readonly directory: string;
  readonly timeline: number;
  /** The LSN of the first WAL byte that the rest of the cluster does not have. */
  readonly fromLsn: Lsn;
  /** This server's latest checkpoint. If the server crashed, the segments also contain WAL past this position. */
  readonly toLsn: Lsn;
  /** The names of the copied files: WAL segments and timeline history files. */
  readonly segments: readonly string[];
  readonly bytes: number;
}

interface SaveDivergedWalOptions {
  /** Where this server's history diverges from the cluster's. */
  readonly forkLsn: Lsn;
  /**
   * The name of the copy's directory, such as `term-7`. Each time a server rejoins the cluster it uses a new name. An
   * existing copy of the same name is replaced.
   */
  readonly name: string;
  /** The size limit of the copy. If the diverged WAL is larger, nothing is saved and `archive-too-large` is thrown. */
  readonly maxBytes: number;
}

/**
 * Copies a stopped server's WAL, starting at the fork point, into `<member>/diverged/<name>`, and records the LSN range
 * in `range.json`. Call this function before a rewind or a new clone destroys that WAL. Keeps the ten newest copies.
 * Throws `archive-too-large` or `data-directory-corrupt`.
 */
export async function saveDivergedWalFiles(spec: ServerSpec, options: SaveDivergedWalOptions): Promise<DivergedWal> {
  const { dataDirectory, divergedDirectory } = spec.paths;
  const control = await readControlFile(dataDirectory);
  const walDirectory = join(dataDirectory, 'pg_wal');
  const names = await readdir(walDirectory);
  const segmentBytes = await readWalSegmentBytes(walDirectory, names);
  const timeline = await readDataFilesTimeline(dataDirectory, control);
  const segments: string[] = [];
  for (const name of selectDivergedWalAndHistoryFiles(names, timeline, options.forkLsn, segmentBytes))
    if (!(await isPreallocated(walDirectory, name, segmentBytes))) segments.push(name);
  const bytes = segments.filter(name => !isTimelineHistoryFileName(name)).length * segmentBytes;
  if (bytes > options.maxBytes) {
    throw new PostgresError(
      'archive-too-large',
      `the diverged WAL is ${bytes} bytes, more than the ${options.maxBytes} that may be kept`,
    );
  }
  const directory = join(divergedDirectory, options.name);
  const staging = `${directory}.unfinished`;
  await rm(staging, { recursive: true, force: true });
  await mkdir(staging, { recursive: true, mode: 0o700 });
  for (const segment of segments) await copyFile(join(walDirectory, segment), join(staging, segment));
  const range = { timeline, fromLsn: formatLsn(options.forkLsn), toLsn: formatLsn(control.checkpointLsn), segments };
  await writeFile(join(staging, 'range.json'), `${JSON.stringify(range, null, 2)}\n`);
  await syncTree(staging);
  await rm(directory, { recursive: true, force: true });
  await rename(staging, directory);
  await syncDirectory(divergedDirectory);
  await removeOldestCopies(divergedDirectory);
  return { directory, timeline, fromLsn: options.forkLsn, toLsn: control.checkpointLsn, segments, bytes };
}

/**
 * Returns the number of records that the most used sequence has in a stopped server's saved WAL, if that is more than a
 * failover skips. Otherwise returns null. Throws if the files cannot be read.
 */
export async function findSequenceOverrun(
  { paths, provider }: ServerSpec,
  { directory, timeline, fromLsn, segments }: DivergedWal,
): Promise<{ readonly records: number; readonly skipped: number } | null> {
  const { systemId, requiredStandbySettings } = await readControlFile(paths.dataDirectory);
  const segmentBytes = await readWalSegmentBytes(directory, segments);
  const wal = new WalDirectory(directory, [{ timeline, endLsn: null }], systemId, segmentBytes);
  const counts = new Map<string | undefined, number>();
  for await (const batch of wal.readBatches(fromLsn))
    for (const record of batch) {
      if (record.resourceManager !== RMGR.sequence) continue;
      const sequence = decodeRecordBody(record, provider.version.major)?.blocks[0]?.relation;
      counts.set(sequence, (counts.get(sequence) ?? 0) + 1);
    }
  const records = counts.values().reduce((most, count) => Math.max(most, count), 0);
  const skipped = requiredStandbySettings === null ? 1 : countSkippedRecords(requiredStandbySettings);
  return records > skipped ? { records, skipped } : null;
}

/**
 * Returns these files from `names`, sorted:
 *
 * - All timeline history files.
 * - The WAL segments that belong to `timeline` or an earlier timeline, and that contain `fromLsn` or come after it.
 */
export function selectDivergedWalAndHistoryFiles(
  names: readonly string[],
  timeline: number,
  fromLsn: Lsn,
  segmentBytes: number,
): readonly string[] {
  const firstSegmentLsn = walSegmentStart(fromLsn, segmentBytes);
  return names
    .filter(name => {
      const segment = parseWalSegmentName(name, segmentBytes);
      if (!segment) return isTimelineHistoryFileName(name);
      return segment.timeline <= timeline && segment.startLsn >= firstSegmentLsn;
    })
    .sort();
}

/**
 * Returns true if PostgreSQL has only preallocated or recycled this segment for later use. Such segments can take up as
 * much space as max_wal_size. They are recognized by the WAL address in their first page, which does not match the file
 * name.
 */
async function isPreallocated(walDirectory: string, name: string, segmentBytes: number): Promise<boolean> {
  const segment = parseWalSegmentName(name, segmentBytes);
  if (!segment) return false;
  const file = await open(join(walDirectory, name));
  const { buffer } = await file.read(Buffer.alloc(16), 0, 16, 0).finally(() => file.close());
  return buffer.readBigUInt64LE(8) !== segment.startLsn;
}

async function removeOldestCopies(divergedDirectory: string): Promise<void> {
  const copies = await Promise.all(
    (await readdir(divergedDirectory)).map(async name => ({
      name,
      modifiedAtMs: (await stat(join(divergedDirectory, name))).mtimeMs,
    })),
  );
  for (const { name } of copies.sort((a, b) => b.modifiedAtMs - a.modifiedAtMs).slice(MAX_SAVED_COPIES)) {
    await rm(join(divergedDirectory, name), { recursive: true, force: true });
  }
}
