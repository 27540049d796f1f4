import { randomBytes } from 'node:crypto';
import { open, readFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it } from 'vitest';
import { BlockWriter } from '../src/block-writer.ts';
import { markBufferFreeable } from '../src/buffer-release.ts';
import type { FileHandle } from '../src/fs.ts';
import { withTemporaryDirectory } from '../src/temporary-directory.ts';

const MIB = 1024 ** 2;
const CONTENT = randomBytes(24 * MIB);

/** Writes `CONTENT` as slices of buffers that the writer may free, and returns what the file then holds. */
async function writeThrough(change: (file: FileHandle) => Partial<FileHandle>): Promise<Buffer> {
  return await withTemporaryDirectory(null, join(tmpdir(), 'understudy-blocks-'), async directory => {
    await using file = await open(join(directory, 'file'), 'w');
    const writer = new BlockWriter();
    writer.begin(Object.assign(file, change(file)));
    for (let start = 0; start < CONTENT.length; start += MIB) {
      const chunk = markBufferFreeable(Buffer.from(CONTENT.subarray(start, start + MIB)));
      for (const slice of [chunk.subarray(0, 1000), chunk.subarray(1000)]) await writer.write(slice);
    }
    await writer.end();
    return await readFile(join(directory, 'file'));
  });
}

it('writes all data in order, also if the kernel accepts only a part', async () => {
  expect(CONTENT.equals(await writeThrough(() => ({})))).toBe(true);
  const inPart = (file: FileHandle) => ({ writev: ([first]: Buffer[]) => file.write(first!, 0, 500) }) as object;
  expect(CONTENT.equals(await writeThrough(inPart))).toBe(true);
});

it('reports a failed write', async () => {
  await expect(writeThrough(() => ({ writev: () => Promise.reject(new Error('no space')) }))).rejects.toThrow(
    'no space',
  );
});

it('joins waiting blocks into writes of at most 1 MiB', async () => {
  const sizes: number[] = [];
  await writeThrough(file => {
    const writev = file.writev.bind(file);
    return { writev: (blocks: Buffer[]) => (sizes.push(Buffer.concat(blocks).length), writev(blocks)) } as object;
  });
  expect(Math.max(...sizes)).toBe(MIB);
});
