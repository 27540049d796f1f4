// A cancel ends a commit's wait for the standbys with only a warning, which client_min_messages can hide.

import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  cancelQuery,
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

const HIDE = 'SET client_min_messages = error';
const WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'postgres'";

let fixture: ProxyFixture;
beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(
    fixture.primary,
    `CREATE TABLE t (i int); CREATE TABLE noisy (i int);
     CREATE FUNCTION hide() RETURNS int LANGUAGE plpgsql AS $$ BEGIN SET LOCAL client_min_messages = error; RETURN 1; END $$;
     CREATE FUNCTION warn() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE WARNING 'late'; RETURN NULL; END $$;
     CREATE CONSTRAINT TRIGGER warn AFTER INSERT ON noisy INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION warn()`,
  );
  await fixture.primary.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n2_t1'] }, 60_000);
  const client = await connectClient(fixture);
  await until('the catalog', async () => {
    await client.query('SELECT FROM t, noisy');
    return !(await lastRoute(client)).startsWith(fixture.primary.id);
  });
});
afterAll(() => fixture?.close());

type Statement = string | pg.QueryConfig;
const withParameter = (text: string): Statement => ({ text, values: [1] });

/** Runs the statements, cancels the wait of the last one until it ends, and returns its SQLSTATE. */
async function cancelCommit(statements: readonly Statement[], by: 'client' | 'server'): Promise<string> {
  const client = await connectClient(fixture);
  const [{ pid }] = (await sql(fixture.primary, "SELECT pid FROM pg_stat_replication WHERE sync_state = 'quorum'")) as [
    { pid: string },
  ];
  for (const statement of statements.slice(0, -1)) await client.query(statement as string);
  process.kill(Number(pid), 'SIGSTOP');
  onTestFinished(() => void process.kill(Number(pid), 'SIGCONT'));
  let outcome: string | undefined;
  void client.query(statements.at(-1) as string).then(
    () => (outcome = 'acknowledged'),
    error => (outcome = error.code),
  );
  return await until('the outcome', async () => {
    const waiting = await sql(fixture.primary, `SELECT ${by === 'server' ? 'pg_cancel_backend(pid)' : ''} ${WAITING}`);
    if (waiting.length > 0 && by === 'client') cancelQuery(client);
    return outcome;
  });
}

describe.each(['client', 'server'] as const)('G2: a commit whose wait the %s cancels is in doubt', by => {
  test.each<[string, Statement[]]>([
    ['in autocommit', [HIDE, 'INSERT INTO t VALUES (1)']],
    ['with parameters', [HIDE, withParameter('INSERT INTO t VALUES ($1)')]],
    ['after SET LOCAL', ['BEGIN', 'INSERT INTO t VALUES (1)', 'SET LOCAL client_min_messages = error', 'COMMIT']],
    ['in a longer transaction', [HIDE, 'BEGIN', 'INSERT INTO t VALUES (1)', 'TABLE t', 'COMMIT']],
    ['after a function has hidden warnings', [withParameter('INSERT INTO t VALUES ($1 + hide())')]],
    ['after such a function in a simple query', ['INSERT INTO t VALUES (hide())']],
    ['in a query that hides warnings itself', [`${HIDE}; INSERT INTO t VALUES (1)`]],
    ['after DDL', [HIDE, `CREATE TABLE by_${by} ()`]],
    ['in a DO block', [HIDE, 'DO $$ BEGIN INSERT INTO t VALUES (1); END $$']],
  ])('%s', async (_, statements) => {
    expect(await cancelCommit(statements, by)).toBe('08007');
  });
});

test('G10: a client that hides warnings keeps its setting, and gets none from its commits', async () => {
  const client = await connectClient(fixture);
  const notices: unknown[] = [];
  client.on('notice', ({ message }) => notices.push(message));
  await client.query(HIDE);
  for (const sql of ['INSERT INTO noisy VALUES (1)', 'INSERT INTO noisy VALUES (1); TABLE t', 'VACUUM t'])
    await client.query(sql);
  for (const sql of ['BEGIN', 'INSERT INTO noisy VALUES (1)', 'COMMIT']) await client.query(sql);
  expect((await client.query('SHOW client_min_messages')).rows).toEqual([{ client_min_messages: 'error' }]);
  expect(notices).toEqual([]);
  await client.query('RESET client_min_messages');
  await client.query('INSERT INTO noisy VALUES (1)');
  expect(notices).toEqual(['late']);
});

test('G2: a commit in a pipeline whose wait the server cancels is in doubt', async () => {
  const client = await connectClient(fixture);
  for (const statement of [HIDE, 'INSERT INTO t VALUES (0)']) await client.query(statement);
  const [sender] = await sql(fixture.primary, "SELECT pid FROM pg_stat_replication WHERE sync_state = 'quorum'");
  process.kill(Number(sender!.pid), 'SIGSTOP');
  onTestFinished(() => void process.kill(Number(sender!.pid), 'SIGCONT'));
  let outcome: string | undefined;
  client.connection.stream.cork();
  void client.query('BEGIN; INSERT INTO t VALUES (1); COMMIT').then(
    () => (outcome = 'acknowledged'),
    error => (outcome = error.code),
  );
  client.connection.query('INSERT INTO t SELECT 1 LIMIT 0');
  client.connection.stream.uncork();
  await until(
    'the outcome',
    async () => (await sql(fixture.primary, `SELECT pg_cancel_backend(pid) ${WAITING}`)) && outcome,
  );
  client.connection.stream.destroy();
  expect(outcome).toBe('08007');
});
