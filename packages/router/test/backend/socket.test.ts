import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { consumeSocket } from '../../src/backend/socket.ts';

async function openPair(): Promise<[Socket, Socket]> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const near = connect({ port: (server.address() as AddressInfo).port, host: '127.0.0.1', noDelay: true });
  const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')]);
  server.close();
  return [near, far];
}

test('sockets that are read side by side keep their own bytes in order, across pauses', async () => {
  const transfer = async (pauseEvery: number): Promise<boolean> => {
    const [near, far] = await openPair();
    const ended = once(far, 'end');
    const chunks: Buffer[] = [];
    consumeSocket(far, chunk => {
      if (chunks.push(chunk) % pauseEvery > 0) return;
      far.pause();
      void setImmediate()
        .then(() => setImmediate())
        .then(() => far.resume());
    });
    const sizes = [1, 256, 257, 4_096, 4_097, 30, 200_000];
    const sent = Array.from({ length: 70 }, (_, i) => randomBytes(sizes[i % sizes.length]!));
    for (const chunk of sent) await setImmediate(near.write(chunk));
    near.end();
    await ended;
    return Buffer.concat(chunks).equals(Buffer.concat(sent));
  };
  expect(await Promise.all([1, 3, 1_000].map(transfer))).toEqual([true, true, true]);
});

test('chunks bypass the stream on this version of Node.js', async () => {
  const [near, far] = await openPair();
  const seen: string[] = [];
  far.on('data', () => seen.push('through the stream'));
  consumeSocket(far, chunk => seen.push(`${chunk}`));
  near.end('direct');
  await once(far, 'close');
  expect(seen).toEqual(['direct']);
});

test('a paused socket notices a reset', async () => {
  const [near, far] = await openPair();
  consumeSocket(far, () => {
    far.pause();
    near.resetAndDestroy();
  });
  near.write('x');
  expect(await once(far, 'error')).toMatchObject([{ code: 'ECONNRESET' }]);
});

test('chunks pass through the stream if Node.js lacks the private fields', async () => {
  const [near, far] = await openPair();
  Object.defineProperty(Reflect.get(far, '_handle'), 'useUserBuffer', { value: undefined });
  const seen: string[] = [];
  consumeSocket(far, chunk => seen.push(`${chunk}`));
  near.end('streamed');
  await once(far, 'close');
  expect(seen).toEqual(['streamed']);
});
