import { frontend, readErrorFields } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  type ProxyFixture,
  startProxyFixture,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { extendedQuery } from '../support/failover-fixture.ts';

const MAX_MESSAGE_BYTES = 100_000;
const TOO_LARGE = `select '${'x'.repeat(3 * MAX_MESSAGE_BYTES)}'`;

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(0, { maxMessageBytes: MAX_MESSAGE_BYTES });
  await sql(fixture.primary, 'CREATE TABLE t (i int)');
});
afterAll(() => fixture.close());

/** A simple Query, or the messages before a Sync. */
type Request = string | readonly Buffer[];

/** Sends the requests in one write. Returns the command tags, SQLSTATEs and transaction statuses of the responses. */
async function pipeline(client: WireClient, ...requests: readonly Request[]): Promise<string> {
  client.send(
    ...requests.flatMap(each => (typeof each === 'string' ? frontend.encodeQuery(each) : [...each, frontend.SYNC])),
  );
  const words = (await client.untilReady(requests.length)).flatMap(({ type, frame }) => {
    if (type === 'E') return readErrorFields(frame).code;
    return type === 'C' || type === 'Z' ? /^[A-Z]+/.exec(frame.toString('latin1', 5))![0] : [];
  });
  return words.join(' ');
}

async function oneByOne(client: WireClient, ...requests: readonly Request[]): Promise<string> {
  const responses: string[] = [];
  for (const request of requests) responses.push(await pipeline(client, request));
  return responses.join(' ');
}

/** Opens a transaction with one row and the savepoint `a`. A replay of it would return another time. */
async function begin(continuity = 'on'): Promise<WireClient> {
  await sql(fixture.primary, 'DELETE FROM t');
  const client = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => client.end());
  await oneByOne(client, `set understudy.continuity = ${continuity}`, [frontend.encodeParse('s', 'table t')]);
  await oneByOne(client, 'begin', 'insert into t values (1) returning clock_timestamp()', 'savepoint a');
  return client;
}

/** The router closes the connections of the previous term. */
async function loseConnections(): Promise<void> {
  const listOpen = "SELECT pid FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'";
  const pids = (await sql(fixture.primary, listOpen)).map(({ pid }) => pid);
  fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
  await until(
    'the backends exit',
    async () => (await sql(fixture.primary, `${listOpen} AND pid IN (${pids})`)).length === 0,
  );
}

const storedRows = async (): Promise<unknown[]> => (await sql(fixture.primary, 'TABLE t')).map(({ i }) => i);

const prepare = (text: string): Request => [frontend.encodeParse('end', text)];
const CLOSE = frontend.encodeClose({ kind: 'statement', name: 's' });
const EXECUTE: Request = [frontend.encodeBind('', 'end'), frontend.encodeExecute()];

