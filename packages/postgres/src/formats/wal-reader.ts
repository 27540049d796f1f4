// Reads WAL records from a pg_wal directory, to find the WAL end of a server that cannot be queried and to analyze
// diverged WAL for a rewind.

import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import { type WalRecord, WalRecordReader, walSegmentName } from '@understudy/core/wal';
import { nullIfMissing, readRangeAndClose } from '@understudy/os';
import { open, readdir, rm } from '@understudy/os/fs';
import { readControlFile } from './control-file.ts';
import { readTimelineHistory, summarizeHistoryFiles } from './timeline-files.ts';
import type { WalEnd } from './wal-end.ts';
import { readWalSegmentBytes } from './wal-segments.ts';

/**
 * Finds the WAL end of a standby that is not receiving WAL, from its files alone. Reads from the latest restartpoint to
 * the end of the last complete record, with the same checks as recovery (xlogreader.c). Returns null if the end is
 * uncertain.
 */
export async function readWalEndFromFiles(dataDirectory: string): Promise<WalEnd | null> {
  const { redoLsn, systemId } = await readControlFile(dataDirectory);
  const wal = await openWalDirectory(dataDirectory, systemId);
  const end = await findEndOfRecords(wal, redoLsn);
  // A concurrent restartpoint may have removed segments that had not been read yet.
  const isRedoLsnUnchanged = (await readControlFile(dataDirectory)).redoLsn === redoLsn;
  return end !== null && isRedoLsnUnchanged && isWithinTimelineRange(wal.lineage, end) ? end : null;
}

export async function openWalDirectory(dataDirectory: string, systemId: string): Promise<WalDirectory> {
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory);
  const lineage = [
    ...(await readTimelineHistory(dataDirectory, newestTimeline)),
    { timeline: newestTimeline, endLsn: null },
  ];
  const directory = join(dataDirectory, 'pg_wal');
  return new WalDirectory(directory, lineage, systemId, await readWalSegmentBytes(directory, await readdir(directory)));
}

/**
 * The first minor releases that read a record again from its start if its continuation is invalid. Older ones retry the
 * missing page, and replay nothing until the new timeline has passed it (XLogPageRead in xlogrecovery.c, January 2025).
 */
const FIRST_MINOR_THAT_DROPS_FRAGMENTS: Readonly<Record<number, number>> = { 14: 16, 15: 11, 16: 7, 17: 3 };

/**
 * Returns true if a standby has received nothing after `replayLsn` but the beginning of a record, as when its primary
 * died while sending that record. The next timeline overwrites such a fragment, so the standby needs no rewind.
 *
 * A fragment that may reach the end of a segment does not count. The standby would request the next segment first, and
 * acknowledge it without having the new timeline's part of this one (WaitForWALToBecomeAvailable in xlogrecovery.c).
 */
export async function endsWithRecordFragment(
  dataDirectory: string,
  standby: { replayLsn: Lsn; receiveLsn: Lsn; replayTimeline: number; newestTimeline: number; serverVersion: number },
): Promise<boolean> {
  const { replayLsn, receiveLsn, replayTimeline, serverVersion } = standby;
  if (serverVersion % 10_000 < (FIRST_MINOR_THAT_DROPS_FRAGMENTS[Math.floor(serverVersion / 10_000)] ?? 0))
    return false;
  const chunkLsn = replayLsn - (replayLsn % CHUNK_BYTES);
  if (receiveLsn <= replayLsn || receiveLsn >= chunkLsn + CHUNK_BYTES) return false;
  const directory = join(dataDirectory, 'pg_wal');
  // A restartpoint may remove the oldest files meanwhile.
  const segmentBytes = await readWalSegmentBytes(directory, (await readdir(directory)).sort().reverse());
  for (let timeline = Math.max(standby.newestTimeline, replayTimeline); timeline >= replayTimeline; timeline--) {
    const path = join(directory, walSegmentName(timeline, chunkLsn, segmentBytes));
    const bytes = await readFileChunk(path, Number(chunkLsn % BigInt(segmentBytes)));
    if (bytes === null) continue;
    const reader = new WalRecordReader(replayLsn, segmentBytes);
    const { done } = reader.read(bytes.subarray(0, Number(receiveLsn - chunkLsn)), chunkLsn).next();
    return done === true && reader.partialRecord.length > 0;
  }
  return false;
}

/**
 * Removes the first segment of a timeline if it does not reach the timeline's start, and its parent's segment does. A
 * standby receives that segment again from its beginning (WalReceiverMain in walreceiver.c). If it is stopped
 * meanwhile, recovery prefers the incomplete copy (XLogFileReadAnyTLI in xlogrecovery.c), and misses WAL that it has
 * replayed. The server must not be running. Throws if a file is damaged or cannot be read.
 */
