// A minimal WAL reader, modelled on xlogreader.c. It is used to find the WAL end of a server that cannot be queried,
// and to analyze diverged WAL for a rewind.

import { open, readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { walSegmentName } from '@understudy/core/archive';
import type { Lsn } from '@understudy/core/cluster';
import { errnoOf } from '../os/errors.ts';
import { readControlFile } from './control-file.ts';
import { crc32c } from './crc32c.ts';
import { readTimelineHistory, summarizeHistoryFiles } from './timeline-files.ts';
import type { WalEnd } from './wal-end.ts';
import { readWalSegmentBytes } from './wal-segments.ts';

/** XLOG_BLCKSZ of every packaged PostgreSQL. WAL with another page size is not read. */
const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = 24;
const FIRST_PAGE_HEADER_BYTES = 40;
/** The high byte of XLOG_PAGE_MAGIC in all releases since 9.3. */
const PAGE_MAGIC_HIGH_BYTE = 0xd1;
/**
 * Flags in xlp_info: the page starts with the continuation of a record, or it overwrites the continuation of an aborted
 * record.
 */
const XLP_FIRST_IS_CONTRECORD = 0x01;
const XLP_FIRST_IS_OVERWRITE_CONTRECORD = 0x08;

const RECORD_HEADER_BYTES = 24;
const CRC_OFFSET = 20;
/** The xl_info of a WAL switch record. After such a record, the rest of the segment is unused. */
const XLOG_SWITCH = 0x40;

/**
 * Finds the WAL end of a standby that is not receiving WAL, from its files alone. Reads from the latest restartpoint to
 * the end of the last complete record, with the same checks as recovery (xlogreader.c). Returns null if the end is
 * uncertain.
 */
export async function readWalEndFromFiles(dataDirectory: string): Promise<WalEnd | null> {
  const { redoLsn, systemId } = await readControlFile(dataDirectory);
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory);
  const lineage = [
    ...(await readTimelineHistory(dataDirectory, newestTimeline)),
    { timeline: newestTimeline, endLsn: null },
  ];
  const directory = join(dataDirectory, 'pg_wal');
  const segmentBytes = await readWalSegmentBytes(directory, await readdir(directory));
  const end = await findEndOfRecords(new WalPageReader(directory, lineage, systemId, segmentBytes), redoLsn);
  // A concurrent restartpoint may have removed segments that had not been read yet.
  const isRedoLsnUnchanged = (await readControlFile(dataDirectory)).redoLsn === redoLsn;
  return end !== null && isRedoLsnUnchanged && isWithinTimelineRange(lineage, end) ? end : null;
}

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
async function findEndOfRecords(pages: WalPageReader, from: Lsn): Promise<WalEnd | null> {
  let end: WalEnd | null = null;
  for await (const { nextLsn } of readWalRecords(pages, from)) end = { timeline: pages.timeline, lsn: nextLsn };
  return end;
}

/** A WAL record with a valid checksum (XLogRecord in xlogrecord.h). */
export interface WalRecord {
  readonly lsn: Lsn;
  /** The start of the previous record. */
  readonly previousLsn: Lsn;
  /** The end of this record, where the next one starts. */
  readonly nextLsn: Lsn;
  readonly xid: number;
  /** xl_rmid: the ID of the resource manager that wrote the record. */
  readonly resourceManager: number;
  /** xl_info: flag bits, whose upper four give the record's type within its resource manager. */
  readonly info: number;
  /** The bytes after the header. A long body is truncated, but not below {@link MIN_RETAINED_BODY_BYTES}. */
  readonly body: Buffer;
  /** The full length of the body, even if `body` is truncated. */
  readonly bodyBytes: number;
}

/**
 * This many bytes hold all block references of a record, and the whole of a small record. The rest is not kept, because
 * a record can be a gigabyte long.
 */
const MIN_RETAINED_BODY_BYTES = 1024;

/**
 * Yields the records starting at `from`. Stops at the first record that is incomplete or does not link back to its
 * predecessor.
 */
export async function* readWalRecords(pages: WalPageReader, from: Lsn): AsyncGenerator<WalRecord, void> {
  let previous: Lsn | null = null;
  for (let startLsn = from; ; ) {
    const record = await readRecord(pages, startLsn, previous);
    if (record === null) return;
    startLsn = record.nextLsn;
    if (record.lsn === null) continue;
    previous = record.lsn;
    yield record;
  }
}

/** A record, or the position to resume at after an aborted record. */
type RecordOrGap = WalRecord | { readonly lsn: null; readonly nextLsn: Lsn };

