import { readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { expect, test } from 'vitest';
import { decompressArchiveObject } from '../src/compression.ts';
import { decompressZstdInThread } from '../src/zstd-fallback.ts';

/** Larger than the fallback's first output buffer. */
const CONTENT = Buffer.alloc(17 * 1024 ** 2, 'some WAL');
/** The output of `compressArchiveObject` for that content. */
const ZSTD = readFileSync(new URL('written-by-node-24.zst', import.meta.url));
/** Only the checksum reveals this change. */
const ALTERED = Buffer.from(ZSTD.toString('latin1').replace('WAL', 'LAW'), 'latin1');

test('this Node.js reads the formats that the others write', async () => {
  expect(CONTENT.equals(await decompressArchiveObject('a.zst', ZSTD))).toBe(true);
  expect(CONTENT.equals(await decompressArchiveObject('a.gz', gzipSync(CONTENT)))).toBe(true);
  await expect(decompressArchiveObject('a.zst', ALTERED)).rejects.toMatchObject({ code: 'archive-damaged' });
});

test('the fallback for Zstandard rejects damaged objects, and reads an intact one afterwards', async () => {
  for (const damaged of [ALTERED, ZSTD.subarray(0, -2), Buffer.alloc(0), Buffer.from('no frame at all')])
    await expect(decompressZstdInThread(damaged)).rejects.toThrow('not valid Zstandard');
  expect(CONTENT.equals(await decompressZstdInThread(ZSTD))).toBe(true);
});
