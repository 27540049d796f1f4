// What a client may do after the router has told it that a write is lost.

import { frontend, readErrorFields } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  type ProxyFixture,
  startProxyFixture,
  testProxyOptions,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { extendedQuery } from '../support/failover-fixture.ts';

const INSERT = 'insert into t values (1)';
const DELETE = 'delete from t';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(0);
  await sql(fixture.primary, 'CREATE TABLE t (i int)');
});
afterAll(() => fixture.close());

/** A simple Query, or the messages before a Sync. */
type Request = string | readonly Buffer[];

/** Returns the command tags, SQLSTATEs and transaction statuses of the responses, up to a FATAL error. */
async function run(client: WireClient, ...requests: readonly Request[]): Promise<string> {
  const words: string[] = [];
  for (const each of requests) {
    client.send(...(typeof each === 'string' ? [frontend.encodeQuery(each)] : [...each, frontend.SYNC]));
    for (let isReady = false; !isReady;) {
      const { type, frame } = await client.next();
      const error = type === 'E' ? readErrorFields(frame) : null;
      if (error?.severity === 'FATAL') {
        await expect(client.next()).rejects.toThrow('closed');
        return [...words, 'FATAL', error.code].join(' ');
      }
      if (error !== null) words.push(error.code);
      if (type === 'C' || type === 'Z') words.push(/^[A-Z]+/.exec(frame.toString('latin1', 5))![0]);
      isReady = type === 'Z';
    }
  }
  return words.join(' ');
}

async function connect(applicationName = 'app'): Promise<WireClient> {
  await sql(fixture.primary, 'DELETE FROM t; INSERT INTO t VALUES (0)');
  const parameters = { application_name: applicationName };
  const client = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, parameters);
  onTestFinished(() => client.end());
  await run(client, 'set understudy.continuity = off', [frontend.encodeParse('s', 'table t')], 'table t');
  return client;
}

const nextTerm = (): void =>
  fixture.topology.set(topologyWithPrimary(fixture.topology.current().term + 1, fixture.primary, []));
const countBackends = async (condition: string): Promise<number> =>
  (await sql(fixture.primary, `SELECT FROM pg_stat_activity WHERE ${condition}`)).length;
const storedRows = async (): Promise<unknown[]> => (await sql(fixture.primary, 'TABLE t')).map(({ i }) => i);

async function loseTransaction(client: WireClient, ...requests: readonly string[]): Promise<void> {
  await run(client, ...requests);
  nextTerm();
  await until('the backend exits', async () => (await countBackends("state = 'idle in transaction'")) === 0);
}

/** Returns the response to a write whose connection is lost while it waits for a lock. */
async function loseSingleWrite(client: WireClient): Promise<string> {
  const blocker = await WireClient.login(fixture.primary.spec.settings.port, 'postgres', CREDENTIALS.superuser);
  await run(blocker, 'begin', 'lock t');
  const response = run(client, INSERT);
  await until('the write waits', async () => (await countBackends("wait_event_type = 'Lock'")) === 1);
  nextTerm();
  await response;
  await sql(
    fixture.primary,
    "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
  );
  await run(blocker, 'rollback');
  blocker.end();
  return await response;
}

/** Runs `work` while there is no primary, and no request waits for one. */
async function withoutPrimary<T>(work: () => Promise<T>): Promise<T> {
  await fixture.proxy.reload(testProxyOptions({ holdTimeoutMs: 1 }));
  fixture.topology.set({ ...fixture.topology.current(), primary: { kind: 'absent', reason: 'nobody was elected' } });
  try {
    return await work();
  } finally {
    await fixture.proxy.reload(testProxyOptions({}));
    nextTerm();
  }
}

