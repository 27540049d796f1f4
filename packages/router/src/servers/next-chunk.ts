import type { Socket } from 'node:net';

/** Reads the next chunk and pauses the socket again. Resolves to null if the socket ends first. */
export function readNextChunk(socket: Socket): Promise<Buffer | null> {
  return new Promise(resolve => {
    if (socket.destroyed || socket.readableEnded) return resolve(null);
    const settle = (chunk: Buffer | null): void => {
      socket.pause();
      socket.off('data', onData);
      socket.off('close', onEnd);
      socket.off('end', onEnd);
      resolve(chunk);
    };
    const onData = (chunk: Buffer): void => settle(chunk);
    const onEnd = (): void => settle(null);
    socket.on('data', onData);
    socket.once('close', onEnd);
    socket.once('end', onEnd);
    socket.resume();
  });
}
