// Splits a byte stream into protocol version 3 messages (frames). A frame consists of a type byte, a big-endian length
// (which counts its own four bytes), and the body. The scanner reads only the five header bytes, and passes each frame
// to its handler as a range within a chunk from the socket.
//
// Source: https://www.postgresql.org/docs/current/protocol-overview.html#PROTOCOL-MESSAGE-CONCEPTS

/** Size of a frame header: type and length. */
export const FRAME_HEADER_BYTES = 5;

/** PostgreSQL's limit on the size of a message (MaxAllocSize, src/include/utils/memutils.h). */
export const MAX_FRAME_BYTES = 0x3fffffff;

/**
 * Once this much of a frame has arrived, the frame gets its buffer. Joining all chunks at the end would take twice the
 * memory, and a header alone must not cause a large allocation.
 */
const MAX_UNJOINED_BYTES = 2 * 1024 * 1024;

/** Thrown for bytes that violate the protocol. The connection that sent them must be closed. */
export class ProtocolError extends Error {
  override readonly name = 'ProtocolError';
}

/** The bytes `chunk[start, end)`. Chunks are never modified, so a range needs no copy. */
export interface ByteRange {
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
}

/** A linked list of ranges, which its owner may extend. */
export interface RangeList extends ByteRange {
  end: number;
  next: RangeList | null;
}

/** Receives the frames that a scanner finds. Chunks are never modified, so a range stays valid after the call. */
export interface FrameHandler {
  /** Called with a complete frame, including its header, in `chunk[start, end)`. */
  onFrame(type: number, chunk: Buffer, start: number, end: number): void;
  /**
   * Called with a part of a streamed frame that spans chunks. Parts arrive in order, and `last` marks the final one.
   */
  onFramePart(type: number, chunk: Buffer, start: number, end: number, last: boolean): void;
  /**
   * Called when the header of a frame above `maxAssembledBytes` has arrived. If the result is true, the scanner
   * discards the frame. Otherwise it throws ProtocolError.
   */
  skipOversizedFrame?(type: number, bytes: number, limitBytes: number): boolean;
}

export interface FrameScannerLimits {
  /** Message types that are delivered in parts if they are large: rows and COPY data. Asked once for each frame. */
  readonly streamedTypes: Pick<ReadonlySet<number>, 'has'>;
  /**
   * Minimum size of a frame that is delivered in parts. Smaller frames are reassembled first, because forwarding parts
   * has a risk: if the sender disconnects midway, the receiver is left with an incomplete frame and cannot be sent any
   * other message, not even an error.
   */
  readonly minStreamedBytes: number;
  /** Maximum size of a frame that is reassembled from several chunks. Must be between 5 and MAX_FRAME_BYTES. */
  readonly maxAssembledBytes: number;
}

/**
 * Splits a byte stream into frames. `push` calls the handler synchronously and in order, and throws ProtocolError if a
 * frame's length is invalid or over the limit.
 */
export class FrameScanner {
  readonly #handler: FrameHandler;
  readonly #limits: FrameScannerLimits;
  /** The chunks of an incomplete frame, and their total size. */
  #pending: Buffer[] = [];
  #pendingBytes = 0;
  /** Replaces `#pending` for a large frame. */
  #assembly: Buffer | null = null;
  /** Full size of the incomplete frame, or 0 while its header is incomplete. */
  #pendingFrameBytes = 0;
  /** Remaining bytes and type of the frame that is being streamed. The type is null if the frame is being discarded. */
  #streamBytesLeft = 0;
  #streamType: number | null = null;

  constructor(handler: FrameHandler, limits: FrameScannerLimits) {
    this.#handler = handler;
    this.#limits = limits;
  }

  /** True between frames, when no partial frame is buffered. */
  get atBoundary(): boolean {
    return this.#pendingBytes === 0 && this.#streamBytesLeft === 0;
  }

  /** The full size of the frame that is being reassembled, or 0. */
  get pendingFrameBytes(): number {
    return this.#pendingFrameBytes;
  }