describe.each([
  { cause: 'a lost connection', continuity: 'off', code: '57P01' },
  { cause: 'a failed replay', continuity: 'on', code: '40001' },
  { cause: 'a limit of the router', continuity: 'on', code: '54000' },
])('after $cause', ({ continuity, code }) => {
  describe.each([oneByOne, pipeline].map(send => [send.name, send] as const))('%s', (_name, send) => {
    test.each<[string, readonly Request[], string]>([
      ['each statement fails', ['select 1', 'deallocate s', 'release a; commit', 'commit'], '! E ! E ! E ! I'],
      ['END fails', ['end'], '! I'],
      ['COMMIT AND CHAIN fails', ['commit and chain'], '! I'],
      ['a COMMIT before BEGIN fails', ['commit; begin'], '! I'],
      ['a COMMIT before a write fails', ['commit; insert into t values (3)'], '! I'],
      ['PREPARE TRANSACTION fails', ["prepare transaction 'p'"], '! I'],
      ['a COMMIT in the extended protocol fails', [[extendedQuery('commit')]], '! I'],
      ['a COMMIT after a Flush fails', [[CLOSE, frontend.FLUSH, extendedQuery('commit')]], '! I'],
      ['a prepared COMMIT fails', [prepare('commit'), EXECUTE], 'E ! I'],
      ['a prepared ROLLBACK succeeds', [prepare('rollback'), EXECUTE], 'E ROLLBACK I'],
      ['a ROLLBACK before a read succeeds', ['rollback; select 1'], 'ROLLBACK SELECT I'],
      ['a chained transaction commits', ['rollback and chain', 'commit'], 'ROLLBACK T COMMIT I'],
      ['Close succeeds', [[CLOSE], 'rollback'], 'E ROLLBACK I'],
    ])('G9: %s, and only the retry is stored', async (_, requests, expected) => {
      const client = await begin(continuity);
      if (code !== '54000') await loseConnections();
      const retry = ['begin', 'insert into t values (2)', 'commit'];
      const responses = await send(client, code === '54000' ? TOO_LARGE : 'select 1', ...requests, ...retry);
      expect(responses).toBe(`! E ${expected} BEGIN T INSERT T COMMIT I`.replaceAll('!', code));
      expect(await storedRows()).toEqual([2]);
    });
  });
});

test.each(['deallocate s', 'savepoint b; deallocate s; release b', '/* ping */'])(
  'G9: a driver that ignores the error of "%s" sees no failed transaction that it would roll back by itself',
  async text => {
    const client = await begin('off');
    await loseConnections();
    expect(await oneByOne(client, text, text, 'commit', '')).toBe('57P01 T 57P01 T 57P01 I I');
  },
);

test('G9: a COMMIT fails behind a statement that the router refuses as it sends it', async () => {
  const client = await begin();
  await oneByOne(client, 'commit', prepare("insert into t values (length('é'))"), "set client_encoding = 'LATIN1'");
  fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
  await oneByOne(client, 'begin', 'insert into t values (2)');
  expect(await pipeline(client, EXECUTE, 'commit')).toBe('0A000 E 0A000 I');
});

test('G6: a DEALLOCATE on the server takes no lock for whose loss the session would be closed', async () => {
  const client = await begin('off');
  await oneByOne(client, 'savepoint b; deallocate s; release b');
  await loseConnections();
  expect(await oneByOne(client, 'commit', 'select 1')).toBe('57P01 I SELECT I');
});

test('a rollback to a savepoint recovers from a limit of the router, but not from a lost connection', async () => {
  const limited = await begin();
  expect(await oneByOne(limited, TOO_LARGE, 'rollback to a', 'commit')).toBe('54000 E ROLLBACK T COMMIT I');
  expect(await storedRows()).toEqual([1]);
  const lost = await begin('off');
  await loseConnections();
  expect(await oneByOne(lost, 'rollback to a', 'commit')).toBe('57P01 E 57P01 I');
});

test('G10: a transaction that PostgreSQL has failed ends as on one server', async () => {
  const client = await begin();
  await oneByOne(client, TOO_LARGE, 'rollback to a; select 1 / 0');
  expect(await oneByOne(client, 'select 1', 'commit')).toBe('25P02 E ROLLBACK I');
});

test('G10: a server describes a statement that follows the ROLLBACK of a lost transaction', async () => {
  const client = await begin('off');
  await loseConnections();
  const describeIt = frontend.encodeDescribe({ kind: 'statement', name: '' });
  client.send(extendedQuery('rollback'), frontend.encodeParse('', 'table t'), describeIt, frontend.SYNC);
  expect((await client.untilReady()).map(({ type }) => type).join('')).toBe('12C1tTZ');
});

test('G9: COMMIT fails after a request that did not reach its ROLLBACK', async () => {
  const client = await begin('off');
  await loseConnections();
  const request = [frontend.encodeParse('', 'select 2'), extendedQuery('rollback'), extendedQuery('begin')];
  expect(await oneByOne(client, request, 'commit')).toBe('25P02 E 57P01 I');
});
