// Unpacks Zstandard on versions of Node.js that lack it, with the reference library compiled to WebAssembly.

import { once } from 'node:events';
import { createRequire } from 'node:module';
import { Worker } from 'node:worker_threads';
import { SerialQueue } from '@understudy/os';
import { ArchiveError } from './storage/storage.ts';

/**
 * A frame need not state its size, so the output buffer grows from the usual to the largest size of a WAL segment.
 * -70 is ZSTD_error_dstSize_tooSmall.
 */
const THREAD_SOURCE = `
  const { parentPort, workerData } = require('node:worker_threads');
  const { init, decompress } = require(workerData.library);
  init().then(() => {
    for (let bytes = 2 ** 24; ; bytes *= 2) {
      try {
        const result = decompress(workerData.content, { defaultHeapSize: bytes });
        return parentPort.postMessage(result, [result.buffer]);
      } catch ({ message }) {
        if (!message.endsWith(' -70') || bytes === 2 ** 30) return parentPort.postMessage(null);
      }
    }
  });`;

const queue = new SerialQueue();

/**
 * Rejects with `ArchiveError` if the library cannot run, and with a plain error if the content is damaged. Objects are
 * unpacked one at a time, each in a new thread, because the library blocks and WebAssembly never returns memory.
 */
export async function decompressZstdInThread(content: Buffer): Promise<Buffer> {
  const result = await queue.run(() => runThread(content));
  if (result === null || content.length === 0) throw new Error('it is not valid Zstandard data');
  return Buffer.from(result.buffer);
}

async function runThread(content: Buffer): Promise<Uint8Array | null> {
  try {
    const library = createRequire(import.meta.url).resolve('@bokuweb/zstd-wasm');
    const thread = new Worker(THREAD_SOURCE, { eval: true, execArgv: [], workerData: { library, content } });
    const [result] = await once(thread, 'message');
    await thread.terminate();
    return result;
  } catch (cause) {
    throw new ArchiveError('archive-unreachable', `the Zstandard library failed: ${(cause as Error).message}`, {
      cause,
    });
  }
}
