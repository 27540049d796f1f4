// The size of the WAL segment files in a data directory.

import { join } from 'node:path';
import { isWalSegmentName } from '@understudy/core/wal';
import { stat } from '@understudy/os/fs';

/** initdb's default. Used only for a data directory without WAL files, where the size does not matter. */
const DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024;

/**
 * Returns a data directory's WAL segment size, which is fixed at initdb. The size is taken from one of the segment
 * files in `names`.
 */
export async function readWalSegmentBytes(walDirectory: string, names: readonly string[]): Promise<number> {
  const sample = names.find(isWalSegmentName);
  return (sample !== undefined && (await stat(join(walDirectory, sample))).size) || DEFAULT_SEGMENT_BYTES;
}
