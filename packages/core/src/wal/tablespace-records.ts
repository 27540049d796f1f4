// Patches CREATE TABLESPACE records in WAL segments, so that a restored copy creates its tablespaces inside its own
// data directory instead of at the original server's paths.

import { crc32c } from './crc32c.ts';
import {
  concatBytes,
  decodePageHeader,
  RECORD_HEADER,
  RMGR,
  toDataView,
  type WalRecord,
  WalRecordReader,
} from './reader.ts';
import { decodeRecordBody } from './record-body.ts';

/** From tablespace.h. The record's data is the tablespace's OID, followed by its path. */
const XLOG_TBLSPC_CREATE = 0;
const OID_BYTES = 4;
/** The offset of the path in a record, for the short and the long format of the data's length. */
const PATH_OFFSETS = [RECORD_HEADER.bytes + 2 + OID_BYTES, RECORD_HEADER.bytes + 5 + OID_BYTES] as const;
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
  segment: Uint8Array,
  readPrevious: () => Promise<Uint8Array | null>,
  readNext: () => Promise<Uint8Array | null>,
): Promise<Uint8Array> {
  const firstPage = decodePageHeader(segment);
  // Leave a segment without a valid first page unchanged. PostgreSQL rejects it anyway.
  if (firstPage === null) return segment;
  const { lsn, headerBytes, continuedBytes } = firstPage;
  const continuation = segment.subarray(headerBytes, headerBytes + continuedBytes);
  const previousSegment = mayEndCreateRecord(continuation) ? await readPrevious() : null;
  const continuesInNext = clearLocations(segment, lsn, segment.length);
  const nextSegment = continuesInNext ? await readNext() : null;
  if (previousSegment === null && nextSegment === null) return segment;
  const joined = concatBytes([previousSegment, segment, nextSegment].filter(part => part !== null));
  const start = previousSegment?.length ?? 0;
  clearLocations(joined, lsn - BigInt(start), segment.length);
  return joined.subarray(start, start + segment.length);
}

/**
 * True if the bytes with which a segment starts may be the rest of a CREATE TABLESPACE record, including its path. The
 * byte to clear is then in this segment while the record starts in the previous one, so both segments are needed.
 */
function mayEndCreateRecord(continuation: Uint8Array): boolean {
  if (continuation.length > MAX_RECORD_BYTES) return false;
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
function clearLocations(wal: Uint8Array, walLsn: bigint, segmentBytes: number): boolean {
  const reader = new WalRecordReader(walLsn, segmentBytes);
  for (const record of reader.read(wal, walLsn))
    if (record.resourceManager === RMGR.tablespace && (record.info & 0xf0) === XLOG_TBLSPC_CREATE)
      clearLocation(record);
  const { partialRecord } = reader;
  return (
    partialRecord.length > 0 && (partialRecord[RECORD_HEADER.resourceManager] ?? RMGR.tablespace) === RMGR.tablespace
  );
}

/** Clears the record's path and updates its checksum, in the WAL that the record was read from. */
function clearLocation(record: WalRecord): void {
  const bytes = concatBytes(record.fragments);
  decodeRecordBody({ ...record, fragments: [bytes] })!.data.setUint8(OID_BYTES, 0);
  const crc = crc32c(bytes.subarray(0, RECORD_HEADER.crc), crc32c(bytes.subarray(RECORD_HEADER.bytes)));
  toDataView(bytes).setUint32(RECORD_HEADER.crc, crc, true);
  let offset = 0;
  for (const fragment of record.fragments) {
    fragment.set(bytes.subarray(offset, offset + fragment.length));
    offset += fragment.length;
  }
}
