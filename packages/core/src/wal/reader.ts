// Splits WAL pages into records, with the checks of PostgreSQL's xlogreader.c: page addresses, continuation lengths,
// links to the previous record, and checksums. The layouts are those of xlog_internal.h and xlogrecord.h, and are the
// same in PostgreSQL 14 to 19.

import type { Lsn } from '../cluster/index.ts';
import { crc32c } from './crc32c.ts';

/** Resource manager IDs (rmgrlist.h). IDs from 128 on belong to extensions. */
export const RMGR = {
  xlog: 0,
  transaction: 1,
  storage: 2,
  database: 4,
  tablespace: 5,
  heap2: 9,
  heap: 10,
  sequence: 15,
  logicalMessage: 21,
  firstCustom: 128,
} as const;

/** Types of heap records (heapam_xlog.h). */
export const HEAP = { mask: 0x70, truncate: 0x30, inPlace: 0x70 } as const;

/** Offsets in XLogRecord, the header of a record. */
export const RECORD_HEADER = { xid: 4, previous: 8, info: 16, resourceManager: 17, crc: 20, bytes: 24 } as const;

/** XLOG_BLCKSZ of every packaged PostgreSQL. The first page of a segment states the actual size. */
const DEFAULT_PAGE_BYTES = 8192;
/** The high byte of XLOG_PAGE_MAGIC in all releases since 9.3. */
const PAGE_MAGIC_HIGH_BYTE = 0xd1;
const PAGE_FLAGS = { continuesRecord: 0x01, isLong: 0x02, overwritesRecord: 0x08 };
const [SHORT_PAGE_HEADER_BYTES, LONG_PAGE_HEADER_BYTES] = [24, 40];
/** The type of a WAL switch record. After such a record, the rest of the segment is unused. */
const XLOG_SWITCH = 0x40;

/**
 * This many bytes hold all block references of a record, and the whole of a small record. The rest is not kept, because
 * a record can be a gigabyte long. The records of `isKeptWhole` are exceptions.
 */
const MIN_RETAINED_BYTES = 2048;

/** A WAL record with a valid checksum. */
export interface WalRecord {
  readonly lsn: Lsn;
  /** The start of the previous record. */
  readonly previousLsn: Lsn;
  /** The end of this record. The next record starts there, or after the page header that is there. */
  readonly nextLsn: Lsn;
  readonly xid: number;
  /** xl_rmid: the ID of the resource manager that wrote the record. */
  readonly resourceManager: number;
  /** xl_info: flag bits, whose upper four give the record's type within its resource manager. */
  readonly info: number;
  /** The length of the whole record, including its header. */
  readonly totalBytes: number;
  /**
   * The record's bytes, one fragment for each page, as views of the reader's input. The fragments of a long record stop
   * after at least {@link MIN_RETAINED_BYTES}.
   */
  readonly fragments: readonly Uint8Array[];
}

interface PageHeader {
  readonly lsn: Lsn;
  readonly headerBytes: number;
  /** The bytes that remain of a record from the previous page, or 0 if the page starts with a new record. */
  readonly continuedBytes: number;
  /** True if the server crashed before it wrote the rest of the previous page's last record. */
  readonly overwritesRecord: boolean;
  /** Present on the first page of a segment. */
  readonly segment: { readonly systemId: string; readonly pageBytes: number } | null;
}

/** Decodes XLogPageHeaderData or XLogLongPageHeaderData. Returns null if `page` does not start with either. */
export function decodePageHeader(page: Uint8Array): PageHeader | null {
  if (page.length < LONG_PAGE_HEADER_BYTES || page[1] !== PAGE_MAGIC_HIGH_BYTE) return null;
  const view = toDataView(page);
  const flags = view.getUint16(2, true);
  const isLong = (flags & PAGE_FLAGS.isLong) !== 0;
  return {
    lsn: view.getBigUint64(8, true),
    headerBytes: isLong ? LONG_PAGE_HEADER_BYTES : SHORT_PAGE_HEADER_BYTES,
    continuedBytes: flags & PAGE_FLAGS.continuesRecord ? view.getUint32(16, true) : 0,
    overwritesRecord: (flags & PAGE_FLAGS.overwritesRecord) !== 0,
    segment: isLong ? { systemId: view.getBigUint64(24, true).toString(), pageBytes: view.getUint32(36, true) } : null,
  };
}

