import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { setImmediate } from 'node:timers/promises';
import { expect, test } from 'vitest';
import { WriteBuffer } from '../../src/backend/write-buffer.ts';

test.each([
  [10_003, 'flush'],
  [10_003, 'flushSoon'],
  [100_003, 'flush'],
] as const)('bytes arrive complete and in order after partial writes of %i with %s', async (size, flush) => {
  const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const near = connect((server.address() as AddressInfo).port, '127.0.0.1');
  const [[far]] = await Promise.all([once(server, 'connection') as Promise<[Socket]>, once(near, 'connect')]);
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
});
