// Names of the files in pg_wal (xlog_internal.h).

import type { Lsn } from '../cluster/index.ts';

const BYTES_PER_XLOG_ID = 0x1_0000_0000n;
const SEGMENT_NAME = /^([0-9A-F]{8})([0-9A-F]{8})([0-9A-F]{8})(?:\.partial)?$/;

/** Formats a number as the eight hexadecimal digits that WAL file names use. */
export function toHex8(value: bigint | number): string {
  return value.toString(16).toUpperCase().padStart(8, '0');
}

/** Returns the name of the segment that contains `lsn` (XLogFileName). */
export function walSegmentName(timeline: number, lsn: Lsn, segmentBytes: number): string {
  return [timeline, lsn / BYTES_PER_XLOG_ID, (lsn % BYTES_PER_XLOG_ID) / BigInt(segmentBytes)].map(toHex8).join('');
}

/** Parses a segment's name, with or without the suffix `.partial` (XLogFromFileName). Returns null for other names. */
export function parseWalSegmentName(name: string, segmentBytes: number): { timeline: number; startLsn: Lsn } | null {
  const match = SEGMENT_NAME.exec(name);
  if (!match) return null;
  const [, timeline = '', xlogId, segment] = match;
  return {
    timeline: Number.parseInt(timeline, 16),
    startLsn: BigInt(`0x${xlogId}`) * BYTES_PER_XLOG_ID + BigInt(`0x${segment}`) * BigInt(segmentBytes),
  };
}

/** Returns true for the name of a segment. A `.partial` file, which recovery never reads, does not count. */
export function isWalSegmentName(name: string): boolean {
  return SEGMENT_NAME.test(name) && !name.endsWith('.partial');
}

/** Returns the LSN at which the segment that contains `lsn` starts. */
export function walSegmentStart(lsn: Lsn, segmentBytes: number): Lsn {
  return lsn - (lsn % BigInt(segmentBytes));
}

export function timelineHistoryFileName(timeline: number): string {
  return `${toHex8(timeline)}.history`;
}

export function isTimelineHistoryFileName(name: string): boolean {
  return /^[0-9A-F]{8}\.history$/.test(name);
}
