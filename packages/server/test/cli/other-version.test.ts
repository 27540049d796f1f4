import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { ApiClient } from '../../src/cli/client/api-client.ts';
import { readRuntimeFile } from '../../src/cluster-dir/runtime-file.ts';
import { readSavedClusterLayout } from '../../src/machine/prepare-machines.ts';

async function answering(body: unknown, status = 200): Promise<ApiClient> {
  const text = typeof body === 'string' ? body : JSON.stringify(body);
  const server = createServer((_, response) => response.writeHead(status).end(text));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => server.close().closeAllConnections());
  const address = server.address();
  return new ApiClient(`http://127.0.0.1:${typeof address === 'object' && address?.port}`, null);
}

const EVENT = { id: 1, atMs: 1, kind: 'later', member: null, term: null, message: '', inputs: {}, later: 1 };

test('an answer of another version may have unknown fields and codes', async () => {
  expect(await (await answering({ events: [EVENT] })).events(0, 1)).toEqual([EVENT]);
});

test.each([undefined, null, 'text'])('an answer of another version with %s for an object is refused', async inputs => {
  const client = await answering({ events: [{ ...EVENT, inputs }] });
  await expect(client.events(0, 1)).rejects.toThrow('events.0.inputs');
  await expect(client.status()).rejects.toMatchObject({ code: 'format-unknown' });
});

test('an error of another version keeps its message and advice', async () => {
  const error = { code: 'later', message: 'It is too late.', action: 'Wait.', details: {} };
  await expect((await answering({ error }, 409)).status()).rejects.toMatchObject({
    message: expect.stringContaining(error.message),
    action: expect.stringContaining(error.action),
  });
});

test('a runtime file of another version that lacks the address counts as unreadable', () => {
  const path = join(testDirectory(), 'supervisor.json');
  writeFileSync(path, '{"pid":1}');
  expect(readRuntimeFile(path)).toBeNull();
});

test('an unreadable result of an operation is no success', async () => {
  const perform = async (body: object) => (await answering(body)).performOperation('POST', '/switchover', {}, 60_000);
  const result = { message: 'Done.', member: null, term: null, later: 1 };
  expect(await perform(result)).toEqual(result);
  await expect(perform({ accepted: false })).rejects.toThrow('may have been carried out');
});

test('the event stream skips named messages, and ends at an unreadable event', async () => {
  const client = await answering(`event: ping\ndata: 1\n\ndata: ${JSON.stringify(EVENT)}\n\ndata: {"id":2}\n\n`);
  const events: unknown[] = [];
  const read = async (): Promise<void> => {
    for await (const event of client.eventStream(0, new AbortController().signal)) events.push(event);
  };
  await expect(read()).rejects.toMatchObject({ code: 'format-unknown' });
  expect(events).toEqual([null, EVENT]);
});

test('a saved layout of another version does not make `init` fall back to the default data directory', () => {
  const directory = testDirectory();
  mkdirSync(join(directory, 'ca'));
  writeFileSync(join(directory, 'ca', 'layout.json'), '{"cluster":"shop","data":"/srv"}');
  expect(() => readSavedClusterLayout(directory)).toThrow('dataDirectory');
  writeFileSync(join(directory, 'ca', 'layout.json'), '{"cluster":"shop","dataDirectory":"/srv"}');
  expect(readSavedClusterLayout(directory)).toMatchObject({ dataDirectory: '/srv' });
});
