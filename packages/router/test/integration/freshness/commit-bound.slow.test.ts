// Strong reads beside writers that bypass the router. The replica does not replay commits during these tests, so a read
// whose floor is too low returns an old value.

import { advanceCommitBound } from '@understudy/core/routing';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, expect, onTestFinished, test } from 'vitest';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyOn,
  startTestCluster,
  testProxyOptions,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;
let n2: TestMember;
let reader: pg.Client;
let writer: pg.Client;

/** Returns the number of rows and the member that counted them. */
async function read(): Promise<string> {
  const { rows } = await reader.query('SELECT count(*) FROM t');
  return `${rows[0].count} on ${(await lastRoute(reader)).slice(0, 2)}`;
}

async function expectReplicaToAnswer(count: number): Promise<void> {
  await until('the replica answers', async () => (await read()) === `${count} on n2`);
}

async function setOnReplica(name: string, value: string): Promise<void> {
  await sql(n2, `ALTER SYSTEM SET ${name} = '${value}'`);
  await sql(n2, 'SELECT pg_reload_conf()');
  await until(`${name} is set`, async () => (await sql(n2, `SHOW ${name}`))[0]?.[name] === value);
}

async function changeRouterDatabase(change: string, undo: string): Promise<void> {
  const { database } = testProxyOptions({}).router;
  await sql(fixture.primary, change, database);
  onTestFinished(async () => void (await sql(fixture.primary, undo, database)));
}

const delayCommits = () => setOnReplica('recovery_min_apply_delay', '1h');

/** Runs `body` while the replica receives no WAL at all. */
async function withoutStreaming(body: () => Promise<void>): Promise<void> {
  const pid = Number((await sql(n2, 'SELECT pid FROM pg_stat_wal_receiver'))[0]?.['pid']);
  process.kill(pid, 'SIGSTOP');
  try {
    await body();
  } finally {
    process.kill(pid, 'SIGCONT');
  }
}

beforeAll(async () => {
  const cluster = await startTestCluster(1, {
    max_prepared_transactions: '2',
    autovacuum: 'off',
    wal_level: 'logical',
  });
  fixture = await startProxyOn(cluster, { freshWaitMs: 100 });
  n2 = fixture.replicas[0] as TestMember;
  await sql(fixture.primary, 'CREATE TABLE t (i int)');
  [reader, writer] = [await connectClient(fixture), await connectDirectly(fixture)];
});

afterAll(() => fixture?.close());

beforeEach(async () => {
  await writer.query('INSERT INTO t VALUES (0); DELETE FROM t');
  await expectReplicaToAnswer(0);
});

afterEach(() => setOnReplica('recovery_min_apply_delay', '0'));

test('a read does not need the WAL of an open transaction until that commits', () =>
  withoutStreaming(async () => {
    await writer.query('BEGIN; INSERT INTO t SELECT generate_series(1, 1000)');
    await expectReplicaToAnswer(0);
    await writer.query('COMMIT');
    expect(await read()).toBe('1000 on n1');
  }));

test.each([
  ['an asynchronous commit', 'BEGIN; SET LOCAL synchronous_commit = off; INSERT INTO t VALUES (1)', 'COMMIT'],
  ['a prepared transaction', "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'"],
  ['a subtransaction', 'BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1); RELEASE s', 'COMMIT'],
  ['a chained commit', 'BEGIN; INSERT INTO t VALUES (1)', 'COMMIT AND CHAIN'],
])('a read sees %s that is neither the oldest nor the newest transaction', async (_, begin, commit) => {
  const oldest = await connectDirectly(fixture);
  await oldest.query('BEGIN; SELECT pg_current_xact_id()');
  await writer.query(begin);
  await sql(fixture.primary, 'SELECT pg_current_xact_id()');
  await expectReplicaToAnswer(0);
  await delayCommits();
  await writer.query(commit);
  expect(await read()).toBe('1 on n1');
  await Promise.all([writer.query('ROLLBACK'), oldest.query('ROLLBACK')]);
});

test('a read sees a commit that has waited for its standby, although the WAL has not grown since', async () => {
  await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 20_000);
  try {
    await expectReplicaToAnswer(0);
    await withoutStreaming(async () => {
      const committed = writer.query('INSERT INTO t VALUES (1)');
      const waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
      await until('the commit waits', async () => (await sql(fixture.primary, `SELECT ${waiting}`)).length > 0);
      expect(await read()).toMatch(/^0 /);
      await sql(fixture.primary, `SELECT pg_cancel_backend(pid) ${waiting}`);
      await committed;
      expect(await read()).toBe('1 on n1');
    });
  } finally {
    await fixture.primary.server.setSynchronousNames({ kind: 'none' }, 20_000);
  }
});

