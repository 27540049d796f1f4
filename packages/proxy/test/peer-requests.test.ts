import { Socket } from 'node:net';
import { expect, test } from 'vitest';
import { servePeer } from '../src/peers/serve-peer.ts';

const stop = (change: object) => ({
  kind: 'clients',
  request: { kind: 'stop-clients', workerIndex: 0, action: 'cancel', targets: [{ id: '1' }], ...change },
});

test.each<[object, boolean]>([
  [{ kind: 'signal', processId: 1, signal: null, later: 1 }, true],
  [{ kind: 'signal', processId: 1, signal: 'later' }, false],
  [{ kind: 'cancel', secret: '' }, false],
  [{ kind: 'extension-updated', database: 'app' }, true],
  [stop({ later: 1 }), true],
  [stop({ action: 'later' }), false],
  [stop({ targets: [null] }), false],
  [stop({ kind: 'later' }), false],
])('a request of another version, %j, reaches the workers: %s', (request, expected) => {
  let isReached = false;
  const serve = async (): Promise<null> => {
    isReached = true;
    return null;
  };
  const socket = new Socket().on('error', () => undefined);
  servePeer(socket, { cancel: serve, signal: serve, notify: () => serve().then(() => 0), ask: serve }, () => undefined);
  socket.emit('data', `${JSON.stringify({ id: 1, ...request })}\n`);
  socket.destroy();
  expect(isReached).toBe(expected);
});
