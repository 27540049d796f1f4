// Frees large buffers as soon as they have been consumed, instead of waiting for the garbage collector. Otherwise V8
// runs a full collection for every 64 MB of buffers allocated, and each new buffer needs fresh pages from the kernel,
// which take longer to map than to fill. When streaming gigabytes, these two costs took a third of the time.

import { MessageChannel } from 'node:worker_threads';

/**
 * JavaScript has no call that frees a buffer. However, a buffer that is transferred to a closed port is detached and
 * dropped ("message port post message steps" in the HTML standard).
 */
const { port1: closedPort } = new MessageChannel();
closedPort.close();

const freeableBuffers = new WeakSet<ArrayBufferLike>();

/**
 * Frees the memory immediately, which leaves all views of it empty. No other thread may be using it. Small buffers,
 * which share Node's pool, are left alone.
 */
export function freeBuffer(memory: ArrayBufferLike): void {
  if (memory instanceof ArrayBuffer && memory.byteLength > Buffer.poolSize * 2) closedPort.postMessage(null, [memory]);
}

/**
 * Marks the memory behind this chunk as used only by the stream's single reader, so that a BufferReleaser may free it.
 */
export function markBufferFreeable(chunk: Buffer): Buffer {
  freeableBuffers.add(chunk.buffer);
  return chunk;
}

/**
 * Frees the buffers of a stream behind its reader. When the reader advances to the next buffer marked with
 * markBufferFreeable, the previous one counts as consumed.
 */
export class BufferReleaser {
  #current: ArrayBufferLike | null = null;
  readonly #consumed: ArrayBufferLike[] = [];

  advanceTo({ buffer }: Buffer): void {
    if (buffer === this.#current || !freeableBuffers.has(buffer)) return;
    if (this.#current !== null) this.#consumed.push(this.#current);
    this.#current = buffer;
  }

  /** Frees the consumed buffers. Call it only when no write of earlier data is still in progress. */
  releaseConsumed(): void {
    for (const memory of this.#consumed.splice(0)) freeBuffer(memory);
  }
}