export async function removeIncompleteFirstSegments(dataDirectory: string): Promise<void> {
  const directory = join(dataDirectory, 'pg_wal');
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory);
  const history = await readTimelineHistory(dataDirectory, newestTimeline);
  if (history.length === 0) return;
  const names = await readdir(directory);
  const segmentBytes = await readWalSegmentBytes(directory, names);
  for (const [index, { endLsn }] of history.entries()) {
    const pageLsn = ((endLsn - 1n) / PAGE_BYTES) * PAGE_BYTES;
    const nameOn = (timeline: number): string => walSegmentName(timeline, pageLsn, segmentBytes);
    const hasPage = async (name: string): Promise<boolean> => {
      const bytes = await readFileChunk(join(directory, name), Number(pageLsn % BigInt(segmentBytes)));
      return bytes !== null && bytes.length >= PAGE_BYTES && bytes.readBigUInt64LE(PAGE_ADDRESS_OFFSET) === pageLsn;
    };
    const name = nameOn(history[index + 1]?.timeline ?? newestTimeline);
    if (names.includes(name) && !(await hasPage(name)) && (await hasPage(nameOn(history[index]!.timeline))))
      await rm(join(directory, name));
  }
}

const PAGE_BYTES = 8192n;
/** The offset of xlp_pageaddr in XLogPageHeaderData (xlog_internal.h). */
const PAGE_ADDRESS_OFFSET = 8;

/** A timeline and its ancestors, oldest first. `endLsn` is null for the newest timeline. */
type TimelineLineage = readonly { readonly timeline: number; readonly endLsn: Lsn | null }[];

/**
 * True if `lsn` is within the range of `timeline`: after that timeline's start, and not past the point where the next
 * timeline branched off.
 */
function isWithinTimelineRange(lineage: TimelineLineage, { timeline, lsn }: WalEnd): boolean {
  const index = lineage.findIndex(entry => entry.timeline === timeline);
  const [startLsn, end] = [lineage[index - 1]?.endLsn ?? 0n, lineage[index]?.endLsn ?? null];
  return lsn > startLsn && (end === null || lsn <= end);
}

/**
 * Returns the end of the last valid record, reading from `from`. Returns null if there is no valid record at `from`.
 */
async function findEndOfRecords(wal: WalDirectory, from: Lsn): Promise<WalEnd | null> {
  let end: WalEnd | null = null;
  for await (const { nextLsn } of wal.readRecords(from)) end = { timeline: wal.timeline, lsn: nextLsn };
  return end;
}

/**
 * WAL is read in chunks of this size. A chunk never spans two segments, because segment sizes are powers of two and at
 * least 1 MiB.
 */
const CHUNK_BYTES = 1_048_576n;

interface Chunk {
  readonly lsn: Lsn;
  readonly timeline: number;
  readonly bytes: Buffer;
}

/** Reads the WAL in a directory along the history that leads to the newest timeline. */
export class WalDirectory {
  readonly #directory: string;
  readonly lineage: TimelineLineage;
  readonly #systemId: string;
  readonly #segmentBytes: bigint;
  #chunk: Chunk | null = null;

  constructor(directory: string, lineage: TimelineLineage, systemId: string, segmentBytes: number) {
    this.#directory = directory;
    this.lineage = lineage;
    this.#systemId = systemId;
    this.#segmentBytes = BigInt(segmentBytes);
  }

  /** The timeline of the file in which the last yielded record ends. */
  get timeline(): number {
    return this.#chunk?.timeline ?? 0;
  }

  /** Yields the records starting at `from`. Stops at the first record that is incomplete or invalid. */
  async *readRecords(from: Lsn): AsyncGenerator<WalRecord, void> {
    for await (const records of this.readBatches(from)) yield* records;
  }

  /** Like {@link readRecords}, but faster. The caller must read each batch to its end before it asks for the next. */
  async *readBatches(from: Lsn): AsyncGenerator<Iterable<WalRecord>, void> {
    const reader = new WalRecordReader(from, Number(this.#segmentBytes), this.#systemId);
    while (!reader.hasStopped) {
      const chunkLsn = reader.lsn - (reader.lsn % CHUNK_BYTES);
      if (this.#chunk?.lsn !== chunkLsn) this.#chunk = await this.#readChunk(chunkLsn);
      // A file that is still being copied can be shorter than a segment.
      if (this.#chunk === null || reader.lsn >= chunkLsn + BigInt(this.#chunk.bytes.length)) return;
      yield reader.read(this.#chunk.bytes, chunkLsn);
    }
  }

  /** Reads from the newest timeline that has this segment, as recovery does (XLogFileReadAnyTLI). */
  async #readChunk(lsn: Lsn): Promise<Chunk | null> {
    const segment = lsn / this.#segmentBytes;
    for (const [index, { timeline }] of [...this.lineage.entries()].reverse()) {
      const begin = this.lineage[index - 1]?.endLsn ?? 0n;
      if (segment < begin / this.#segmentBytes) continue;
      const bytes = await readFileChunk(
        join(this.#directory, walSegmentName(timeline, lsn, Number(this.#segmentBytes))),
        Number(lsn % this.#segmentBytes),
      );
      if (bytes !== null) return { lsn, timeline, bytes };
    }
    return null;
  }
}

/** Reads up to `CHUNK_BYTES` from a file, starting at `offset`. Returns null if the file does not exist. */
async function readFileChunk(path: string, offset: number): Promise<Buffer | null> {
  const file = await open(path, 'r').catch(nullIfMissing);
  if (file === null) return null;
  return await readRangeAndClose(file, offset, Number(CHUNK_BYTES));
}
