// Patches CREATE TABLESPACE records in WAL segments, so that a restored copy creates its tablespaces inside its own
// data directory instead of in the original's locations.

import { crc32c } from './crc32c.ts';

/** Sizes and offsets from xlog_internal.h and xlogrecord.h, which are the same in PostgreSQL 14 to 19. */
const PAGE = { infoAt: 2, addressAt: 8, remainingAt: 16, blockBytesAt: 36, headerBytes: 24, longHeaderBytes: 40 };
const CONTINUES = 1;
const LONG_HEADER = 2;
const RECORD = { headerBytes: 24, infoAt: 16, managerAt: 17, crcAt: 20 };
/** From rmgrlist.h and tablespace.h. */
const [RM_TABLESPACE, CREATE] = [5, 0];
/** Marks a record whose data length takes one byte instead of four (xlogrecord.h). */
const SHORT_DATA = 255;
const OID_BYTES = 4;
/** The offset of the path in a record, for the short and the long length format. */
const PATH_OFFSETS = [RECORD.headerBytes + 2 + OID_BYTES, RECORD.headerBytes + 5 + OID_BYTES] as const;
const SLASH = 0x2f;
/** MAXPGPATH plus everything that precedes the path. */
const MAX_RECORD_BYTES = PATH_OFFSETS[1] + 1024;

/**
 * Returns the WAL segment with the location cleared in every CREATE TABLESPACE record, so that replay creates an in-place tablespace. Without this, a restored copy would write into the original server's tablespace directory, because create_tablespace_directories in tablespace.c reuses an existing one. The input buffer may be modified.
 *
 * `readPrevious` and `readNext` fetch the adjacent segments for a record that spans a boundary, and return null if there is none.
 */
export async function withInPlaceTablespaces(
  segment: Buffer,
  previous: () => Promise<Buffer | null>,
  next: () => Promise<Buffer | null>,
): Promise<Buffer> {
  // PostgreSQL rejects a segment without a valid first page anyway.
  if (segment.readUInt32LE(PAGE.blockBytesAt) === 0) return segment;
  const before = mayStartInsideRecord(segment) ? await previous() : null;
  const continuesInNext = clearLocations(segment);
  const after = continuesInNext ? await next() : null;
  if (before === null && after === null) return segment;
  const all = Buffer.concat([before, segment, after].filter(each => each !== null));
  clearLocations(all);
  const start = before?.length ?? 0;
  return all.subarray(start, start + segment.length);
}

/** True if this segment may start inside a CREATE TABLESPACE record, at or before its path. The byte to clear is then in this segment, but the record's header is in the previous one, so both are needed. */
function mayStartInsideRecord(segment: Buffer): boolean {
  const remaining = segment.readUInt32LE(PAGE.remainingAt);
  if ((segment.readUInt16LE(PAGE.infoAt) & CONTINUES) === 0 || remaining > MAX_RECORD_BYTES) return false;
  const rest = segment.subarray(PAGE.longHeaderBytes, PAGE.longHeaderBytes + remaining);
  // Records are aligned to 8 bytes, so the previous segment holds a multiple of 8 bytes of this one.
  const starts = PATH_OFFSETS.flatMap(at => [8, 16, 24, 32].map(seen => at - seen));
  return rest.at(-1) === 0 && starts.some(at => at >= 0 && rest[at] === SLASH);
}

/**
 * Patches the records that are complete in these segments. Returns true if the last record continues in the next
 * segment and may be a CREATE TABLESPACE.
 */
function clearLocations(wal: Buffer): boolean {
  const pages = new WalBuffer(wal);
  for (let at = pages.firstRecord(); at !== null; ) {
    const bytes = wal.readUInt32LE(at);
    if (bytes < RECORD.headerBytes) return false;
    const header = pages.readHeader(at);
    if (header.length <= RECORD.managerAt) return true;
    const isCreate = header[RECORD.managerAt] === RM_TABLESPACE && (header[RECORD.infoAt]! & 0xf0) === CREATE;
    if (isCreate && bytes <= MAX_RECORD_BYTES) {
      const record = pages.read(at, bytes);
      if (record.length < bytes) return true;
      if (clearLocation(record)) pages.write(at, record);
    }
    at = pages.nextRecord(at, bytes);
  }
  return false;
}

