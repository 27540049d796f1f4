// Patches CREATE TABLESPACE records in WAL segments, so that a restored copy creates its tablespaces inside its own
// data directory instead of at the original server's paths.

import { crc32c } from './crc32c.ts';

/** Sizes and offsets from xlog_internal.h and xlogrecord.h, which are the same in PostgreSQL 14 to 19. */
const PAGE_LAYOUT = {
  infoOffset: 2,
  addressOffset: 8,
  remainingLengthOffset: 16,
  blockSizeOffset: 36,
  headerBytes: 24,
  longHeaderBytes: 40,
};
const XLP_FIRST_IS_CONTRECORD = 1;
const XLP_LONG_HEADER = 2;
const RECORD_LAYOUT = { headerBytes: 24, infoOffset: 16, rmgrIdOffset: 17, crcOffset: 20 };
/** From rmgrlist.h and tablespace.h. */
const [RM_TBLSPC_ID, XLOG_TBLSPC_CREATE] = [5, 0];
/** Marks a record whose data length takes one byte instead of four (xlogrecord.h). */
const XLR_BLOCK_ID_DATA_SHORT = 255;
const OID_BYTES = 4;
/** The offset of the path in a record, for the short and the long length format. */
const PATH_OFFSETS = [RECORD_LAYOUT.headerBytes + 2 + OID_BYTES, RECORD_LAYOUT.headerBytes + 5 + OID_BYTES] as const;
const SLASH = 0x2f;
/** The maximum size of a CREATE TABLESPACE record: MAXPGPATH plus everything that precedes the path. */
const MAX_RECORD_BYTES = PATH_OFFSETS[1] + 1024;

/**
 * Returns the WAL segment with the location cleared in every CREATE TABLESPACE record, so that replay creates an
 * in-place tablespace. Without this, a restored copy would write into the original server's tablespace directory,
 * because create_tablespace_directories in tablespace.c reuses an existing directory. The input buffer may be modified.
 *
 * `readPrevious` and `readNext` fetch the adjacent segments for a record that spans a segment boundary. They return
 * null if that segment does not exist.
 */
export async function clearTablespaceLocations(
  segment: Buffer,
  readPrevious: () => Promise<Buffer | null>,
  readNext: () => Promise<Buffer | null>,
): Promise<Buffer> {
  // Leave a segment without a valid first page unchanged. PostgreSQL rejects it anyway.
  if (segment.readUInt32LE(PAGE_LAYOUT.blockSizeOffset) === 0) return segment;
  const previousSegment = mayStartInsideRecord(segment) ? await readPrevious() : null;
  const continuesInNext = clearLocationsInBuffer(segment);
  const nextSegment = continuesInNext ? await readNext() : null;
  if (previousSegment === null && nextSegment === null) return segment;
  const joined = Buffer.concat([previousSegment, segment, nextSegment].filter(part => part !== null));
  clearLocationsInBuffer(joined);
  const start = previousSegment?.length ?? 0;
  return joined.subarray(start, start + segment.length);
}

/**
 * True if this segment may start inside a CREATE TABLESPACE record, at or before the record's path. The byte to clear
 * is then in this segment while the record starts in the previous one, so both segments are needed.
 */
function mayStartInsideRecord(segment: Buffer): boolean {
  const remaining = segment.readUInt32LE(PAGE_LAYOUT.remainingLengthOffset);
  if ((segment.readUInt16LE(PAGE_LAYOUT.infoOffset) & XLP_FIRST_IS_CONTRECORD) === 0 || remaining > MAX_RECORD_BYTES)
    return false;
  const continuation = segment.subarray(PAGE_LAYOUT.longHeaderBytes, PAGE_LAYOUT.longHeaderBytes + remaining);
  // Records are aligned to 8 bytes, so the part of the record in the previous segment is a multiple of 8 bytes long.
  const pathOffsets = PATH_OFFSETS.flatMap(offset =>
    [8, 16, 24, 32].map(bytesInPreviousSegment => offset - bytesInPreviousSegment),
  );
  return continuation.at(-1) === 0 && pathOffsets.some(offset => offset >= 0 && continuation[offset] === SLASH);
}

/**
 * Patches the CREATE TABLESPACE records that lie entirely within `wal`. Returns true if the last record continues in
 * the next segment and may be a CREATE TABLESPACE.
 */
function clearLocationsInBuffer(wal: Buffer): boolean {
  const pages = new WalBuffer(wal);
  for (let offset = pages.firstRecord(); offset !== null; ) {
    const bytes = wal.readUInt32LE(offset);
    if (bytes < RECORD_LAYOUT.headerBytes) return false;
    const header = pages.readHeader(offset);
    if (header.length <= RECORD_LAYOUT.rmgrIdOffset) return true;
    const isCreate =
      header[RECORD_LAYOUT.rmgrIdOffset] === RM_TBLSPC_ID &&
      (header[RECORD_LAYOUT.infoOffset]! & 0xf0) === XLOG_TBLSPC_CREATE;
    if (isCreate && bytes <= MAX_RECORD_BYTES) {
      const record = pages.read(offset, bytes);
      if (record.length < bytes) return true;
      if (clearLocationInRecord(record)) pages.write(offset, record);
    }
    offset = pages.nextRecord(offset, bytes);
  }
  return false;
}