/** A record of which only the beginning has been read. */
interface PartialRecord {
  readonly lsn: Lsn;
  readonly totalBytes: number;
  readonly fragments: Uint8Array[];
  readBytes: number;
  /** The checksum of the bytes after the header that have been read. */
  crc: number;
}

/**
 * Reads records from WAL that the caller supplies in consecutive pieces. Like a recovery, the reader stops for good at
 * the first invalid page or record.
 */
export class WalRecordReader {
  readonly #segmentBytes: bigint;
  readonly #systemId: string | null;
  #pageBytes = DEFAULT_PAGE_BYTES;
  #lsn: Lsn;
  #previousLsn: Lsn | null = null;
  #partial: PartialRecord | null = null;
  #hasStopped = false;

  /**
   * @param startLsn The start of a record or of a page. The rest of a record that began before that page is skipped.
   * @param systemId If given, the reader stops at a segment of any other cluster.
   */
  constructor(startLsn: Lsn, segmentBytes: number, systemId: string | null = null) {
    this.#lsn = startLsn;
    this.#segmentBytes = BigInt(segmentBytes);
    this.#systemId = systemId;
  }

  /** The position that is read next. Once the reader has stopped, the last position that it examined. */
  get lsn(): Lsn {
    return this.#lsn;
  }

  /** True once the reader has met an invalid page or record, which includes the end of the written WAL. */
  get hasStopped(): boolean {
    return this.#hasStopped;
  }

