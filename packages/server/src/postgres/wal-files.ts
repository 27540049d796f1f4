import { open, readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { segmentName } from '@understudy/core/archive';
import type { Lsn } from '@understudy/core/cluster';
import { readControlFile } from './control-file.ts';
import { crc32c } from './crc32c.ts';
import { segmentBytesOf } from './diverged-wal.ts';
import { errnoOf } from './errors.ts';
import { listHistoryFiles, readTimelineHistory } from './timeline-files.ts';
import type { WalEnd } from './wal-end.ts';

/** XLOG_BLCKSZ of every packaged PostgreSQL; a server with another one is not read. */
const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = 24;
const FIRST_PAGE_HEADER_BYTES = 40;
/** The high byte of XLOG_PAGE_MAGIC in all releases since 9.3. */
const MAGIC = 0xd1;
/** xlp_info: the page begins with the rest of a record; it begins anew where a record was given up. */
const CONTINUES = 0x01;
const GIVEN_UP = 0x08;

const RECORD_HEADER_BYTES = 24;
const CRC_OFFSET = 20;
/** XLOG_SWITCH of the resource manager XLOG: the rest of the segment holds nothing. */
const SWITCH = 0x40;

/**
 * Where the WAL of a standby ends that takes none from anybody, by its files alone: the end of the last record that is whole, read from the latest restartpoint on with the checks that recovery
 * makes itself (xlogreader.c). Null where the files do not tell for certain.
 */
export async function readWalEnd(dataDirectory: string): Promise<WalEnd | null> {
  const { redoLsn, systemId } = await readControlFile(dataDirectory);
  const { newest } = await listHistoryFiles(dataDirectory);
  const lineage = [...(await readTimelineHistory(dataDirectory, newest)), { timeline: newest, endLsn: null }];
  const directory = join(dataDirectory, 'pg_wal');
  const segmentBytes = await segmentBytesOf(directory, await readdir(directory));
  const end = await endOfRecords(new WalPages(directory, lineage, systemId, segmentBytes), redoLsn);
  // A restartpoint meanwhile may have removed what was still to be read.
  const isWhole = (await readControlFile(dataDirectory)).redoLsn === redoLsn;
  return end !== null && isWhole && isOn(lineage, end) ? end : null;
}

/** Oldest first; the newest has no end. */
type Lineage = readonly { readonly timeline: number; readonly endLsn: Lsn | null }[];

/** Whether the file in which the WAL ends holds its own timeline there, and neither what was before it nor what the cluster has left behind. */
function isOn(lineage: Lineage, { timeline, lsn }: WalEnd): boolean {
  const index = lineage.findIndex(one => one.timeline === timeline);
  const [begin, end] = [lineage[index - 1]?.endLsn ?? 0n, lineage[index]?.endLsn ?? null];
  return lsn > begin && (end === null || lsn <= end);
}

/** Null when there is not even a first record. */
async function endOfRecords(pages: WalPages, from: Lsn): Promise<WalEnd | null> {
  let end: WalEnd | null = null;
  for await (const { next } of readRecords(pages, from)) end = { timeline: pages.timeline, lsn: next };
  return end;
}

/** A record whose checksum is right (XLogRecord in xlogrecord.h). */
export interface WalRecord {
  readonly lsn: Lsn;
  /** Where the one before it begins. */
  readonly previous: Lsn;
  /** Where it ends. */
  readonly next: Lsn;
  readonly transaction: number;
  /** xl_rmid and xl_info. */
  readonly manager: number;
  readonly info: number;
  /** What follows its header, up to {@link BODY_BYTES} at least. */
  readonly body: Buffer;
  readonly bodyBytes: number;
}

/** Enough for the names of all blocks of a record, and for all of a small one. A record may be a gigabyte long. */
const BODY_BYTES = 1024;

/** The records from this position on, for as long as they are whole and follow each other. */
export async function* readRecords(pages: WalPages, from: Lsn): AsyncGenerator<WalRecord, void> {
  let previous: Lsn | null = null;
  for (let at = from; ; ) {
    const record = await readRecord(pages, at, previous);
    if (record === null) return;
    at = record.next;
    if (record.lsn === null) continue;
    previous = record.lsn;
    yield record;
  }
}

/** Or one that was given up in the middle. */
type RecordPlace = WalRecord | { readonly lsn: null; readonly next: Lsn };

/** The record at `at`, or null when there is none that is whole and follows `previous`. */
async function readRecord(pages: WalPages, at: Lsn, previous: Lsn | null): Promise<RecordPlace | null> {
  let pageLsn = at - (at % BigInt(PAGE_BYTES));
  let page = await pages.read(pageLsn);
  if (page === null) return null;
  let offset = Math.max(Number(at - pageLsn), pages.headerBytes(pageLsn));
  const lsn = pageLsn + BigInt(offset);
  const length = page.readUInt32LE(offset);
  if (length < RECORD_HEADER_BYTES) return null;
  const header = Buffer.allocUnsafe(RECORD_HEADER_BYTES);
  const body: Buffer[] = [];
  let crc = 0;
  let done = 0;
  for (;;) {
    const part = page.subarray(offset, Math.min(PAGE_BYTES, offset + length - done));
    const ofHeader = Math.min(part.length, Math.max(0, RECORD_HEADER_BYTES - done));
    part.copy(header, done, 0, ofHeader);
    const ofBody = part.subarray(ofHeader);
    crc = crc32c(ofBody, crc);
    if (done < RECORD_HEADER_BYTES + BODY_BYTES) body.push(ofBody);
    done += part.length;
    offset += part.length;
    if (done === length) break;
    pageLsn += BigInt(PAGE_BYTES);
    page = await pages.read(pageLsn);
    if (page === null) return null;
    if (page.readUInt16LE(2) & GIVEN_UP) return { lsn: null, next: pageLsn };
    if (!(page.readUInt16LE(2) & CONTINUES) || page.readUInt32LE(16) !== length - done) return null;
    offset = pages.headerBytes(pageLsn);
  }
  if (crc32c(header.subarray(0, CRC_OFFSET), crc) !== header.readUInt32LE(CRC_OFFSET)) return null;
  if (previous !== null && header.readBigUInt64LE(8) !== previous) return null;
  const end = pageLsn + BigInt((offset + 7) & ~7);
  const isSwitch = header[17] === 0 && (header[16]! & 0xf0) === SWITCH;
  return {
    lsn,
    previous: header.readBigUInt64LE(8),
    next: isSwitch ? pages.segmentEnd(end) : end,
    transaction: header.readUInt32LE(4),
    manager: header[17]!,
    info: header[16]!,
    body: body.length === 1 ? body[0]! : Buffer.concat(body),
    bodyBytes: length - RECORD_HEADER_BYTES,
  };
}

/** Read at once: no segment is smaller, and the size of each is a power of two. */
const CHUNK_BYTES = 1_048_576n;

interface Chunk {
  readonly lsn: Lsn;
  readonly timeline: number;
  readonly bytes: Buffer;
}

/** The pages of WAL on the way to the newest timeline. */
export class WalPages {
  readonly #directory: string;
  readonly #lineage: Lineage;
  readonly #systemId: string;
  readonly #segmentBytes: bigint;
  #chunk: Chunk | null = null;
  #timeline = 0;

  constructor(directory: string, lineage: Lineage, systemId: string, segmentBytes: number) {
    this.#directory = directory;
    this.#lineage = lineage;
    this.#systemId = systemId;
    this.#segmentBytes = BigInt(segmentBytes);
  }

  /** Of the file that held the last page that was read. */
  get timeline(): number {
    return this.#timeline;
  }

  /** The page that begins at `lsn`; null when there is none: what a recycled file still holds belongs elsewhere. */
  async read(lsn: Lsn): Promise<Buffer | null> {
    const chunkLsn = lsn - (lsn % CHUNK_BYTES);
    if (this.#chunk?.lsn !== chunkLsn) this.#chunk = await this.#readChunk(chunkLsn);
    if (this.#chunk === null) return null;
    const { bytes, timeline } = this.#chunk;
    const offset = Number(lsn - chunkLsn);
    const page = bytes.subarray(offset, offset + PAGE_BYTES);
    if (page.length < PAGE_BYTES || page[1] !== MAGIC || page.readBigUInt64LE(8) !== lsn) return null;
    const isFirst = lsn % this.#segmentBytes === 0n;
    if (isFirst && (page.readBigUInt64LE(24).toString() !== this.#systemId || page.readUInt32LE(36) !== PAGE_BYTES)) return null;
    this.#timeline = timeline;
    return page;
  }

  /** From the newest timeline that has this segment, as recovery does it (XLogFileReadAnyTLI). */
  async #readChunk(lsn: Lsn): Promise<Chunk | null> {
    const segment = lsn / this.#segmentBytes;
    for (const [index, { timeline }] of [...this.#lineage.entries()].reverse()) {
      const begin = this.#lineage[index - 1]?.endLsn ?? 0n;
      if (segment < begin / this.#segmentBytes) continue;
      const bytes = await readPart(
        join(this.#directory, segmentName(timeline, lsn, Number(this.#segmentBytes))),
        Number(lsn % this.#segmentBytes),
      );
      if (bytes !== null) return { lsn, timeline, bytes };
    }
    return null;
  }

  headerBytes(pageLsn: Lsn): number {
    return pageLsn % this.#segmentBytes === 0n ? FIRST_PAGE_HEADER_BYTES : PAGE_HEADER_BYTES;
  }

  /** The end of the segment in which the byte before `lsn` lies. */
  segmentEnd(lsn: Lsn): Lsn {
    return ((lsn + this.#segmentBytes - 1n) / this.#segmentBytes) * this.#segmentBytes;
  }
}

/** Null when there is no such file. */
async function readPart(path: string, offset: number): Promise<Buffer | null> {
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