/** Returns the record at `startLsn`, or null if there is no complete record that links back to `previous`. */
async function readRecord(pages: WalPageReader, startLsn: Lsn, previous: Lsn | null): Promise<RecordOrGap | null> {
  let pageLsn = startLsn - (startLsn % BigInt(PAGE_BYTES));
  let page = await pages.read(pageLsn);
  if (page === null) return null;
  let offset = Math.max(Number(startLsn - pageLsn), pages.headerBytes(pageLsn));
  const lsn = pageLsn + BigInt(offset);
  const length = page.readUInt32LE(offset);
  if (length < RECORD_HEADER_BYTES) return null;
  const header = Buffer.allocUnsafe(RECORD_HEADER_BYTES);
  const body: Buffer[] = [];
  let crc = 0;
  let bytesRead = 0;
  for (;;) {
    const fragment = page.subarray(offset, Math.min(PAGE_BYTES, offset + length - bytesRead));
    const headerFragmentBytes = Math.min(fragment.length, Math.max(0, RECORD_HEADER_BYTES - bytesRead));
    fragment.copy(header, bytesRead, 0, headerFragmentBytes);
    const bodyFragment = fragment.subarray(headerFragmentBytes);
    crc = crc32c(bodyFragment, crc);
    if (bytesRead < RECORD_HEADER_BYTES + MIN_RETAINED_BODY_BYTES) body.push(bodyFragment);
    bytesRead += fragment.length;
    offset += fragment.length;
    if (bytesRead === length) break;
    pageLsn += BigInt(PAGE_BYTES);
    page = await pages.read(pageLsn);
    if (page === null) return null;
    if (page.readUInt16LE(2) & XLP_FIRST_IS_OVERWRITE_CONTRECORD) return { lsn: null, nextLsn: pageLsn };
    if (!(page.readUInt16LE(2) & XLP_FIRST_IS_CONTRECORD) || page.readUInt32LE(16) !== length - bytesRead) return null;
    offset = pages.headerBytes(pageLsn);
  }
  if (crc32c(header.subarray(0, CRC_OFFSET), crc) !== header.readUInt32LE(CRC_OFFSET)) return null;
  if (previous !== null && header.readBigUInt64LE(8) !== previous) return null;
  const end = pageLsn + BigInt((offset + 7) & ~7);
  const isSwitch = header[17] === 0 && (header[16]! & 0xf0) === XLOG_SWITCH;
  return {
    lsn,
    previousLsn: header.readBigUInt64LE(8),
    nextLsn: isSwitch ? pages.segmentEnd(end) : end,
    xid: header.readUInt32LE(4),
    resourceManager: header[17]!,
    info: header[16]!,
    body: body.length === 1 ? body[0]! : Buffer.concat(body),
    bodyBytes: length - RECORD_HEADER_BYTES,
  };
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

/** Reads WAL pages along the history that leads to the newest timeline. */
export class WalPageReader {
  readonly #directory: string;
  readonly #lineage: TimelineLineage;
  readonly #systemId: string;
  readonly #segmentBytes: bigint;
  #chunk: Chunk | null = null;
  #timeline = 0;

  constructor(directory: string, lineage: TimelineLineage, systemId: string, segmentBytes: number) {
    this.#directory = directory;
    this.#lineage = lineage;
    this.#systemId = systemId;
    this.#segmentBytes = BigInt(segmentBytes);
  }

  /** The timeline of the file that contained the last page read. */
  get timeline(): number {
    return this.#timeline;
  }

  /**
   * Returns the page that starts at `lsn`, or null if there is none. Stale pages in a recycled file are recognized by
   * their address.
   */
  async read(lsn: Lsn): Promise<Buffer | null> {
    const chunkLsn = lsn - (lsn % CHUNK_BYTES);
    if (this.#chunk?.lsn !== chunkLsn) this.#chunk = await this.#readChunk(chunkLsn);
    if (this.#chunk === null) return null;
    const { bytes, timeline } = this.#chunk;
    const offset = Number(lsn - chunkLsn);
    const page = bytes.subarray(offset, offset + PAGE_BYTES);
    if (page.length < PAGE_BYTES || page[1] !== PAGE_MAGIC_HIGH_BYTE || page.readBigUInt64LE(8) !== lsn) return null;
    const isFirstPageOfSegment = lsn % this.#segmentBytes === 0n;
    if (
      isFirstPageOfSegment &&
      (page.readBigUInt64LE(24).toString() !== this.#systemId || page.readUInt32LE(36) !== PAGE_BYTES)
    )
      return null;
    this.#timeline = timeline;
    return page;
  }

  /** Reads from the newest timeline that has this segment, as recovery does (XLogFileReadAnyTLI). */
  async #readChunk(lsn: Lsn): Promise<Chunk | null> {
    const segment = lsn / this.#segmentBytes;
    for (const [index, { timeline }] of [...this.#lineage.entries()].reverse()) {
      const begin = this.#lineage[index - 1]?.endLsn ?? 0n;
      if (segment < begin / this.#segmentBytes) continue;
      const bytes = await readFileChunk(
        join(this.#directory, walSegmentName(timeline, lsn, Number(this.#segmentBytes))),
        Number(lsn % this.#segmentBytes),
      );
      if (bytes !== null) return { lsn, timeline, bytes };
    }
    return null;
  }

  headerBytes(pageLsn: Lsn): number {
    return pageLsn % this.#segmentBytes === 0n ? FIRST_PAGE_HEADER_BYTES : PAGE_HEADER_BYTES;
  }

  /** Returns the end of the segment that contains the byte before `lsn`. */
  segmentEnd(lsn: Lsn): Lsn {
    return ((lsn + this.#segmentBytes - 1n) / this.#segmentBytes) * this.#segmentBytes;
  }
}

/** Reads up to `CHUNK_BYTES` from a file, starting at `offset`. Returns null if the file does not exist. */
async function readFileChunk(path: string, offset: number): Promise<Buffer | null> {
  const file = await open(path, 'r').catch((error: unknown) => {
    if (errnoOf(error) === 'ENOENT') return null;
    throw error;
  });
  if (file === null) return null;
  try {
    const { buffer, bytesRead } = await file.read(Buffer.alloc(Number(CHUNK_BYTES)), 0, Number(CHUNK_BYTES), offset);
    return buffer.subarray(0, bytesRead);
  } finally {
    await file.close();
  }
}
