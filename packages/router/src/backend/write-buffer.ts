// Batches outgoing bytes into as few socket writes, and as few copies, as possible. Used for both client and backend
// sockets.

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
const MAX_BYTEWISE_COPY = 96;

/**
 * Collects the output for one socket and writes it in one call. Adjacent ranges of the same chunk are merged, so
 * forwarded rows are not copied.
 */
export class WriteBuffer {
  readonly #socket: WritableSocket;
  #first: Range | null = null;
  #last: Range | null = null;
  #totalBytes = 0;

  constructor(socket: WritableSocket) {
    this.#socket = socket;
  }

  /** Appends a range of a chunk, typically one received from another socket. */
  addRange(chunk: Buffer, start: number, end: number): void {
    const last = this.#last;
    this.#totalBytes += end - start;
    if (last !== null && chunk === last.chunk && start === last.end) {
      last.end = end;
      return;
    }
    this.#last = { chunk, start, end, next: null };
    if (last === null) this.#first = this.#last;
    else last.next = this.#last;
  }

  add(part: Buffer): void {
    this.addRange(part, 0, part.length);
  }

  /**
   * Writes the collected bytes. Returns false if the socket's buffer is full, in which case the caller should pause
   * until the socket drains.
   */
  flush(): boolean {
    const first = this.#first;
    if (first === null) return !this.#socket.writableNeedDrain;
    const bytes = this.#totalBytes;
    this.#first = null;
    this.#last = null;
    this.#totalBytes = 0;
    if (!this.#socket.writable) return true;
    if (first.next === null) return this.#socket.write(toSubarray(first));
    if (bytes <= MAX_COPY_BYTES) return this.#socket.write(concatRanges(first, bytes));
    this.#socket.cork();
    let canWriteMore = true;
    for (let range: Range | null = first; range !== null; range = range.next)
      canWriteMore = this.#socket.write(toSubarray(range));
    this.#socket.uncork();
    return canWriteMore;
  }
}

interface Range {
  readonly chunk: Buffer;
  readonly start: number;
  end: number;
  next: Range | null;
}

const toSubarray = ({ chunk, start, end }: Range): Buffer =>
  start === 0 && end === chunk.length ? chunk : chunk.subarray(start, end);

function concatRanges(first: Range, totalBytes: number): Buffer {
  const result = Buffer.allocUnsafe(totalBytes);
  let at = 0;
  for (let range: Range | null = first; range !== null; range = range.next) {
    const { chunk, start, end } = range;
    if (end - start > MAX_BYTEWISE_COPY) at += chunk.copy(result, at, start, end);
    else for (let i = start; i < end; i++) result[at++] = chunk[i] as number;
  }
  return result;
}
