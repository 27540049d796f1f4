import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { choosePort, formatHostPort, isPortFree } from '../../src/cluster-dir/ports.ts';

async function takePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(() => void server.close());
  return (server.address() as AddressInfo).port;
}

const request = (port: number, explicit: boolean) => ({ port, explicit, flag: '--port' });

test('a port is free until a server listens on it', async () => {
  const port = await takePort();
  expect(await isPortFree('127.0.0.1', port)).toBe(false);
  const free = await choosePort('127.0.0.1', request(port, false), new Set());
  expect(free).toBeGreaterThan(port);
  expect(await isPortFree('127.0.0.1', free)).toBe(true);
});

test('a port accepts no connection while it is checked', async () => {
  const free = await choosePort('127.0.0.1', request(await takePort(), false), new Set());
  const check = isPortFree('127.0.0.1', free);
  await expect(once(connect(free, '127.0.0.1'), 'connect')).rejects.toMatchObject({ code: 'ECONNREFUSED' });
  expect(await check).toBe(true);
});

test('an explicit port that is in use is an error that names its flag', async () => {
  const port = await takePort();
  const error = await choosePort('127.0.0.1', request(port, true), new Set()).catch((e: unknown) => e);
  expect(error).toMatchObject({ code: 'port-taken', details: { port, host: '127.0.0.1', flag: '--port' } });
});

test('reserved ports are not chosen', async () => {
  const free = await choosePort('127.0.0.1', request(await takePort(), false), new Set());
  expect(await choosePort('127.0.0.1', request(free, false), new Set([free]))).toBeGreaterThan(free);
  await expect(choosePort('127.0.0.1', request(free, true), new Set([free]))).rejects.toMatchObject({
    code: 'port-taken',
  });
});

test('the search stops at port 65535', async () => {
  const taken = new Set(Array.from({ length: 10 }, (_, i) => 65_526 + i));
  await expect(choosePort('127.0.0.1', request(65_530, false), taken)).rejects.toMatchObject({
    code: 'no-free-port',
    details: { port: 65_530, last: 65_535 },
  });
});

test.each([true, false])('a non-local address is not reported as a port in use (explicit: %s)', async explicit => {
  await expect(choosePort('192.0.2.1', request(5432, explicit), new Set())).rejects.toMatchObject({
    code: 'bad-option',
    message: expect.stringContaining('EADDRNOTAVAIL'),
  });
});

test('formats host and port for a URL', () => {
  expect(formatHostPort('127.0.0.1', 5432)).toBe('127.0.0.1:5432');
  expect(formatHostPort('::1', 5432)).toBe('[::1]:5432');
});
