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

const LIST_OPEN = 'SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL';

/** The router closes the connections of the previous term. */
async function loseConnections(): Promise<void> {
  const pids = (await sql(fixture.primary, LIST_OPEN)).map(({ pid }) => pid);
  fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
  await until(
    'the backends exit',
    async () => (await sql(fixture.primary, `${LIST_OPEN} AND pid IN (${pids})`)).length === 0,
  );
}

const storedRows = async (): Promise<unknown[]> => (await sql(fixture.primary, 'TABLE t')).map(({ i }) => i);

const prepare = (text: string): Request => [frontend.encodeParse('end', text)];
const CLOSE = frontend.encodeClose({ kind: 'statement', name: 's' });
const EXECUTE: Request = [frontend.encodeBind('', 'end'), frontend.encodeExecute()];

describe.each([
  { cause: 'a lost connection', continuity: 'off', code: '40001', codeInSavepoint: '57P01' },
  { cause: 'a failed replay', continuity: 'on', code: '40001', codeInSavepoint: '57P01' },
  { cause: 'a limit of the router', continuity: 'on', code: '54000', codeInSavepoint: '54000' },
])('after $cause', ({ continuity, code, codeInSavepoint }) => {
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
      expect(responses).toBe(
        `! E ${expected} BEGIN T INSERT T COMMIT I`.replaceAll('! E', `${codeInSavepoint} E`).replaceAll('!', code),
      );
      expect(await storedRows()).toEqual([2]);
    });
  });
});

describe.each(['off', 'on'])('a lost transaction with continuity %s acts as a doomed SERIALIZABLE one', continuity => {
  test.each<[string, readonly Request[], string]>([
    ['it unwinds after an error', ['table t', 'rollback to a', 'release a', 'commit'], '! E ROLLBACK T RELEASE T ! I'],
    ['it unwinds first', ['rollback to a; release a', 'table t', 'rollback'], 'ROLLBACK RELEASE T 40001 E ROLLBACK I'],
    ['it nests further', ['savepoint b', 'release b', 'release a; commit'], 'SAVEPOINT T RELEASE T ! I'],
    ['a failed one sets no savepoint', ['table t', 'savepoint b', 'release a', 'rollback'], '! E ! E ! E ROLLBACK I'],
    ['it ends after a savepoint', ['table t', 'rollback to a; rollback'], '! E ROLLBACK ROLLBACK I'],
    ['it unwinds by Execute', [prepare('rollback to a'), EXECUTE, EXECUTE, 'commit'], 'T ROLLBACK T ROLLBACK T ! I'],
    ['a flushed Execute unwinds', [[extendedQuery('rollback to a'), frontend.FLUSH], 'commit'], 'ROLLBACK T ! I'],
    // Drivers send these by themselves, and some would roll back unasked or skip the COMMIT after an error.
    ['a ping succeeds', ['/* ping */', 'table t', '', 'commit'], 'T ! E E ! I'],
    ['DEALLOCATE succeeds', ['deallocate s', 'commit', [frontend.encodeParse('s', '')]], 'DEALLOCATE T ! I I'],
    [
      "psqlODBC's DEALLOCATE succeeds",
      ['savepoint b; deallocate s; release b', 'commit'],
      'SAVEPOINT DEALLOCATE RELEASE T ! I',
    ],
  ])('G9: %s', async (_, requests, expected) => {
    const client = await begin(continuity);
    await loseConnections();
    const responses = await oneByOne(client, ...requests, 'rollback', 'insert into t values (2)');
    expect(responses).toBe(`${expected} ROLLBACK I INSERT I`.replaceAll('! E', '57P01 E').replaceAll('!', '40001'));
    expect(await storedRows()).toEqual([2]);
  });
});

/** Loses the connection of the only open transaction after the router has sent the request to it. */
async function loseInFlight<T>(send: () => Promise<T>): Promise<T> {
  const [backend] = await sql(fixture.primary, LIST_OPEN);
  process.kill(Number(backend!['pid']), 'SIGSTOP');
  try {
    const outcome = send();
    await until('the request is sent', async () => fixture.proxy.stats().sessions.active === 1);
    fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
    return await outcome;
  } finally {
    process.kill(Number(backend!['pid']), 'SIGCONT');
    await until('the backend exits', async () => {
      return (await sql(fixture.primary, `SELECT FROM pg_stat_activity WHERE pid = ${backend!['pid']}`)).length === 0;
    });
  }
}

test.each<[string, Request, readonly Request[], string]>([
  ['ROLLBACK TO', 'rollback to a', ['commit'], 'ROLLBACK T 40001 I'],
  ['ROLLBACK', 'rollback', [], 'ROLLBACK I'],
  [
    'named ROLLBACK',
    [...prepare('rollback'), ...EXECUTE] as Buffer[],
    ['begin', EXECUTE],
    'ROLLBACK I BEGIN T ROLLBACK I',
  ],
])('G9: a %s that is lost on its way succeeds', async (_, request, later, expected) => {
  const client = await begin('off');
  const response = await loseInFlight(() => pipeline(client, request));
  expect(`${response} ${await oneByOne(client, ...later)}`.trim()).toBe(expected);
});

test('G6: a client that rolls back to a savepoint does not go on without its locks', async () => {
  const client = await begin();
  await oneByOne(client, 'select pg_advisory_xact_lock(1)', 'savepoint b');
  expect(await loseInFlight(() => pipeline(client, 'table t'))).toBe('57P01 E');
  expect(await pipeline(client, 'rollback to b')).toBe('ROLLBACK T');
  expect(readErrorFields((await client.until('E')).at(-1)!.frame)).toMatchObject({ severity: 'FATAL', code: '57P01' });
});

