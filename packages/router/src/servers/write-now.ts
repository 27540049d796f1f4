import { writeSync } from 'node:fs';

/** What a socket of Node's has beside its documented parts. */
interface Insides {
  readonly _handle?: { readonly fd?: number } | null;
  readonly encrypted?: boolean;
  readonly connecting?: boolean;
  readonly writableLength?: number;
}

/**
 * Hands bytes to the kernel past the socket's stream, which would make a request and a callback of each write. Returns how many it took; the rest is for
 * `socket.write`, which also meets any error again and tells it. 0 for all but a plain socket with a descriptor and nothing queued.
 */
export function writeNow(socket: object, bytes: Buffer, start: number, end: number): number {
  const { _handle: handle, encrypted, connecting, writableLength } = socket as Insides;
  if (encrypted === true || connecting !== false || writableLength !== 0) return 0;
  const fd = handle?.fd ?? -1;
  if (fd < 0) return 0;
  try {
    return writeSync(fd, bytes, start, end - start);
  } catch {
    return 0;
  }
}
