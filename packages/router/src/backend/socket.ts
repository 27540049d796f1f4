// Socket helpers: connecting to a server, and reading chunks.

import { Buffer } from 'node:buffer';
import { connect, type Socket } from 'node:net';
import { Readable } from 'node:stream';
import type { IdentifiedAddress } from '@understudy/core/routing';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import { type BackendCredential } from './login.ts';
import { MAX_BYTEWISE_COPY } from './write-buffer.ts';

export interface ServerAddress extends IdentifiedAddress {
  /** See `RoutableServer.socket`. */
  readonly socket?: string;
}

/** Starts connecting to the server. `credential` is that of the login that will follow, if one will. */
export function dialServer({ host, port, socket, identity }: ServerAddress, credential?: BackendCredential): Socket {
  // As in libpq, a host that is a path names the socket directory.
  const path = host.startsWith('/') ? `${host}/.s.PGSQL.${port}` : credential?.kind === 'none' ? socket : undefined;
  return path === undefined
    ? closeIfPeerIsLost(connect({ host: identity?.ip ?? host, port, noDelay: true }))
    : connect({ path });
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

/** Receives the bytes of all consumed sockets, until {@link copyReceivedBytes} has copied them. */
const receivedMemory = new ArrayBuffer(64 * 1024);
const received = Buffer.from(receivedMemory);
/** Small chunks share an allocation of this size, so a chunk that is kept may hold that much memory. */
const SLAB_BYTES = 8 * 1024;
let slab = Buffer.allocUnsafeSlow(SLAB_BYTES);
let slabOffset = 0;
let onreadFields: readonly (symbol | undefined)[] | undefined;

function copyReceivedBytes(count: number): Buffer {
  const isSmall = count <= SLAB_BYTES / 2;
  if (isSmall && slabOffset + count > SLAB_BYTES) [slab, slabOffset] = [Buffer.allocUnsafeSlow(SLAB_BYTES), 0];
  const chunk = isSmall ? slab.subarray(slabOffset, (slabOffset += count)) : Buffer.allocUnsafeSlow(count);
  if (count > MAX_BYTEWISE_COPY) chunk.set(new Uint8Array(receivedMemory, 0, count));
  else for (let i = 0; i < count; i++) chunk[i] = received[i]!;
  return chunk;
}

/**
 * Makes `listener` the only reader of the socket. The listener may keep its chunks.
 *
 * For each chunk, Node.js would allocate 64 kB, shrink them, and schedule a tick only to ask for more. Its `onread`
 * option avoids that, but exists only for new, outgoing sockets. This function sets the same fields as that option
 * (lib/net.js). If it does not find them, the chunks pass through the stream.
 */
export function consumeSocket(socket: Socket, listener: (chunk: Buffer) => void): void {
  socket.on('data', listener);
  if (socket.push !== Readable.prototype.push) return;
  const [buffer, callback] = (onreadFields ??= ['kBuffer', 'kBufferCb'].map(name =>
    Object.getOwnPropertySymbols(socket).find(field => field.description === name),
  ));
  const handle = (socket as { _handle?: { useUserBuffer?(buffer: Buffer): void } })._handle;
  if (!buffer || !callback || !handle?.useUserBuffer) return;
  let isDirect = false;
  socket.on('pause', () => (isDirect = false));
  // With `onread`, the socket's own method stops reading at once, so a paused socket would not notice a disconnect.
  socket.pause = Readable.prototype.pause as Socket['pause'];
  const fields = socket as unknown as Record<symbol, unknown>;
  fields[buffer] = received;
  fields[callback] = (count: number): boolean => {
    const chunk = copyReceivedBytes(count);
    isDirect ||= socket.readableFlowing === true && socket.readableLength === 0;
    if (!isDirect) return socket.push(chunk);
    listener(chunk);
    return true;
  };
  handle.useUserBuffer(received);
}
