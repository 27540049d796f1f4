// A fast path for reading from client sockets that bypasses Node's stream machinery. The fast path relies on
// undocumented internals, and is disabled on runtimes that lack them.
//
// Measured on Node.js 20: it saves 1.1 µs per read in an echo loop (20.1 against 21.2 µs per round trip), and a median
// of 7 % of the router's CPU time for one client's point reads, with quartiles of -6 % and 25 %.

import { Socket } from 'node:net';

/** Undocumented properties of a Node socket. */
interface SocketInternals {
  [key: symbol]: unknown;
  readonly _handle?: { useUserBuffer?: (buffer: Buffer) => void } | null;
  readonly encrypted?: boolean;
  readonly readableLength?: number;
}

/** All sockets of a thread read into this buffer, one at a time. */
const SHARED_READ_BUFFER = Buffer.allocUnsafeSlow(64 * 1024);
/** Up to this size, copying byte by byte is faster than `Buffer.copy`, which creates a view of the source. */
const MAX_BYTEWISE_COPY_LENGTH = 160;

/** The symbols under which a socket stores its `onread` option. Null if this runtime stores it differently. */
const ONREAD_SYMBOLS = ((): { readonly buffer: symbol; readonly callback: symbol } | null => {
  const onread = { buffer: SHARED_READ_BUFFER, callback: (): boolean => true };
  const probe = new Socket({ onread } as object) as unknown as SocketInternals;
  const [buffer, callback] = [onread.buffer, onread.callback].map(value =>
    Object.getOwnPropertySymbols(probe).find(key => probe[key] === value),
  );
  return buffer === undefined || callback === undefined ? null : { buffer, callback };
})();

/**
 * Delivers incoming data directly to `onChunk`. This bypasses the socket's stream, which allocates 64 KiB and takes an
 * extra tick per read. The function turns on Node's `onread` option, which has no public API for accepted sockets.
 * Pausing and the `end` and `error` events work as usual.
 *
 * Returns false if the socket is encrypted or has unread data, or if the runtime lacks the internals. The caller must
 * then use `data` events.
 */
export function enableDirectSocketRead(socket: object, onChunk: (chunk: Buffer) => void): boolean {
  const internals = socket as SocketInternals;
  const { _handle: handle, encrypted, readableLength } = internals;
  if (ONREAD_SYMBOLS === null || encrypted === true || readableLength !== 0 || handle?.useUserBuffer === undefined)
    return false;
  internals[ONREAD_SYMBOLS.buffer] = SHARED_READ_BUFFER;
  internals[ONREAD_SYMBOLS.callback] = (bytes: number): void => onChunk(copyFromSharedBuffer(bytes));
  handle.useUserBuffer(SHARED_READ_BUFFER);
  return true;
}

function copyFromSharedBuffer(bytes: number): Buffer {
  const chunk = Buffer.allocUnsafe(bytes);
  if (bytes > MAX_BYTEWISE_COPY_LENGTH) SHARED_READ_BUFFER.copy(chunk, 0, 0, bytes);
  else for (let i = 0; i < bytes; i++) chunk[i] = SHARED_READ_BUFFER[i] as number;
  return chunk;
}
