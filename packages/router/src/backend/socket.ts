// Socket helpers: connecting to a server, and reading chunks.

import { connect, Socket } from 'node:net';

export interface ServerAddress {
  readonly host: string;
  readonly port: number;
  /** Path of the server's Unix socket, if the server is on this machine. */
  readonly socket?: string;
}

/** Starts connecting to the server, through its Unix socket if it has one and over TCP otherwise. */
export function dialServer({ host, port, socket }: ServerAddress): Socket {
  // As in libpq, a host that is a path names the socket directory.
  const path = socket ?? (host.startsWith('/') ? `${host}/.s.PGSQL.${port}` : undefined);
  return path === undefined ? connect({ host, port, noDelay: true, keepAlive: true }) : connect({ path });
}

/** Reads the next chunk and pauses the socket again. Resolves to null if the socket ends first. */
export function readNextSocketChunk(socket: Socket): Promise<Buffer | null> {
  return new Promise(resolve => {
    if (socket.destroyed || socket.readableEnded) return resolve(null);
    const finish = (chunk: Buffer | null): void => {
      socket.pause();
      socket.off('data', onData);
      socket.off('close', onEnd);
      socket.off('end', onEnd);
      resolve(chunk);
    };
    const onData = (chunk: Buffer): void => finish(chunk);
    const onEnd = (): void => finish(null);
    socket.on('data', onData);
    socket.once('close', onEnd);
    socket.once('end', onEnd);
    socket.resume();
  });
}

/**
 * Makes `listener` the only reader of the socket. A chunk that the stream would emit at once skips the stream, which
 * would schedule a tick for each chunk only to ask for more (maybeReadMore in lib/internal/streams/readable.js). Node's
 * `onread` option does the same, but is not available for accepted sockets.
 */
export function consumeSocket(
  socket: { on(event: 'data', listener: (chunk: Buffer) => void): unknown },
  listener: (chunk: Buffer) => void,
): void {
  socket.on('data', listener);
  if (!(socket instanceof Socket)) return;
  const { push } = socket;
  let isDirect = false;
  socket.on('pause', () => (isDirect = false));
  socket.push = (chunk: Buffer | null): boolean => {
    isDirect ||= socket.readableFlowing === true && socket.readableLength === 0;
    if (chunk === null || !isDirect) return push.call(socket, chunk);
    listener(chunk);
    return true;
  };
}
