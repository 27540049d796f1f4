// Names and size of the WAL segment files in a data directory.

import { stat } from 'node:fs/promises';
import { join } from 'node:path';

/** Matches a segment's file name, and captures the timeline and the two halves of the segment number. */
export const WAL_SEGMENT_NAME: RegExp = /^([0-9A-F]{8})([0-9A-F]{8})([0-9A-F]{8})(?:\.partial)?$/;
/** initdb's default. Used only for a data directory without WAL files, where the size does not matter. */
const DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024;

/**
 * Returns a data directory's WAL segment size, which is fixed at initdb. The size is taken from one of the segment
 * files in `names`.
 */
export async function readWalSegmentBytes(walDirectory: string, names: readonly string[]): Promise<number> {
  const sample = names.find(name => WAL_SEGMENT_NAME.test(name));
  return sample === undefined ? DEFAULT_SEGMENT_BYTES : (await stat(join(walDirectory, sample))).size;
}
