import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { createApi, serveApi } from '../../src/api/index.ts';
import { FakeClusterFacade } from './facade.ts';

const STREAM = 'GET /events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n';

async function startApi() {
  const cluster = new FakeClusterFacade();
  const app = createApi(cluster, { host: '127.0.0.1', dashboardDirectory: null, version: '0', keepAliveMs: 20 });
  const limits = { anonymous: 4, anonymousStreams: 2, total: 8 };
  const api = await serveApi(app, { host: '127.0.0.1', port: 0 }, null, cluster, limits);
  onTestFinished(() => api.close());
  const open = async (request: string): Promise<{ socket: Socket; closed: Promise<unknown> }> => {
    const socket = connect(api.port, '127.0.0.1').on('error', () => undefined);
    const closed = new Promise(resolve => socket.once('close', resolve));
    socket.resume().write(request);
    await Promise.race([once(socket, request.endsWith('\r\n\r\n') ? 'data' : 'connect').catch(() => null), closed]);
    return { socket, closed };
  };
  return { open, url: `http://127.0.0.1:${api.port}` };
}

test.each([
  ['streams', `${STREAM}\r\n`, 2],
  ['unfinished requests', 'GET /status HTTP/1.1\r\n', 4],
  ['silent connections', '', 4],
])('%s without the token displace only each other', async (_, request, limit) => {
  const { open, url } = await startApi();
  const withToken = await open(`${STREAM}Authorization: Bearer right-token\r\n\r\n`);
  const held = [];
  for (let i = 0; i < 12; i++) held.push(await open(request));
  await Promise.all(held.slice(0, -limit).map(({ closed }) => closed));
  expect((await fetch(`${url}/primary`)).status).toBe(200);
  await once(withToken.socket, 'data');
  expect(held.at(-1)?.socket.destroyed).toBe(false);
});

test('a connection that pipelines requests behind a stream is closed', async () => {
  const { open } = await startApi();
  const { socket, closed } = await open(`${STREAM}\r\n`);
  socket.write(`${STREAM}\r\n`);
  await closed;
  expect(socket.destroyed).toBe(true);
});

test('closing the API also ends a connection that has not finished its TLS handshake', async () => {
  const app = createApi(new FakeClusterFacade(), { host: '127.0.0.1', dashboardDirectory: null, version: '0' });
  const api = await serveApi(app, { host: '127.0.0.1', port: 0 }, { cert: '', key: '' });
  const [silent, refused] = [connect(api.port, '127.0.0.1'), connect(api.port, '127.0.0.1')];
  const closed = once(silent.resume(), 'close');
  // The server accepts connections in order, so it has accepted the first one when it has refused the second.
  refused.on('error', () => undefined).end('no handshake\r\n');
  await new Promise(resolve => refused.resume().once('close', resolve));
  await api.close();
  await closed;
  expect(silent.destroyed).toBe(true);
});
