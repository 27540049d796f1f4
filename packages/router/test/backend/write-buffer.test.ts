import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { WriteBuffer } from '../../src/backend/write-buffer.ts';

test.each([
  [10_003, 'flush', true],
  [10_003, 'flushSoon', true],
  [10_003, 'flush', false],
  [100_003, 'flush', true],
] as const)(
  'bytes arrive complete and in order after partial writes of %i with %s (descriptor: %s)',
  async (size, flush, hasDescriptor) => {
    const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const near = connect((server.address() as AddressInfo).port, '127.0.0.1');
    const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')]);
    if (!hasDescriptor) Object.defineProperty(Reflect.get(near, '_handle'), 'fd', { value: undefined });
    const sink = new WriteBuffer(near);
    const sent: Buffer[] = [];
    // The peer is not reading yet. Write until the kernel buffer is full, and a little more.
    for (let refused = 0; refused < 3; refused += sink[flush]() ? 0 : 1) {
      await setImmediate();
      const chunk = Buffer.alloc(size, sent.length);
      sink.addRange('\x00\xff', 0, 2);
      sink.addRange(chunk, 3, chunk.length);
      sent.push(Buffer.of(0, 0xff), chunk.subarray(3));
    }
    near.end();
    expect((await buffer(far)).equals(Buffer.concat(sent))).toBe(true);
    server.close();
  },
);

test('output for a destroyed socket does not reach the socket that inherits its descriptor', async () => {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const open = async (): Promise<[Socket, Socket]> => {
    const near = connect((server.address() as AddressInfo).port, '127.0.0.1');
    const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')]);
    return [near, far];
  };
  const [first, firstPeer] = await open();
  const sink = new WriteBuffer(first);
  sink.add(Buffer.from('early'));
  sink.flush();
  first.destroy();
  const [second, secondPeer] = await open();
  sink.add(Buffer.from('late'));
  sink.flush();
  second.end('own');
  expect([`${await buffer(firstPeer)}`, `${await buffer(secondPeer)}`]).toEqual(['early', 'own']);
  server.close();
});

test('a corked socket holds the output back', async () => {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const near = connect((server.address() as AddressInfo).port, '127.0.0.1');
  const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')]);
  const sink = new WriteBuffer(near);
  sink.add(Buffer.from('sent, '));
  sink.flush();
  near.cork();
  sink.add(Buffer.from('held'));
  sink.flush();
  expect(near.writableLength).toBe(4);
  near.end();
  expect(`${await buffer(far)}`).toBe('sent, held');
  server.close();
});