describe.each<[string, (client: WireClient) => Promise<string>, string]>([
  ['a failed COMMIT', client => loseTransaction(client, 'begin', INSERT).then(() => run(client, 'commit')), '40001 I'],
  ['a single write with an unknown outcome', loseSingleWrite, '08007 I'],
])('after %s', (_, lose, error) => {
  const prepare = (text: string): Request => [frontend.encodeParse('', text)];
  const CLOSE = [frontend.encodeClose({ kind: 'statement', name: 's' })];

  test.each<[string, readonly Request[], string]>([
    ['a write', [DELETE], ''],
    ['a read', ['select 1'], ''],
    ['a write in the extended protocol', [[extendedQuery(DELETE)]], ''],
    ['a second COMMIT', ['commit'], ''],
    ['a write behind what drivers send', ['', [], 'deallocate s', CLOSE, DELETE], 'I I DEALLOCATE I I '],
    ['a write behind a BEGIN that is only prepared', [prepare('begin'), DELETE], 'I '],
    ['a write in one string with DEALLOCATE', [`deallocate s; ${DELETE}`], ''],
    ['a write in one string with RESET ALL', [`reset all; ${DELETE}`], ''],
  ])('G9: %s is not run, and the connection closes', async (_name, requests, before) => {
    const client = await connect();
    expect(await lose(client)).toBe(error);
    expect(await run(client, ...requests)).toBe(`${before}FATAL 57P01`);
    expect(await storedRows()).toEqual([0]);
  });

  test.each<[string, readonly Request[]]>([
    ['ROLLBACK', ['rollback', DELETE]],
    ['BEGIN', ['begin', DELETE, 'commit', 'select 1']],
    ['a prepared BEGIN', [prepare('begin'), [frontend.encodeBind('', ''), frontend.encodeExecute()], DELETE, 'commit']],
    ['BEGIN in one string with DEALLOCATE', ['deallocate s; begin', DELETE, 'commit']],
    ["a pool's DISCARD ALL", ['discard all', DELETE]],
    ["the reset of asyncpg's pool", ['SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;', DELETE]],
  ])('G9: %s keeps the connection', async (_name, requests) => {
    const client = await connect();
    expect(await lose(client)).toBe(error);
    expect(await run(client, ...requests)).not.toContain('FATAL');
    expect(await storedRows()).toEqual([]);
  });

  const bind = (text: string): readonly Buffer[] => [frontend.encodeParse('', text), frontend.encodeBind('', '')];

  test.each<[string, readonly Buffer[], readonly Request[], string]>([
    ['a Close', CLOSE, [[], 'rollback', 'table t'], 'I ROLLBACK I SELECT I'],
    ['the Bind of a ROLLBACK', bind('rollback'), [[frontend.encodeExecute()], 'table t'], 'ROLLBACK I SELECT I'],
    ['the Bind of a BEGIN', bind('begin'), [[frontend.encodeExecute()], 'table t'], 'BEGIN T SELECT T'],
    ['a Close that a write follows', CLOSE, [[extendedQuery(DELETE)]], 'FATAL'],
    ['a Bind that a write replaces', bind('rollback'), [[extendedQuery(DELETE)]], 'FATAL'],
  ])('G9: a Flush after %s is answered', async (_name, flushed, requests, expected) => {
    const client = await connect();
    expect(await lose(client)).toBe(error);
    client.send(...flushed, frontend.FLUSH);
    for (const _ of flushed) expect((await client.next()).type).not.toBe('E');
    expect(await run(client, ...requests)).toContain(expected);
    expect(await storedRows()).toEqual([0]);
  });
});

describe('a lost transaction that has only read', () => {
  const SNAPSHOT = ['begin isolation level repeatable read', 'table t'];

  test.each(['app', 'psql'])('G6: leaves the connection of %s open', async name => {
    const client = await connect(name);
    await loseTransaction(client, ...SNAPSHOT);
    expect(await run(client, 'table t', 'commit', DELETE)).toBe('40001 E 40001 I DELETE I');
  });

  test.each<[string, Request]>([
    ['follows', INSERT],
    ['is only prepared', [frontend.encodeParse('', INSERT)]],
  ])('G9: loses a write that %s', async (_, write) => {
    const client = await connect();
    await loseTransaction(client, ...SNAPSHOT);
    expect(await run(client, write, 'commit', DELETE)).toBe('40001 E 40001 I FATAL 57P01');
  });
});

test('G9: psql is closed as soon as it loses a write', async () => {
  const inTransaction = await connect('psql');
  await loseTransaction(inTransaction, 'begin', INSERT);
  expect(await run(inTransaction, 'select 1')).toBe('FATAL 40001');
  expect(await loseSingleWrite(await connect('psql'))).toBe('FATAL 08007');
});

test('G9: so is DBD::Pg, if it has a statement that it would deallocate', async () => {
  const client = await connect();
  await run(client, [frontend.encodeParse('dbdpg_p1_1', INSERT)]);
  await loseTransaction(client, 'begin', INSERT);
  expect(await run(client, INSERT)).toBe('FATAL 40001');
});

test('G9: a write that outlasts the hold timeout counts as lost, and a read does not', async () => {
  const [writer, reader, careful] = [await connect(), await connect(), await connect()];
  const responses = await withoutPrimary(async () => [
    await run(writer, INSERT),
    await run(reader, 'table t'),
    await run(careful, INSERT, 'rollback'),
  ]);
  expect(responses).toEqual(['57P03 I', '57P03 I', '57P03 I ROLLBACK I']);
  expect(await run(careful, 'table t')).toBe('SELECT I');
  expect([await run(reader, 'table t'), await run(writer, DELETE)]).toEqual(['SELECT I', 'FATAL 57P01']);
});

test('G9: psql is closed when it loses an export, because its script may delete those rows next', async () => {
  const [psql, other] = [await connect('psql'), await connect()];
  const EXPORT = 'copy t to stdout';
  const responses = await withoutPrimary(async () => [await run(psql, EXPORT), await run(other, EXPORT)]);
  expect([...responses, await run(other, 'table t')]).toEqual(['FATAL 57P03', '57P03 I', 'SELECT I']);
});

test.each<[string, readonly string[], readonly string[], string]>([
  ['set before the loss', ['savepoint a'], [INSERT, 'rollback to a', INSERT], '57P01 E ROLLBACK T 57P01 E'],
  ['set after the loss', [], ['savepoint a', INSERT], 'SAVEPOINT T 57P01 E'],
  ['set in the same request', [], [`savepoint a; ${INSERT}`], '57P01 E'],
  ['that was released', ['savepoint a'], ['release a', INSERT], 'RELEASE T 40001 E'],
])('G9: the code of a lost transaction depends on a savepoint %s', async (_, before, after, expected) => {
  const client = await connect();
  await loseTransaction(client, 'begin isolation level repeatable read', INSERT, ...before);
  expect(await run(client, ...after, 'commit')).toBe(`${expected} 40001 I`);
});
