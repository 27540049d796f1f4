// Scans WAL for the commit records of transactions that removed relation files. `understudy restore --before` uses the
// scan to find the transaction that dropped or truncated a table.

import type { Lsn } from '../cluster/index.ts';

/** A committed transaction that removed relation files: it dropped, truncated or rewrote tables. */
export interface RelationDrop {
  readonly xid: number;
  /** Commit time, by the primary's clock. */
  readonly atMs: number;
  /** LSN of the commit record. */
  readonly lsn: Lsn;
  readonly files: readonly { readonly database: number; readonly relfilenode: number }[];
}

/** Sizes of the page headers (XLogPageHeaderData and XLogLongPageHeaderData in xlog_internal.h). */
const [SHORT_PAGE_HEADER_BYTES, LONG_PAGE_HEADER_BYTES] = [24, 40];
const PAGE_FLAGS = { isContinued: 1, isLong: 2, isOverwritten: 8 } as const;
/** Size of XLogRecord in xlogrecord.h: length, transaction, previous record, info, resource manager, checksum. */
const RECORD_HEADER_BYTES = 24;
const RM_XACT_ID = 1;
/**
 * Constants from xact.h. The first group decodes a commit record's xl_info field. The second group holds the xinfo
 * flags, which tell which optional sections the record has.
 */
const [XLOG_XACT_OPMASK, XLOG_XACT_COMMIT, XLOG_XACT_HAS_INFO] = [0x70, 0x00, 0x80];
const [HAS_DATABASE, HAS_SUBTRANSACTIONS, HAS_FILES] = [1, 2, 4];
/** IDs of the headers that precede a record's main data. */
const [BLOCK_ID_DATA_SHORT, BLOCK_ID_DATA_LONG, BLOCK_ID_ORIGIN, BLOCK_ID_TOPLEVEL_XID] = [255, 254, 253, 252];
/** PostgreSQL's epoch, 2000-01-01, as Unix time. */
const POSTGRES_EPOCH_MS = 946_684_800_000;

/** Reads consecutive WAL segments and finds the transactions that removed relation files. */
export class RelationDropScanner {
  /** A record that continues on the next page. */
  #partialRecord: { readonly lsn: Lsn; readonly bytes: Uint8Array; bytesRead: number } | null = null;

  /**
   * Scans the next segment. The scan may start at any segment; a record that began before the first scanned segment is
   * skipped.
   */
  scanSegment(segment: Uint8Array, startLsn: Lsn): readonly RelationDrop[] {
    const drops: RelationDrop[] = [];
    const view = toDataView(segment);
    // The first page of a segment has the long header, which contains the page size.
    if (segment.length < LONG_PAGE_HEADER_BYTES || (view.getUint16(2, true) & PAGE_FLAGS.isLong) === 0) return drops;
    const pageBytes = view.getUint32(36, true);
    for (let pageOffset = 0; pageOffset + pageBytes <= segment.length; pageOffset += pageBytes) {
      const info = view.getUint16(pageOffset + 2, true);
      // End of valid WAL: the page is unwritten, or left over from a recycled segment.
      if (
        view.getUint16(pageOffset, true) === 0 ||
        view.getBigUint64(pageOffset + 8, true) !== startLsn + BigInt(pageOffset)
      )
        break;
      const pageEnd = pageOffset + pageBytes;
      let offset = pageOffset + ((info & PAGE_FLAGS.isLong) === 0 ? SHORT_PAGE_HEADER_BYTES : LONG_PAGE_HEADER_BYTES);
      if ((info & PAGE_FLAGS.isContinued) === 0 || (info & PAGE_FLAGS.isOverwritten) !== 0) this.#partialRecord = null;
      else {
        const remainingBytes = view.getUint32(pageOffset + 16, true);
        offset = this.#readContinuation(segment, offset, Math.min(offset + remainingBytes, pageEnd), drops);
      }
      this.#readRecords(segment, view, { offset, pageEnd, startLsn }, drops);
    }
    return drops;
  }

