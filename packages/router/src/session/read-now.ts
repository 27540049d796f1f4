// A fast path for reading from client sockets that bypasses Node's stream machinery. It relies on undocumented internals, and is not used where they are missing.

import { Socket } from 'node:net';

/** Undocumented properties of a Node socket. */
interface Insides {
  [key: symbol]: unknown;
  readonly _handle?: { useUserBuffer?: (buffer: Buffer) => void } | null;
  readonly encrypted?: boolean;
  readonly readableLength?: number;
}

/** All sockets of a thread read into this buffer, one at a time. */
const SHARED = Buffer.allocUnsafeSlow(64 * 1024);
/** Up to this size, copying byte by byte is faster than creating a view. */
const BYTEWISE = 160;

/** The symbols under which a socket stores its `onread` option. Null if this runtime stores it differently. */
const KEYS = ((): { readonly buffer: symbol; readonly callback: symbol } | null => {
  const onread = { buffer: SHARED, callback: (): boolean => true };
  const made = new Socket({ onread } as object) as unknown as Insides;
  const [buffer, callback] = [onread.buffer, onread.callback].map(value =>
    Object.getOwnPropertySymbols(made).find(key => made[key] === value),
  );
  return buffer === undefined || callback === undefined ? null : { buffer, callback };
})();

/**
 * Delivers incoming data directly to `onChunk`, bypassing the socket's stream, which allocates 64 KiB and takes an extra tick per read. This enables Node's `onread` option, which has no public API for accepted sockets. Pausing, end and errors work as usual.
 *
 * Returns false unless the socket is unencrypted and has no unread data. The caller must then use `data` events.
 */
export function readNow(socket: object, onChunk: (chunk: Buffer) => void): boolean {
  const insides = socket as Insides;
  const { _handle: handle, encrypted, readableLength } = insides;
  if (KEYS === null || encrypted === true || readableLength !== 0 || handle?.useUserBuffer === undefined) return false;
  insides[KEYS.buffer] = SHARED;
  insides[KEYS.callback] = (bytes: number): void => onChunk(copyOf(bytes));
  handle.useUserBuffer(SHARED);
  return true;
}

function copyOf(bytes: number): Buffer {
  const chunk = Buffer.allocUnsafe(bytes);
  if (bytes > BYTEWISE) SHARED.copy(chunk, 0, 0, bytes);
  else for (let i = 0; i < bytes; i++) chunk[i] = SHARED[i] as number;
  return chunk;
}
