// Buffers the data that a rewind fetches in a local file, so that the data directory is still untouched if the
// connection to the primary breaks halfway.

import type { FileHandle } from '@understudy/os/fs';
import { batchFileRanges, type FileRange } from './plan.ts';
import { FETCH_BATCH_BYTES, type FileRangeReader } from './target.ts';

/**
 * Fetches the ranges in batches and appends them to `file`, which must be empty. Returns a reader that reads them back:
 * each call ignores its argument and returns the next batch.
 */
export async function spoolRangesToFile(
  file: FileHandle,
  ranges: readonly FileRange[],
  read: FileRangeReader,
): Promise<FileRangeReader> {
  const batchLengths: (readonly (number | null)[])[] = [];
  for (const batch of batchFileRanges(ranges, FETCH_BATCH_BYTES)) {
    const contents = await read(batch);
    await file.appendFile(Buffer.concat(contents.filter(content => content !== null)));
    batchLengths.push(contents.map(content => content?.length ?? null));
  }
  let position = 0;
  return async () => {
    const lengths = batchLengths.shift()!;
    const bytes = lengths.reduce<number>((sum, length) => sum + (length ?? 0), 0);
    const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(bytes), 0, bytes, position);
    if (bytesRead < bytes) throw new Error('the fetched data cannot be read back');
    position += bytes;
    let offset = 0;
    return lengths.map(length => (length === null ? null : buffer.subarray(offset, (offset += length))));
  };
}
