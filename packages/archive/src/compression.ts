// Compresses archive objects with Zstandard where Node.js supports it, and with gzip otherwise. Every supported
// version reads both.

import { promisify } from 'node:util';
import * as zlib from 'node:zlib';
import { ArchiveError } from './storage/storage.ts';
import { decompressZstdInThread } from './zstd-fallback.ts';

type Codec = (
  content: Buffer,
  options: { readonly chunkSize: number; readonly level?: number; readonly params?: object },
) => Promise<Buffer>;

/** Node.js supports Zstandard from version 22.15. */
type OptionalZstdFunctions = Partial<
  Record<
    'zstdCompress' | 'zstdDecompress',
    (content: Buffer, options: object, done: (error: Error | null, result: Buffer) => void) => void
  >
>;
const { zstdCompress, zstdDecompress } = zlib as OptionalZstdFunctions;

/** The asynchronous functions run in the thread pool and do not block the event loop. */
const gzip = promisify(zlib.gzip) as Codec;
const gunzip = promisify(zlib.gunzip) as Codec;
const zstd = zstdCompress ? (promisify(zstdCompress) as Codec) : null;
const unzstd = zstdDecompress ? (promisify(zstdDecompress) as Codec) : decompressZstdInThread;

/** Sets ZSTD_c_checksumFlag (zstd.h). Unlike gzip, Zstandard by default does not notice damaged content. */
const ZSTD_PARAMS = { 201: 1 };

/** The fastest level. WAL is mostly zeros and repetitions, so higher levels gain little. */
const GZIP_LEVEL = 1;

/**
 * The smallest `chunkSize` (the size of each output buffer) that is passed to zlib. With zlib's default of 16 KB, the
 * work takes three times as long.
 */
const MIN_OUTPUT_BUFFER_BYTES = 1024 * 1024;
/** Large enough for one chunk of a base backup. */
const MAX_OUTPUT_BUFFER_BYTES = 16 * 1024 * 1024 + 1;
/** The compression ratio is rarely higher than this. */
const EXPECTED_MAX_RATIO = 32;

/**
 * Returns the compressed content and the standard file extension of its format, so that an administrator can unpack the
 * object with gunzip or zstd.
 */
export async function compressArchiveObject(
  content: Buffer,
): Promise<{ readonly extension: '.zst' | '.gz'; readonly content: Buffer }> {
  return zstd
    ? { extension: '.zst', content: await zstd(content, { chunkSize: MIN_OUTPUT_BUFFER_BYTES, params: ZSTD_PARAMS }) }
    : { extension: '.gz', content: await gzip(content, { level: GZIP_LEVEL, chunkSize: MIN_OUTPUT_BUFFER_BYTES }) };
}

/** Decompresses an object, choosing the algorithm by the extension of `name`. Throws `ArchiveError`. */
export async function decompressArchiveObject(name: string, content: Buffer): Promise<Buffer> {
  try {
    const chunkSize = Math.min(
      Math.max(content.length * EXPECTED_MAX_RATIO, MIN_OUTPUT_BUFFER_BYTES),
      MAX_OUTPUT_BUFFER_BYTES,
    );
    return await (name.endsWith('.zst') ? unzstd : gunzip)(content, { chunkSize });
  } catch (error) {
    if (error instanceof ArchiveError) throw error;
    throw new ArchiveError('archive-damaged', `${name} cannot be unpacked: ${(error as Error).message}`, {
      cause: error,
    });
  }
}
