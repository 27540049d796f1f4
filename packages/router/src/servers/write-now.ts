import { writeSync } from 'node:fs';

/** Undocumented members of a Node.js socket. */
interface SocketInternals {
  readonly _handle?: { readonly fd?: number } | null;
  readonly encrypted?: boolean;
  readonly connecting?: boolean;
  readonly writableLength?: number;
}

/** Writes directly to the socket's file descriptor, which avoids the request object and callback of a stream write. Returns the number of bytes written. The caller passes the rest to `socket.write`, which also reports any error. Returns 0 unless the socket is unencrypted, has a descriptor and has nothing queued. */
export function tryWriteSync(socket: object, bytes: Buffer, start: number, end: number): number {
  const { _handle: handle, encrypted, connecting, writableLength } = socket as SocketInternals;
  if (encrypted === true || connecting !== false || writableLength !== 0) return 0;
  const fd = handle?.fd ?? -1;
  if (fd < 0) return 0;
  try {
    return writeSync(fd, bytes, start, end - start);
  } catch {
    return 0;
  }
}
