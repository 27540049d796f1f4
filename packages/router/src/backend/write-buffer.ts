// Batches outgoing bytes into as few socket writes, and as few copies, as possible. Used for both client and backend
// sockets.

import type { Socket } from 'node:net';
import { atEndOfTurn } from './end-of-turn.ts';

/** Up to this size, copying into one buffer is cheaper than a vectored write. */
const MAX_COPY_BYTES = 16 * 1024;
/** The same holds for any size if the mean range is smaller than this, as in a deep pipeline. */
const MIN_VIEW_BYTES = 1024;
/** Up to this size, copying byte by byte is faster than `Buffer.copy`, which creates a view. */
export const MAX_BYTEWISE_COPY = 256;
/** The lists of ranges are reused from write to write, up to this length. */
const MAX_KEPT_RANGES = 256;

/**
 * Collects the output for one socket and writes it in one call. Adjacent ranges of the same chunk are merged, and
 * large results are not copied.
 */
export class WriteBuffer {
  readonly #socket: Socket;
  /** The first `#count` chunks, and for each its start and its end. */
  #chunks: (Buffer | string | null)[] = [];
  #bounds: number[] = [];
  #count = 0;
  #totalBytes = 0;
  #wasFull = false;
  #isScheduled = false;
  /** While this is true, only {@link flush} writes. The owner must not add more than a few messages meanwhile. */
  isHeld = false;
  readonly #flushLater = (): void => {
    this.#isScheduled = false;
    if (!this.isHeld) this.flush();
  };

  constructor(socket: Socket) {
    this.#socket = socket;
  }

  /** True while the socket's buffer is full. The socket emits `drain` when that ends. */
  get needsDrain(): boolean {
    return this.#wasFull && this.#socket.writableNeedDrain;
  }

  /** Appends a range of a chunk, typically from another socket. A string has one character for each byte. */
  addRange(chunk: Buffer | string, start: number, end: number): void {
    const count = this.#count;
    this.#totalBytes += end - start;
    if (count === 0 || chunk !== this.#chunks[count - 1] || start !== this.#bounds[2 * count - 1]) {
      this.#chunks[this.#count++] = chunk;
      this.#bounds[2 * count] = start;
    }
    this.#bounds[2 * this.#count - 1] = end;
  }

  add(part: Buffer): void {
    this.addRange(part, 0, part.length);
  }

  /**
   * Like {@link flush}, but a small write to the kernel waits for the end of this turn of the event loop. A write often
   * lets the receiver take over the core, so writes between requests make each request start with cold CPU caches.
   * Call `flush` before closing the socket.
   */
  flushSoon(): boolean {
    if (this.isHeld) return true;
    if (this.#wasFull || this.#totalBytes > MAX_COPY_BYTES) return this.flush();
    if (this.#count === 0 || this.#isScheduled) return true;
    this.#isScheduled = true;
    atEndOfTurn(this.#flushLater);
    return true;
  }

  /**
   * Writes the collected bytes. Returns false if the socket's buffer is full, in which case the caller should pause
   * until the socket drains.
   */
  flush(): boolean {
    const socket = this.#socket;
    this.#isScheduled = false;
    if (this.#count === 0) return !this.needsDrain;
    const isCopied = this.#totalBytes <= Math.max(MAX_COPY_BYTES, this.#count * MIN_VIEW_BYTES);
    const output = isCopied ? this.#copyTo(Buffer.allocUnsafe(this.#totalBytes)) : this.#toViews();
    while (this.#count > 0) this.#chunks[--this.#count] = null;
    if (this.#chunks.length > MAX_KEPT_RANGES) [this.#chunks, this.#bounds] = [[], []];
    this.#totalBytes = 0;
    this.#wasFull = false;
    if (!socket.writable) return true;
    if (!Array.isArray(output)) this.#wasFull = !socket.write(output);
    else {
      socket.cork();
      for (const view of output) this.#wasFull = !socket.write(view);
      socket.uncork();
    }
    return !this.#wasFull;
  }

  #copyTo(target: Buffer): Buffer {
    for (let index = 0, at = 0; index < this.#count; index++) {
      const chunk = this.#chunks[index]!;
      const start = this.#bounds[2 * index]!;
      const end = this.#bounds[2 * index + 1]!;
      if (typeof chunk === 'string') for (let i = start; i < end; i++) target[at++] = chunk.charCodeAt(i);
      else if (end - start > MAX_BYTEWISE_COPY) at += chunk.copy(target, at, start, end);
      else for (let i = start; i < end; i++) target[at++] = chunk[i]!;
    }
    return target;
  }

  #toViews(): Buffer[] {
    return this.#chunks
      .slice(0, this.#count)
      .map((chunk, i) =>
        (typeof chunk === 'string' ? Buffer.from(chunk, 'latin1') : chunk!).subarray(
          this.#bounds[2 * i],
          this.#bounds[2 * i + 1],
        ),
      );
  }
}
