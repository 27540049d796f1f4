// Finds out how far back the WAL in a data directory goes.

import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import { walSegmentName, walSegmentStart } from '@understudy/core/wal';
import { readdir } from '@understudy/os/fs';
import { readWalSegmentBytes } from './wal-segments.ts';

/** The first digits of a segment's file name are its timeline. */
const TIMELINE_DIGITS = 8;

/** Returns the oldest position from which pg_wal has every segment up to the one that contains `lsn`. */
export async function readOldestWalLsn(dataDirectory: string, lsn: Lsn): Promise<Lsn> {
  const walDirectory = join(dataDirectory, 'pg_wal');
  const names = await readdir(walDirectory);
  const segmentBytes = await readWalSegmentBytes(walDirectory, names);
  const segments = new Set(names.map(name => name.slice(TIMELINE_DIGITS)));
  const hasSegmentBefore = (start: Lsn): boolean =>
    start > 0n && segments.has(walSegmentName(0, start - 1n, segmentBytes).slice(TIMELINE_DIGITS));
  let oldest = walSegmentStart(lsn, segmentBytes);
  while (hasSegmentBefore(oldest)) oldest -= BigInt(segmentBytes);
  return oldest;
}