test.each(['savepoint b', 'release a'])(
  'G6: %s reports the loss of row locks, which keeps the session open',
  async text => {
    const client = await begin('off');
    await oneByOne(client, 'select from t for update');
    expect(await loseInFlight(() => pipeline(client, text))).toBe('57P01 E');
    expect(await oneByOne(client, 'rollback to a', 'rollback')).toBe('ROLLBACK T ROLLBACK I');
  },
);

test('G10: a function call behind a flushed result fails if its connection is lost', async () => {
  const client = await begin('off');
  client.send(extendedQuery('insert into t values (2)'), frontend.FLUSH);
  await client.until('C');
  // A FunctionCall of pg_sleep(60), whose OID is 2626.
  client.send(Buffer.from('46 00000014 00000a42 0000 0001 00000002 3630 0000'.replaceAll(' ', ''), 'hex'));
  const sleeping = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
  await until('the call runs', async () => (await sql(fixture.primary, `SELECT ${sleeping}`)).length === 1);
  fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
  const responses = await client.untilReady();
  await sql(fixture.primary, `SELECT pg_terminate_backend(pid, 60000) ${sleeping}`);
  expect(responses.map(({ type }) => type)).toEqual(['E', 'Z']);
});

describe('the code of a lost transaction', () => {
  const NO_EFFECT = 'select pg_cancel_backend(0)';
  const TOO_MUCH = Array<string>(1_001).fill('insert into t values (1)');
  beforeAll(async () => {
    await sql(fixture.primary, 'CREATE SEQUENCE ids');
  });
  const distinct = (count: number): string[] => Array.from({ length: count }, (_, i) => `select i as c${i} from t`);

  test.each<[string, string, readonly string[]]>([
    ['currval()', '40001', ["select nextval('ids')", "select currval('ids')"]],
    ['a subquery', '40001', ['insert into t select * from t']],
    ['more than the router records', '40001', [...TOO_MUCH, ...distinct(200)]],
    ['a write to a table of its own', '40001', ['create table own (i int)', 'insert into own values (1)']],
    [
      'a write to a table whose default signals',
      '57P01',
      ['create table own (b bool default pg_cancel_backend(0))', 'insert into own default values'],
    ],
    ['a signal', '57P01', [NO_EFFECT]],
    ['a signal before currval()', '57P01', [NO_EFFECT, "select nextval('ids')", "select currval('ids')"]],
    ['a signal after more than the router records', '57P01', [...TOO_MUCH, NO_EFFECT]],
    ['a program', '57P01', ["copy t to program 'cat >/dev/null'"]],
  ])('G9: after %s is %s', async (_, code, texts) => {
    const client = await begin();
    await pipeline(client, ...texts);
    await loseConnections();
    expect(await oneByOne(client, 'commit')).toBe(`${code} I`);
  });
});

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
  expect(await oneByOne(client, 'commit', 'rollback', 'select 1')).toBe('40001 I ROLLBACK I SELECT I');
});

test('a rollback to a savepoint recovers from a limit of the router, but not from a lost connection', async () => {
  const limited = await begin();
  expect(await oneByOne(limited, TOO_LARGE, 'rollback to a', 'commit')).toBe('54000 E ROLLBACK T COMMIT I');
  expect(await storedRows()).toEqual([1]);
  const lost = await begin('off');
  await loseConnections();
  expect(await oneByOne(lost, 'rollback to a', 'commit')).toBe('ROLLBACK T 40001 I');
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
  expect(await oneByOne(client, request, 'commit')).toBe('25P02 E 40001 I');
});

describe('a commit whose outcome is unknown', () => {
  async function startCommit(...requests: readonly string[]): Promise<WireClient> {
    const client = await begin('off');
    await oneByOne(client, ...requests.slice(0, -1));
    await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
    onTestFinished(() => fixture.primary.server.setSynchronousNames({ kind: 'none' }, 60_000));
    client.send(frontend.encodeQuery(requests.at(-1)!));
    const waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await until('the commit waits', async () => (await sql(fixture.primary, waits)).length === 1);
    return client;
  }
  const readError = async (client: WireClient): Promise<object> =>
    readErrorFields((await client.until('E')).at(-1)!.frame);

  describe.each([
    [
      'a lost connection',
      () => fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, [])),
    ],
    [
      'a cancel',
      () => sql(fixture.primary, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"),
    ],
  ])('after %s', (_, interrupt) => {
    test('G9: closes the connection if it ends a transaction block', async () => {
      const client = await startCommit('commit');
      client.send(frontend.encodeQuery('select txid_current()'));
      await interrupt();
      const received = await client.until('E');
      expect(received.map(({ type }) => type)).toEqual(['E']);
      expect(readErrorFields(received[0]!.frame)).toMatchObject({ severity: 'FATAL', code: '08007' });
      await expect(client.next()).rejects.toThrow('closed');
    });

    test('G9: keeps the connection in autocommit', async () => {
      const client = await startCommit('rollback', 'insert into t values (2)');
      await interrupt();
      expect(await readError(client)).toMatchObject({ severity: 'ERROR', code: '08007' });
      await client.untilReady();
      expect(await oneByOne(client, 'rollback', 'select 1')).toBe('ROLLBACK I SELECT I');
    });
  });
});
