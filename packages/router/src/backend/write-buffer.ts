// Batches outgoing bytes into as few socket writes, and as few copies, as possible. Used for both client and backend
// sockets.

import { Socket } from 'node:net';
import { writeSync } from '@understudy/os/fs';
import { atEndOfTurn } from './end-of-turn.ts';

/** Up to this size, copying into one buffer is cheaper than a vectored write. */
const MAX_COPY_BYTES = 16 * 1024;
/** The same holds for any size if the mean range is smaller than this, as in a deep pipeline. */
const MIN_VIEW_BYTES = 1024;
/** Up to this size, copying byte by byte is faster than `Buffer.copy`, which creates a view. */
export const MAX_BYTEWISE_COPY = 256;
/** The lists of ranges are reused from write to write, up to this length. */
const MAX_KEPT_RANGES = 256;
const NO_DESCRIPTOR = -1;
/** Other runtimes imitate the internals of Node's sockets only in part, so they get the public interface. */
export const IS_NODE: boolean = !['bun', 'deno', 'electron'].some(name => name in process.versions);

/** Holds a small write while it is assembled. */
const scratch = Buffer.allocUnsafeSlow(MAX_COPY_BYTES);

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
  readonly #isKernelSocket: boolean;
  /** The socket's descriptor while nothing is queued in its stream, and otherwise `NO_DESCRIPTOR`. */
  #fd = NO_DESCRIPTOR;

  /** From the first write on, nothing else may write to the socket, except to end it. */
  constructor(socket: Socket) {
    this.#socket = socket;
    this.#isKernelSocket = socket instanceof Socket;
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
    if (this.#wasFull || this.#totalBytes > MAX_COPY_BYTES || !this.#isKernelSocket) return this.flush();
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
    const bytes = this.#totalBytes;
    const views = bytes > MAX_COPY_BYTES ? this.#toBuffers() : null;
    if (views === null) this.#copyTo(scratch);
    while (this.#count > 0) this.#chunks[--this.#count] = null;
    if (this.#chunks.length > MAX_KEPT_RANGES) [this.#chunks, this.#bounds] = [[], []];
    this.#totalBytes = 0;
    this.#wasFull = false;
    if (!socket.writable) return true;
    // A stopping proxy corks a client's socket to hold back a response.
    const written = views === null && !socket.writableCorked ? this.#tryWrite(bytes) : 0;
    if (written === bytes) return true;
    this.#fd = NO_DESCRIPTOR;
    if (views === null) this.#wasFull = !socket.write(Buffer.from(scratch.subarray(written, bytes)));
    else {
      socket.cork();
      for (const view of views) this.#wasFull = !socket.write(view);
      socket.uncork();
    }
    return !this.#wasFull;
  }

  /**
   * Writes as much of `scratch` as the kernel takes at once, like libuv's uv_try_write, and returns the count. The
   * stream would allocate a buffer and a request for that. After an error, the stream's own write waits or reports it.
   * The socket must be writable: the descriptor of a destroyed one may belong to another client by now.
   */
  #tryWrite(bytes: number): number {
    if (this.#fd < 0) this.#fd = findDescriptor(this.#socket);
    try {
      // An explicit offset would have to be validated.
      return this.#fd < 0 ? 0 : writeSync(this.#fd, scratch, undefined, bytes);
    } catch {
      return 0;
    }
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

  #toBuffers(): Buffer[] {
    if (this.#totalBytes < this.#count * MIN_VIEW_BYTES) return [this.#copyTo(Buffer.allocUnsafe(this.#totalBytes))];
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

/** Returns a negative number with TLS, behind queued output, or if Node.js does not show the descriptor. */
function findDescriptor(socket: Socket): number {
  if (!IS_NODE || socket.constructor !== Socket || socket.writableLength > 0) return NO_DESCRIPTOR;
  return (socket as { _handle?: { fd?: number } })._handle?.fd ?? NO_DESCRIPTOR;
}
