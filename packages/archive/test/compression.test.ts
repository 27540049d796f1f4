import { readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { expect, test } from 'vitest';
import { decompressArchiveObject } from '../src/compression.ts';

/** Larger than the largest output buffer. */
const CONTENT = Buffer.alloc(17 * 1024 ** 2, 'some WAL');
/** The output of `compressArchiveObject` for that content. */
const ZSTD = readFileSync(new URL('repeated-text.zst', import.meta.url));
/** Only the checksum reveals this change. */
const ALTERED = Buffer.from(ZSTD.toString('latin1').replace('WAL', 'LAW'), 'latin1');

test('objects are read in both formats', async () => {
  expect(CONTENT.equals(await decompressArchiveObject('a.zst', ZSTD))).toBe(true);
  expect(CONTENT.equals(await decompressArchiveObject('a.gz', gzipSync(CONTENT)))).toBe(true);
});

test.each([
  ['altered', ALTERED],
  ['truncated', ZSTD.subarray(0, -2)],
  ['empty', Buffer.alloc(0)],
  ['not compressed', Buffer.from('no frame at all')],
])('an object that is %s is reported as damaged', async (_, content) => {
  await expect(decompressArchiveObject('a.zst', content)).rejects.toMatchObject({ code: 'archive-damaged' });
});
