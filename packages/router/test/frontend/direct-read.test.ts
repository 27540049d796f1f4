import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import { enableDirectSocketRead } from '../../src/frontend/direct-read.ts';

async function pair(): Promise<readonly [client: Socket, accepted: Socket]> {
  const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const client = connect((server.address() as AddressInfo).port, '127.0.0.1');
  const [accepted] = (await once(server, 'connection')) as [Socket];
  server.close();
  onTestFinished(() => [client, accepted].forEach(socket => socket.destroy()));
  return [client, accepted];
}

/** Collects all data until the socket closes, and pauses the socket after each chunk. */
async function received(socket: Socket): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let whilePaused = 0;
  const isEnabled = enableDirectSocketRead(socket, chunk => {
    if (socket.isPaused()) whilePaused += 1;
    chunks.push(chunk);
    socket.pause();
    setImmediate(() => socket.resume());
  });
  await once(socket.resume(), 'close');
  expect([isEnabled, whilePaused]).toEqual([true, 0]);
  return Buffer.concat(chunks);
}

test('sockets that are read concurrently keep their own bytes, can be paused, and end', async () => {
  const sent = [randomBytes(7), randomBytes(1_000_003), randomBytes(500_000)];
  const pairs = await Promise.all(sent.map(pair));
  for (const [i, [client]] of pairs.entries()) client.end(sent[i] as Buffer);
  const got = await Promise.all(pairs.map(([, accepted]) => received(accepted)));
  expect(got.map((bytes, i) => bytes.equals(sent[i] as Buffer))).toEqual([true, true, true]);
});

test('direct reads are refused while the stream has buffered data', async () => {
  const [client, accepted] = await pair();
  client.write('early');
  accepted.read(0);
  while (accepted.readableLength === 0) await nextTurn();
  expect(enableDirectSocketRead(accepted, () => undefined)).toBe(false);
});

test('a socket whose runtime lacks the internals keeps its data events', async () => {
  const [client, accepted] = await pair();
  Object.assign((accepted as unknown as { _handle: object })._handle, { useUserBuffer: undefined });
  expect(enableDirectSocketRead(accepted, () => undefined)).toBe(false);
  client.write('late');
  expect(String((await once(accepted.resume(), 'data'))[0])).toBe('late');
});