  /** The number of bytes that this frame still lacks. */
  get missingBytes(): number {
    return Math.max(0, this.#pendingFrameBytes - this.#pendingBytes);
  }

  push(chunk: Buffer): void {
    let at = 0;
    if (this.#streamBytesLeft > 0) at = this.#continueStream(chunk, at);
    if (this.#pendingBytes > 0) at = this.#continuePending(chunk, at);
    const length = chunk.length;
    while (length - at >= FRAME_HEADER_BYTES) {
      const type = chunk[at] as number;
      const end = at + readFrameSize(chunk, at);
      if (end > length) {
        at = this.#beginIncompleteFrame(type, chunk, at, end);
        break;
      }
      this.#handler.onFrame(type, chunk, at, end);
      at = end;
    }
    if (at < length) this.#addPending(chunk.subarray(at));
  }

  #continueStream(chunk: Buffer, at: number): number {
    const end = Math.min(chunk.length, at + this.#streamBytesLeft);
    this.#streamBytesLeft -= end - at;
    if (end > at && this.#streamType !== null)
      this.#handler.onFramePart(this.#streamType, chunk, at, end, this.#streamBytesLeft === 0);
    return end;
  }

  /**
   * Handles a frame whose header has arrived but whose body is incomplete. The frame is either streamed or buffered for
   * reassembly.
   */
  #beginIncompleteFrame(type: number, chunk: Buffer, at: number, end: number): number {
    const bytes = end - at;
    if (this.#isStreamed(type, bytes)) {
      this.#streamType = type;
      this.#streamBytesLeft = end - chunk.length;
      this.#handler.onFramePart(type, chunk, at, chunk.length, false);
    } else if (!this.#discardIfOversized(type, bytes, end - chunk.length)) {
      this.#pendingFrameBytes = bytes;
      this.#addPending(chunk.subarray(at));
    }
    return chunk.length;
  }

  #isStreamed(type: number, bytes: number): boolean {
    return bytes >= this.#limits.minStreamedBytes && this.#limits.streamedTypes.has(type);
  }

  #discardIfOversized(type: number, bytes: number, bytesLeft: number): boolean {
    const { maxAssembledBytes } = this.#limits;
    if (bytes <= maxAssembledBytes) return false;
    if (this.#handler.skipOversizedFrame?.(type, bytes, maxAssembledBytes) !== true)
      throw new ProtocolError(`message of ${bytes} bytes is over the limit of ${maxAssembledBytes}`);
    this.#streamType = null;
    this.#streamBytesLeft = bytesLeft;
    return true;
  }

  #addPending(part: Buffer): void {
    if (this.#assembly === null && this.#pendingBytes >= MAX_UNJOINED_BYTES) {
      this.#assembly = Buffer.allocUnsafeSlow(this.#pendingFrameBytes);
      let at = 0;
      for (const each of this.#pending.splice(0)) at += each.copy(this.#assembly, at);
    }
    if (this.#assembly === null) this.#pending.push(part);
    else part.copy(this.#assembly, this.#pendingBytes);
    this.#pendingBytes += part.length;
  }

  #continuePending(chunk: Buffer, from: number): number {
    let at = from;
    if (this.#pendingFrameBytes === 0) {
      const take = Math.min(chunk.length - at, FRAME_HEADER_BYTES - this.#pendingBytes);
      if (take > 0) this.#addPending(chunk.subarray(at, at + take));
      at += take;
      if (this.#pendingBytes < FRAME_HEADER_BYTES) return at;
      const header = this.#takePending();
      const bytes = readFrameSize(header, 0);
      if (bytes > FRAME_HEADER_BYTES && this.#isStreamed(header[0] as number, bytes)) {
        this.#streamType = header[0] as number;
        this.#streamBytesLeft = bytes - FRAME_HEADER_BYTES;
        this.#handler.onFramePart(this.#streamType, header, 0, FRAME_HEADER_BYTES, false);
        return this.#continueStream(chunk, at);
      }
      if (this.#discardIfOversized(header[0] as number, bytes, bytes - FRAME_HEADER_BYTES))
        return this.#continueStream(chunk, at);
      this.#pendingFrameBytes = bytes;
      this.#addPending(header);
    }
    const take = Math.min(chunk.length - at, this.#pendingFrameBytes - this.#pendingBytes);
    if (take > 0) this.#addPending(chunk.subarray(at, at + take));
    at += take;
    if (this.#pendingBytes === this.#pendingFrameBytes) {
      this.#pendingFrameBytes = 0;
      const frame = this.#takePending();
      this.#handler.onFrame(frame[0] as number, frame, 0, frame.length);
    }
    return at;
  }

  #takePending(): Buffer {
    const joined =
      this.#assembly ??
      (this.#pending.length === 1 ? (this.#pending[0] as Buffer) : Buffer.concat(this.#pending, this.#pendingBytes));
    this.#assembly = null;
    this.#pending = [];
    this.#pendingBytes = 0;
    return joined;
  }
}

/** Returns the size of the frame that starts at `at`, including its header. Throws ProtocolError. */
export function readFrameSize(chunk: Buffer, at: number): number {
  const length = (chunk[at + 1]! << 24) | (chunk[at + 2]! << 16) | (chunk[at + 3]! << 8) | chunk[at + 4]!;
  if (length < 4 || length > MAX_FRAME_BYTES) throw new ProtocolError(`invalid message length ${length}`);
  return 1 + length;
}
