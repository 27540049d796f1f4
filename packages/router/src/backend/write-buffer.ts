// Batches outgoing bytes into as few socket writes, and as few copies, as possible. Used for both client and backend
// sockets.

import { Buffer } from 'node:buffer';

/** The writable side of a socket, or of an in-memory stream that stands in for a socket. */
export interface WritableSocket {
  readonly writable: boolean;
  readonly writableNeedDrain: boolean;
  /** Returns false to signal backpressure. */
  write(bytes: Buffer): boolean;
  cork(): void;
  uncork(): void;
}

/** Up to this size, copying into one buffer is cheaper than a vectored write. */
const MAX_COPY_BYTES = 16 * 1024;
/** Up to this size, copying byte by byte is faster than `Buffer.copy`, which creates a view. */
const MAX_BYTEWISE_COPY = 256;
/** The lists of ranges are reused from write to write, up to this length. */
const MAX_KEPT_RANGES = 256;

/**
 * Collects the output for one socket and writes it in one call. Adjacent ranges of the same chunk are merged, and
 * large results are not copied.
 */
export class WriteBuffer {
  readonly #socket: WritableSocket;
  /** The first `#count` chunks, and for each its start and its end. */
  #chunks: (Buffer | null)[] = [];
  #bounds: number[] = [];
  #count = 0;
  #totalBytes = 0;
  #wasFull = false;

  constructor(socket: WritableSocket) {
    this.#socket = socket;
  }

  /** Appends a range of a chunk, typically one received from another socket. */
  addRange(chunk: Buffer, start: number, end: number): void {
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
   * Writes the collected bytes. Returns false if the socket's buffer is full, in which case the caller should pause
   * until the socket drains.
   */
  flush(): boolean {
    const socket = this.#socket;
    if (this.#count === 0) return !this.isCongested;
    const output = this.#totalBytes <= MAX_COPY_BYTES ? this.#copyRanges() : this.#viewRanges();
    while (this.#count > 0) this.#chunks[--this.#count] = null;
    if (this.#chunks.length > MAX_KEPT_RANGES) [this.#chunks, this.#bounds] = [[], []];
    this.#totalBytes = 0;
    if (!socket.writable) return true;
    if (Array.isArray(output)) {
      socket.cork();
      for (const part of output) this.#wasFull = !socket.write(part);
      socket.uncork();
    } else this.#wasFull = !socket.write(output);
    return !this.#wasFull;
  }

  /** True until a socket whose buffer was full has drained. */
  get isCongested(): boolean {
    return this.#wasFull && this.#socket.writableNeedDrain;
  }

  #copyRanges(): Buffer {
    const result = Buffer.allocUnsafe(this.#totalBytes);
    for (let index = 0, at = 0; index < this.#count; index++) {
      const chunk = this.#chunks[index]!;
      const start = this.#bounds[2 * index]!;
      const end = this.#bounds[2 * index + 1]!;
      if (end - start > MAX_BYTEWISE_COPY) at += chunk.copy(result, at, start, end);
      else for (let i = start; i < end; i++) result[at++] = chunk[i]!;
    }
    return result;
  }

  #viewRanges(): Buffer[] {
    return this.#chunks
      .slice(0, this.#count)
      .map((chunk, i) => chunk!.subarray(this.#bounds[2 * i], this.#bounds[2 * i + 1]));
  }
}
