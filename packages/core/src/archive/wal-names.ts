// Names of WAL objects in the archive. A name is derived from the timeline and LSN range, so an upload is idempotent
// and a listing alone shows which WAL is there.

import type { Lsn } from '../cluster/index.ts';

/**
 * A range of WAL that is stored as one archive object: a complete segment, or part of a segment that is still being
 * written. Objects are immutable, because the bytes at a given timeline and LSN never change.
 */
export interface WalArchiveObject {
  readonly name: string;
  readonly timeline: number;
  readonly startLsn: Lsn;
  /** End of the range, exclusive. */
  readonly endLsn: Lsn;
}

const BYTES_PER_XLOG_ID = 0x1_0000_0000n;

/** Returns PostgreSQL's file name for the segment that contains `lsn` (XLogFileName in xlog_internal.h). */
export function walSegmentName(timeline: number, lsn: Lsn, segmentBytes: number): string {
  const segmentNumber = lsn / BigInt(segmentBytes);
  const segmentsPerXlogId = BYTES_PER_XLOG_ID / BigInt(segmentBytes);
  return [BigInt(timeline), segmentNumber / segmentsPerXlogId, segmentNumber % segmentsPerXlogId].map(hex).join('');
}

/** Returns the LSN at which the segment that contains `lsn` starts. */
export function walSegmentStart(lsn: Lsn, segmentBytes: number): Lsn {
  return lsn - (lsn % BigInt(segmentBytes));
}

function hex(value: bigint): string {
  return value.toString(16).toUpperCase().padStart(8, '0');
}

/** Returns the archive prefix under which a timeline's WAL is stored. */
export function walArchivePrefix(timeline: number): string {
  return `wal/${hex(BigInt(timeline))}/`;
}

/** Returns the object name for a range within one segment, without the compression suffix. */
export function walObjectName(
  { timeline, startLsn, endLsn }: Omit<WalArchiveObject, 'name'>,
  segmentBytes: number,
): string {
  const segmentStartLsn = walSegmentStart(startLsn, segmentBytes);
  const name = `${walArchivePrefix(timeline)}${walSegmentName(timeline, startLsn, segmentBytes)}`;
  return endLsn - startLsn === BigInt(segmentBytes)
    ? name
    : `${name}.${hex(startLsn - segmentStartLsn)}-${hex(endLsn - segmentStartLsn)}`;
}

const WAL_OBJECT_PATTERN =
  /^wal\/([0-9A-F]{8})\/\1([0-9A-F]{8})([0-9A-F]{8})(?:\.([0-9A-F]{8})-([0-9A-F]{8}))?\.(?:gz|zst)$/;

/** Parses a WAL object's name, including its compression suffix. Returns null for any other name. */
export function parseWalObjectName(name: string, segmentBytes: number): WalArchiveObject | null {
  const match = WAL_OBJECT_PATTERN.exec(name);
  if (!match) return null;
  const [, timeline = '', xlogId, segment, startOffset, endOffset] = match;
  const segmentStartLsn =
    (BigInt(`0x${xlogId}`) * (BYTES_PER_XLOG_ID / BigInt(segmentBytes)) + BigInt(`0x${segment}`)) *
    BigInt(segmentBytes);
  return {
    name,
    timeline: Number.parseInt(timeline, 16),
    startLsn: segmentStartLsn + (startOffset === undefined ? 0n : BigInt(`0x${startOffset}`)),
    endLsn: segmentStartLsn + (endOffset === undefined ? BigInt(segmentBytes) : BigInt(`0x${endOffset}`)),
  };
}

/** Returns PostgreSQL's name for a timeline's history file. */
export function timelineHistoryFileName(timeline: number): string {
  return `${hex(BigInt(timeline))}.history`;
}