  /** The beginning of a record that continues after the WAL read so far. Empty if there is no such record. */
  get partialRecord(): Uint8Array {
    return concatBytes(this.#hasStopped ? [] : (this.#partial?.fragments ?? []));
  }

  /**
   * Yields the records that end within `wal`, which holds whole pages from `walLsn` on. `walLsn` must not be after
   * {@link lsn}. The caller must not reuse `wal`, because records refer to its bytes.
   */
  *read(wal: Uint8Array, walLsn: Lsn): Generator<WalRecord, void> {
    while (!this.#hasStopped && this.#lsn < walLsn + BigInt(wal.length)) {
      const pageLsn = this.#lsn - (this.#lsn % BigInt(this.#pageBytes));
      const rest = wal.subarray(Number(pageLsn - walLsn));
      const header = pageLsn < walLsn ? null : decodePageHeader(rest);
      if (header?.lsn === pageLsn && this.#enterPage(header) && rest.length >= this.#pageBytes)
        yield* this.#readPage(rest.subarray(0, this.#pageBytes), header);
      else this.#hasStopped = true;
    }
  }

  /** Returns false if the page cannot follow the previous page. */
  #enterPage({ segment, continuedBytes, overwritesRecord }: PageHeader): boolean {
    if (segment) {
      if (segment.pageBytes < LONG_PAGE_HEADER_BYTES || segment.systemId !== (this.#systemId ?? segment.systemId))
        return false;
      this.#pageBytes = segment.pageBytes;
    }
    if (overwritesRecord) this.#partial = null;
    if (this.#partial) return continuedBytes === this.#partial.totalBytes - this.#partial.readBytes;
    return continuedBytes === 0 || this.#previousLsn === null;
  }

  *#readPage(page: Uint8Array, { lsn: pageLsn, headerBytes, continuedBytes }: PageHeader): Generator<WalRecord, void> {
    const view = toDataView(page);
    const skippedBytes = this.#partial ? 0 : continuedBytes;
    let offset = Math.max(Number(this.#lsn - pageLsn), alignTo8Bytes(headerBytes + skippedBytes));
    while (offset < page.length) {
      this.#lsn = pageLsn + BigInt(offset);
      this.#partial ??= {
        lsn: this.#lsn,
        totalBytes: view.getUint32(offset, true),
        fragments: [],
        readBytes: 0,
        crc: 0,
      };
      const partial = this.#partial;
      const fragment = page.subarray(offset, offset + partial.totalBytes - partial.readBytes);
      appendFragment(partial, fragment);
      if (partial.readBytes < partial.totalBytes) break;
      this.#partial = null;
      offset = alignTo8Bytes(offset + fragment.length);
      const record = this.#completeRecord(partial, pageLsn + BigInt(offset));
      if (record === null) {
        this.#lsn += BigInt(Math.max(0, fragment.length - 1));
        this.#hasStopped = true;
        return;
      }
      this.#previousLsn = record.lsn;
      this.#lsn = record.nextLsn;
      yield record;
      if (isSwitchRecord(record)) return;
    }
    this.#lsn = pageLsn + BigInt(page.length);
  }

  /** Returns null if the record is too short, has a wrong checksum, or does not link back to its predecessor. */
  #completeRecord({ lsn, totalBytes, fragments, crc }: PartialRecord, endLsn: Lsn): WalRecord | null {
    if (totalBytes < RECORD_HEADER.bytes) return null;
    const header = readRecordHeader(fragments);
    const view = toDataView(header);
    const previousLsn = view.getBigUint64(RECORD_HEADER.previous, true);
    if (crc32c(header.subarray(0, RECORD_HEADER.crc), crc) !== view.getUint32(RECORD_HEADER.crc, true)) return null;
    if (previousLsn !== (this.#previousLsn ?? previousLsn)) return null;
    const record = {
      lsn,
      previousLsn,
      nextLsn: endLsn,
      xid: view.getUint32(RECORD_HEADER.xid, true),
      resourceManager: view.getUint8(RECORD_HEADER.resourceManager),
      info: view.getUint8(RECORD_HEADER.info),
      totalBytes,
      fragments,
    };
    if (!isSwitchRecord(record)) return record;
    return { ...record, nextLsn: ((endLsn + this.#segmentBytes - 1n) / this.#segmentBytes) * this.#segmentBytes };
  }
}

function appendFragment(record: PartialRecord, fragment: Uint8Array): void {
  const { fragments, readBytes } = record;
  record.crc = crc32c(fragment.subarray(Math.max(0, RECORD_HEADER.bytes - readBytes)), record.crc);
  if (readBytes < MIN_RETAINED_BYTES || isKeptWhole(readRecordHeader(fragments))) fragments.push(fragment);
  record.readBytes += fragment.length;
}

/** True for the records in which removals.ts looks for dropped objects. */
function isKeptWhole(header: Uint8Array): boolean {
  const [resourceManager, type] = [header[RECORD_HEADER.resourceManager], header[RECORD_HEADER.info]! & HEAP.mask];
  return (
    resourceManager === RMGR.transaction ||
    (resourceManager === RMGR.heap && (type === HEAP.truncate || type === HEAP.inPlace))
  );
}

/** Returns bytes that start with the record's header, which may span two pages. */
function readRecordHeader(fragments: readonly Uint8Array[]): Uint8Array {
  const [first] = fragments;
  if (first && first.length >= RECORD_HEADER.bytes) return first;
  return concatBytes(fragments.slice(0, 2).map(fragment => fragment.subarray(0, RECORD_HEADER.bytes)));
}

function isSwitchRecord({ resourceManager, info }: WalRecord): boolean {
  return resourceManager === RMGR.xlog && (info & 0xf0) === XLOG_SWITCH;
}

const alignTo8Bytes = (offset: number): number => Math.ceil(offset / 8) * 8;

export function toDataView(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Joins the parts. A single part is returned as it is, without a copy. */
export function concatBytes(parts: readonly Uint8Array[]): Uint8Array {
  if (parts.length === 1) return parts[0]!;
  const joined = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    joined.set(part, offset);
    offset += part.length;
  }
  return joined;
}