  /**
   * Appends the bytes between `from` and `to` to the partial record, if there is one, and parses the record once it is
   * complete. Returns the offset at which the next record may start.
   */
  #readContinuation(segment: Uint8Array, from: number, to: number, drops: RelationDrop[]): number {
    const record = this.#partialRecord;
    if (record) {
      const chunk = segment.subarray(from, from + Math.min(to - from, record.bytes.length - record.bytesRead));
      record.bytes.set(chunk, record.bytesRead);
      record.bytesRead += chunk.length;
      if (record.bytesRead === record.bytes.length) {
        this.#partialRecord = null;
        drops.push(...parseRelationDrop(record.bytes, record.lsn));
      }
    }
    return alignTo8Bytes(to);
  }

  #readRecords(
    segment: Uint8Array,
    view: DataView,
    { offset, pageEnd, startLsn }: { offset: number; pageEnd: number; startLsn: Lsn },
    drops: RelationDrop[],
  ): void {
    for (let recordOffset = offset; recordOffset < pageEnd; ) {
      const length = view.getUint32(recordOffset, true);
      if (length < RECORD_HEADER_BYTES) return;
      const lsn = startLsn + BigInt(recordOffset);
      const fitsOnPage = recordOffset + length <= pageEnd;
      // Most records are not commits, so a record that fits on the page is inspected in place, without being copied.
      if (fitsOnPage && segment[recordOffset + 17] === RM_XACT_ID)
        drops.push(...parseRelationDrop(segment.subarray(recordOffset, recordOffset + length), lsn));
      if (!fitsOnPage) {
        const bytes = new Uint8Array(length);
        bytes.set(segment.subarray(recordOffset, pageEnd));
        this.#partialRecord = { lsn, bytes, bytesRead: pageEnd - recordOffset };
        return;
      }
      recordOffset = alignTo8Bytes(recordOffset + length);
    }
  }
}

const alignTo8Bytes = (offset: number): number => (offset + 7) & ~7;
const toDataView = (bytes: Uint8Array): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

/** Returns one element if the record is a commit that removed files, otherwise none. */
function parseRelationDrop(record: Uint8Array, lsn: Lsn): readonly RelationDrop[] {
  const view = toDataView(record);
  const info = record[16]!;
  if (record[17] !== RM_XACT_ID || (info & XLOG_XACT_OPMASK) !== XLOG_XACT_COMMIT || (info & XLOG_XACT_HAS_INFO) === 0)
    return [];
  let offset = findMainDataOffset(record);
  if (offset === null) return [];
  const atMs = Number(view.getBigInt64(offset, true) / 1000n) + POSTGRES_EPOCH_MS;
  const xinfo = view.getUint32(offset + 8, true);
  offset += 12;
  if ((xinfo & HAS_FILES) === 0) return [];
  if ((xinfo & HAS_DATABASE) !== 0) offset += 8;
  if ((xinfo & HAS_SUBTRANSACTIONS) !== 0) offset += 4 + 4 * view.getUint32(offset, true);
  const count = view.getUint32(offset, true);
  const files = Array.from({ length: count }, (_, i) => ({
    database: view.getUint32(offset! + 4 + i * 12 + 4, true),
    relfilenode: view.getUint32(offset! + 4 + i * 12 + 8, true),
  }));
  return [{ xid: view.getUint32(4, true), atMs, lsn, files }];
}

/** Returns the offset of the record's main data, or null if it has none. */
function findMainDataOffset(record: Uint8Array): number | null {
  for (let offset = RECORD_HEADER_BYTES; offset < record.length; ) {
    const id = record[offset];
    if (id === BLOCK_ID_DATA_SHORT) return offset + 2;
    if (id === BLOCK_ID_DATA_LONG) return offset + 5;
    if (id === BLOCK_ID_ORIGIN) offset += 3;
    else if (id === BLOCK_ID_TOPLEVEL_XID) offset += 5;
    else return null;
  }
  return null;
}