/**
 * Clears the record's path and updates its checksum. Changes nothing and returns false if the existing checksum is
 * wrong, which means that the bytes are stale file content.
 */
function clearLocationInRecord(record: Buffer): boolean {
  const computeCrc = (): number =>
    crc32c(record.subarray(0, RECORD_LAYOUT.crcOffset), crc32c(record.subarray(RECORD_LAYOUT.headerBytes)));
  if (record.readUInt32LE(RECORD_LAYOUT.crcOffset) !== computeCrc()) return false;
  record[PATH_OFFSETS[record[RECORD_LAYOUT.headerBytes] === XLR_BLOCK_ID_DATA_SHORT ? 0 : 1]] = 0;
  record.writeUInt32LE(computeCrc(), RECORD_LAYOUT.crcOffset);
  return true;
}

/** Reads and writes records in consecutive WAL segments, skipping the page headers. */
class WalBuffer {
  readonly #wal: Buffer;
  readonly #pageBytes: number;
  readonly #startLsn: bigint;

  constructor(wal: Buffer) {
    this.#wal = wal;
    this.#pageBytes = wal.readUInt32LE(PAGE_LAYOUT.blockSizeOffset);
    this.#startLsn = wal.readBigUInt64LE(PAGE_LAYOUT.addressOffset);
  }

  firstRecord(): number | null {
    const start = this.#pageContentStart(0);
    if (start === null) return null;
    return (this.#pageInfo(0) & XLP_FIRST_IS_CONTRECORD) === 0
      ? start
      : this.nextRecord(start, this.#wal.readUInt32LE(PAGE_LAYOUT.remainingLengthOffset));
  }

  /**
   * Returns the offset of the record that follows the record at `offset`, which is `bytes` long. Returns null if these
   * segments contain no more records.
   */
  nextRecord(offset: number, bytes: number): number | null {
    let remaining = bytes;
    for (let from = offset; ; ) {
      const available = this.#pageEnd(from) - from;
      const nextOffset = this.#align(from + remaining);
      if (remaining <= available && nextOffset < this.#pageEnd(from)) return nextOffset;
      const page = this.#pageEnd(from);
      const start = this.#pageContentStart(page);
      // If the record's continuation was never written, new records start on this page instead.
      if (start === null || remaining <= available || (this.#pageInfo(page) & XLP_FIRST_IS_CONTRECORD) === 0)
        return start;
      remaining -= available;
      from = start;
    }
  }

  /** Returns a record's header. Nearly all headers are within one page and need no copy. */
  readHeader(offset: number): Buffer {
    const end = offset + RECORD_LAYOUT.headerBytes;
    return end <= this.#pageEnd(offset)
      ? this.#wal.subarray(offset, end)
      : this.read(offset, RECORD_LAYOUT.headerBytes);
  }

  /** Reads `bytes` bytes from `offset`, skipping page headers. Returns fewer bytes if the buffer ends first. */
  read(offset: number, bytes: number): Buffer {
    return Buffer.concat([...this.#fragments(offset, bytes)]);
  }

  write(offset: number, record: Buffer): void {
    let copiedBytes = 0;
    for (const fragment of this.#fragments(offset, record.length)) copiedBytes += record.copy(fragment, 0, copiedBytes);
  }

  *#fragments(offset: number, bytes: number): Generator<Buffer> {
    let remaining = bytes;
    for (
      let from: number | null = offset;
      from !== null && remaining > 0;
      from = this.#pageContentStart(this.#pageEnd(from))
    ) {
      const fragment = this.#wal.subarray(from, Math.min(from + remaining, this.#pageEnd(from)));
      remaining -= fragment.length;
      yield fragment;
    }
  }

  #align(offset: number): number {
    return Math.ceil(offset / 8) * 8;
  }

  #pageEnd(offset: number): number {
    return (Math.floor(offset / this.#pageBytes) + 1) * this.#pageBytes;
  }

  #pageInfo(page: number): number {
    return this.#wal.readUInt16LE(page + PAGE_LAYOUT.infoOffset);
  }

  /**
   * Returns the offset after the header of the page that starts at offset `page`. Returns null if the page is beyond
   * the buffer, or if its header has an unexpected LSN (xlp_pageaddr), which marks the end of the WAL.
   */
  #pageContentStart(page: number): number | null {
    if (
      page >= this.#wal.length ||
      this.#wal.readBigUInt64LE(page + PAGE_LAYOUT.addressOffset) !== this.#startLsn + BigInt(page)
    )
      return null;
    return (
      page + ((this.#pageInfo(page) & XLP_LONG_HEADER) === 0 ? PAGE_LAYOUT.headerBytes : PAGE_LAYOUT.longHeaderBytes)
    );
  }
}