/**
 * Clears the record's path and updates its checksum. Returns false if the checksum is wrong, which means that the bytes
 * are stale file content.
 */
function clearLocation(record: Buffer): boolean {
  const computeCrc = (): number =>
    crc32c(record.subarray(0, RECORD.crcAt), crc32c(record.subarray(RECORD.headerBytes)));
  if (record.readUInt32LE(RECORD.crcAt) !== computeCrc()) return false;
  record[PATH_OFFSETS[record[RECORD.headerBytes] === SHORT_DATA ? 0 : 1]] = 0;
  record.writeUInt32LE(computeCrc(), RECORD.crcAt);
  return true;
}

/** Reads and writes records in consecutive WAL segments, skipping the page headers. */
class WalBuffer {
  readonly #wal: Buffer;
  readonly #pageBytes: number;
  readonly #address: bigint;

  constructor(wal: Buffer) {
    this.#wal = wal;
    this.#pageBytes = wal.readUInt32LE(PAGE.blockBytesAt);
    this.#address = wal.readBigUInt64LE(PAGE.addressAt);
  }

  firstRecord(): number | null {
    const start = this.#pageContentStart(0);
    if (start === null) return null;
    return (this.#pageInfo(0) & CONTINUES) === 0
      ? start
      : this.nextRecord(start, this.#wal.readUInt32LE(PAGE.remainingAt));
  }

  /** Returns the offset of the record after this one, or null if these segments contain no more. */
  nextRecord(at: number, bytes: number): number | null {
    let remaining = bytes;
    for (let from = at; ; ) {
      const available = this.#pageEnd(from) - from;
      const next = this.#align(from + remaining);
      if (remaining <= available && next < this.#pageEnd(from)) return next;
      const page = this.#pageEnd(from);
      const start = this.#pageContentStart(page);
      // If the record's continuation was never written, new records start on this page instead.
      if (start === null || remaining <= available || (this.#pageInfo(page) & CONTINUES) === 0) return start;
      remaining -= available;
      from = start;
    }
  }

  /** Returns a record's header. Nearly all headers are within one page and need no copy. */
  readHeader(at: number): Buffer {
    const end = at + RECORD.headerBytes;
    return end <= this.#pageEnd(at) ? this.#wal.subarray(at, end) : this.read(at, RECORD.headerBytes);
  }

  /** Returns fewer bytes if the segments end first. */
  read(at: number, bytes: number): Buffer {
    return Buffer.concat([...this.#parts(at, bytes)]);
  }

  write(at: number, record: Buffer): void {
    let done = 0;
    for (const part of this.#parts(at, record.length)) done += record.copy(part, 0, done);
  }

  *#parts(at: number, bytes: number): Generator<Buffer> {
    let remaining = bytes;
    for (
      let from: number | null = at;
      from !== null && remaining > 0;
      from = this.#pageContentStart(this.#pageEnd(from))
    ) {
      const part = this.#wal.subarray(from, Math.min(from + remaining, this.#pageEnd(from)));
      remaining -= part.length;
      yield part;
    }
  }

  #align(at: number): number {
    return Math.ceil(at / 8) * 8;
  }

  #pageEnd(at: number): number {
    return (Math.floor(at / this.#pageBytes) + 1) * this.#pageBytes;
  }

  #pageInfo(page: number): number {
    return this.#wal.readUInt16LE(page + PAGE.infoAt);
  }

  /**
   * Returns the offset after a page's header, or null if the page has the wrong address, which marks the end of the
   * WAL.
   */
  #pageContentStart(page: number): number | null {
    if (page >= this.#wal.length || this.#wal.readBigUInt64LE(page + PAGE.addressAt) !== this.#address + BigInt(page))
      return null;
    return page + ((this.#pageInfo(page) & LONG_HEADER) === 0 ? PAGE.headerBytes : PAGE.longHeaderBytes);
  }
}