test('a read sees what a VACUUM through the router has written without a transaction ID', async () => {
  await writer.query('INSERT INTO t VALUES (1), (2), (3)');
  await expectReplicaToAnswer(3);
  await withoutStreaming(async () => {
    await (await connectClient(fixture)).query('VACUUM (TRUNCATE off) t');
    const { rows } = await reader.query("SELECT reltuples FROM pg_class WHERE relname = 't'");
    expect(rows).toEqual([{ reltuples: 3 }]);
  });
});

test("beside a logical slot, the router's own empty commit keeps the bound, unless the connection is new", async () => {
  const monitor = new WalPositionMonitor(toRoutableServer(fixture.primary), testProxyOptions({}));
  onTestFinished(() => monitor.end());
  await changeRouterDatabase(
    "SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')",
    "SELECT pg_drop_replication_slot('consumer')",
  );
  const before = await monitor.probePrimary();
  const emptyCommit = await monitor.requestFlush(2n ** 60n);
  const after = await monitor.probePrimary();
  expect(after.position.lsn).toBeGreaterThan(before.position.lsn);
  const bound = advanceCommitBound(before, after, emptyCommit);
  expect(bound.position).toEqual(before.position);

  await monitor.query('SELECT pg_terminate_backend(pg_backend_pid())').catch(() => undefined);
  const reconnected = await until('a new connection', () => monitor.probePrimary().catch(() => null));
  expect(advanceCommitBound(bound, reconnected, emptyCommit)).toBe(reconnected);
});

test('a role that may not emit messages gets its flush by an empty commit', async () => {
  const monitor = new WalPositionMonitor(toRoutableServer(fixture.primary), testProxyOptions({}));
  onTestFinished(() => monitor.end());
  const privilege = 'EXECUTE ON FUNCTION pg_logical_emit_message(bool, text, text, bool)';
  await changeRouterDatabase(`REVOKE ${privilege} FROM PUBLIC`, `GRANT ${privilege} TO PUBLIC`);
  expect(await monitor.requestFlush(2n ** 60n)).not.toBeNull();
});

test("a pool's ping does not wait for a commit by another route, unless it may take a transaction's snapshot", async () => {
  await delayCommits();
  await writer.query('INSERT INTO t VALUES (1)');
  const run = async (text: string): Promise<string> =>
    (await reader.query(text)) && (await lastRoute(reader)).slice(0, 2);
  expect(await run('SELECT 1')).toBe('n2');
  await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
  onTestFinished(async () => void (await reader.query('ROLLBACK')));
  expect(await run('SELECT 1')).toBe('n1');
  expect(await read()).toBe('1 on n1');
});

test('reads stop waiting for a replica that is late, and return to it when it has caught up', async () => {
  await delayCommits();
  await writer.query('INSERT INTO t VALUES (1)');
  await until('a read does not wait', async () => {
    expect(await read()).toBe('1 on n1');
    return (await lastRoute(reader)).includes('too slowly');
  });
  await setOnReplica('recovery_min_apply_delay', '0');
  await expectReplicaToAnswer(1);
});

const PROBE_BACKEND = "FROM pg_stat_activity WHERE datname = 'understudy_agent' AND usename = 'understudy_router'";

test.each([
  ['a read', 'SELECT count(*) FROM t'],
  ['a first read', 'SELECT count(*) FROM t AS unseen'],
])('%s waits for a primary that is slow to report its position, and does not add to its load', async (_, query) => {
  const { pid } = (await writer.query(`SELECT pid ${PROBE_BACKEND}`)).rows[0];
  process.kill(pid, 'SIGSTOP');
  const reading = reader.query(query);
  // The primary stays slow for longer than `freshWaitMs`.
  await writer.query('SELECT pg_sleep(0.2)').finally(() => process.kill(pid, 'SIGCONT'));
  await reading;
  expect(await lastRoute(reader)).toMatch(/^n2/);
});

test('a read uses the primary while the router cannot ask for its position', async () => {
  // After a few runs the statement qualifies for a lane, where it runs ahead of its probe.
  for (let run = 0; run < 5; run++) await expectReplicaToAnswer(0);
  await writer.query('ALTER ROLE understudy_router NOLOGIN');
  onTestFinished(async () => void (await writer.query('ALTER ROLE understudy_router LOGIN')));
  await expectReplicaToAnswer(0);
  await writer.query(`SELECT pg_terminate_backend(pid, 10000) ${PROBE_BACKEND}`);
  expect(await read()).toBe('0 on n1');
});
