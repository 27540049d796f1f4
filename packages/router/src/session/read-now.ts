import { Socket } from 'node:net';

/** What a socket of Node's has beside its documented parts. */
interface Insides {
  [key: symbol]: unknown;
  readonly _handle?: { useUserBuffer?: (buffer: Buffer) => void } | null;
  readonly encrypted?: boolean;
  readonly readableLength?: number;
}

/** All sockets of a thread read into it, one after the other. */
const SHARED = Buffer.allocUnsafeSlow(64 * 1024);
/** So few bytes are copied one by one sooner than a view of them is made. */
const BYTEWISE = 160;

/** Under which keys a socket keeps what its option `onread` was given; null: this runtime does it in another way. */
const KEYS = ((): { readonly buffer: symbol; readonly callback: symbol } | null => {
  const onread = { buffer: SHARED, callback: (): boolean => true };
  const made = new Socket({ onread } as object) as unknown as Insides;
  const [buffer, callback] = [onread.buffer, onread.callback].map(value =>
    Object.getOwnPropertySymbols(made).find(key => made[key] === value),
  );
  return buffer === undefined || callback === undefined ? null : { buffer, callback };
})();

/**
 * Has what comes from now on told past the socket's stream, which would allocate 64 KiB and a turn of its own for each read: Node's `onread`, which accepted sockets cannot be
 * given otherwise. Pausing, the end and errors stay as they are. False for all but a plain socket with nothing unread: that goes on with its `data` events.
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
