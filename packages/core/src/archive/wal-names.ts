// Names of WAL objects in the archive. A name is derived from the timeline and LSN range, so an upload is idempotent
// and a listing alone shows which WAL is there.

import type { Lsn } from '../cluster/index.ts';
import { parseWalSegmentName, toHex8, walSegmentName, walSegmentStart } from '../wal/index.ts';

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

/** Returns the archive prefix under which a timeline's WAL is stored. */
export function walArchivePrefix(timeline: number): string {
  return `wal/${toHex8(timeline)}/`;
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
    : `${name}.${toHex8(startLsn - segmentStartLsn)}-${toHex8(endLsn - segmentStartLsn)}`;
}

const WAL_OBJECT_PATTERN = /^wal\/(\w{8})\/(\1\w+)(?:\.([0-9A-F]{8})-([0-9A-F]{8}))?\.(?:gz|zst)$/;

/** Parses a WAL object's name, including its compression suffix. Returns null for any other name. */
export function parseWalObjectName(name: string, segmentBytes: number): WalArchiveObject | null {
  const [, , segmentName = '', startOffset, endOffset] = WAL_OBJECT_PATTERN.exec(name) ?? [];
  const segment = parseWalSegmentName(segmentName, segmentBytes);
  if (!segment) return null;
  return {
    name,
    timeline: segment.timeline,
    startLsn: segment.startLsn + (startOffset === undefined ? 0n : BigInt(`0x${startOffset}`)),
    endLsn: segment.startLsn + (endOffset === undefined ? BigInt(segmentBytes) : BigInt(`0x${endOffset}`)),
  };
}

/** Groups WAL objects by the file name of their segment. */
export function groupBySegment(
  wal: readonly WalArchiveObject[],
  segmentBytes: number,
): ReadonlyMap<string, readonly WalArchiveObject[]> {
  return Map.groupBy(wal, ({ timeline, startLsn }) => walSegmentName(timeline, startLsn, segmentBytes));
}
