// The memory that large requests take in the router.

import { createHash, randomBytes } from 'node:crypto';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { FrontendMessageType, frontend, MessageWriter } from '@understudy/wire';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { type ProxyFixture, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';

const { encodeQuery: query, encodeParse, encodeBind, encodeExecute, SYNC } = frontend;
const FILE = 'x'.repeat(4_000_000);
const INSERT = 'INSERT INTO upload SELECT length($1)';
let fixture: ProxyFixture;
let bytesAtStart: number;

beforeAll(async () => {
  fixture = await startProxyFixture(1, { maxAnalyzedBytes: 1.5 * FILE.length });
  await sql(
    fixture.primary,
    `CREATE TABLE upload (size int);
     CREATE FUNCTION store(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_unlock_all(); END'`,
  );
  bytesAtStart = measureBuffers();
});
afterAll(() => fixture?.close());

async function login(): Promise<WireClient> {
  const client = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => void client.socket.destroy());
  return client;
}

async function run(client: WireClient, request: Buffer): Promise<void> {
  client.socket.write(request);
  expect((await client.untilReady()).map(({ type }) => type)).not.toContain('E');
}

async function runAll(client: WireClient, encode: () => Buffer[]): Promise<void> {
  for (const request of encode()) await run(client, request);
}

const extended = (text: string, values = [FILE], name = ''): Buffer =>
  Buffer.concat([encodeParse(name, text), encodeBind('', name, values), encodeExecute(), SYNC]);

setFlagsFromString('--expose-gc');
const collectGarbage: () => void = runInNewContext('gc');

/** The second collection waits until the first has freed its buffers. */
function measureBuffers(): number {
  collectGarbage();
  collectGarbage();
  return process.memoryUsage().arrayBuffers;
}

test.each<[string, () => Buffer[]]>([
  ["a write's parameter", () => [extended(INSERT)]],
  ["a read's parameter", () => [extended('SELECT length($1)', [FILE], 'named')]],
  ['a text', () => [query(`INSERT INTO upload SELECT length('${FILE}')`)]],
  ['a text that is too long to analyze', () => [query(`SELECT length('${FILE}${FILE}')`)]],
  ['a replaced statement', () => [extended(`SELECT length('${FILE}')`, []), query('SELECT 1')]],
  ['a read in a transaction', () => [query('BEGIN'), extended('SELECT length($1)')]],
  ['a write in a transaction', () => [query('BEGIN'), extended(INSERT)]],
  ['a call that awaits its audit', () => [query('BEGIN'), extended('SELECT store($1)')]],
])('G11: an idle client does not keep the bytes of %s', async (_name, encode) => {
  const client = await login();
  await runAll(client, encode);
  await expect.poll(() => measureBuffers() - bytesAtStart, { timeout: 10_000 }).toBeLessThan(FILE.length / 2);
});

test('G10: a long COPY does not count as finished while it awaits data', async () => {
  const client = await login();
  await run(client, query('CREATE TABLE copied (line text)'));
  const row = new MessageWriter().raw(`${FILE.slice(0, 1_000)}\n`).frame(FrontendMessageType.copyData);
  const done = new MessageWriter().frame(FrontendMessageType.copyDone);
  client.send(query(`COPY copied FROM STDIN -- ${FILE.slice(0, 20_000)}`));
  await client.until('G');
  await run(client, Buffer.concat([...Array.from({ length: 10_000 }, () => row), done]));
  expect(await sql(fixture.primary, 'SELECT count(*)::int AS n FROM copied')).toEqual([{ n: 10_000 }]);
});

test('G10: a large unnamed statement can run again', async () => {
  const client = await login();
  await run(client, extended(`SELECT length('${FILE}')`, []));
  await run(client, Buffer.concat([encodeBind('', ''), encodeExecute(), SYNC]));
});

test('G11: an upload passes a stalled one, and one that waits for its lock', async () => {
  const [holder, blocked, stalled] = [await login(), await login(), await login()];
  const file = randomBytes(17_000_000).toString('hex');
  const digest = createHash('md5').update(file).digest('hex');
  const upload = extended('INSERT INTO locked SELECT md5($1::text)', [file]);
  await run(holder, query(`CREATE TABLE locked (digest text CHECK (digest = '${digest}'))`));
  await run(holder, query('BEGIN; LOCK locked'));
  await new Promise(resolve => stalled.socket.write(upload.subarray(0, -100), resolve));
  const done = run(blocked, upload);
  const waiters = 'SELECT FROM pg_locks WHERE NOT granted';
  await until('the upload waits for the lock', async () => (await sql(fixture.primary, waiters)).length > 0);
  await run(holder, upload);
  await run(holder, query('COMMIT'));
  await Promise.all([done, run(stalled, upload.subarray(-100))]);
});
