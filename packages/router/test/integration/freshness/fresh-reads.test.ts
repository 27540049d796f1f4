import { chmodSync } from 'node:fs';
import { join } from 'node:path';
import { formatLsn } from '@understudy/core/cluster';
import { backend, frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;
let n2: TestMember;

beforeAll(async () => {
  fixture = await startProxyFixture(1, { readsInTransactions: 'all', freshWaitMs: 50 });
  n2 = fixture.replicas[0] as TestMember;
  await sql(fixture.primary, 'CREATE TABLE t (i int)');
});

afterAll(() => fixture?.close());

const count = async (c: pg.Client): Promise<[number, string]> => {
  const n = (await c.query('SELECT count(*)::int AS n FROM t')).rows[0]?.n;
  return [n, (await lastRoute(c)).slice(0, 2)];
};

async function delayReplay(by: string): Promise<void> {
  await sql(n2, `ALTER SYSTEM SET recovery_min_apply_delay = '${by}'`);
  await sql(n2, 'SELECT pg_reload_conf()');
  await until(
    `a delay of ${by}`,
    async () => (await sql(n2, 'SHOW recovery_min_apply_delay'))[0]?.['recovery_min_apply_delay'] === by,
  );
}

describe('a lagging replica', () => {
  test('strong and session reads move to the primary when necessary, and other reads stay on the replica', async () => {
    const [writer, strong, session, eventual, bounded] = await Promise.all([
      connectClient(fixture),
      connectClient(fixture),
      connectClient(fixture),
      connectClient(fixture),
      connectClient(fixture),
    ]);
    await session.query("SET understudy.consistency = 'session'");
    await eventual.query("SET understudy.consistency = 'eventual'");
    await bounded.query("SET understudy.consistency = 'bounded'");
    await bounded.query('SET understudy.max_lag_ms = 60000');
    await writer.query('INSERT INTO t VALUES (1)');
    for (const c of [writer, strong, session, eventual, bounded])
      await until('all reads go to the replica', async () => (await count(c)).join() === '1,n2');

    await delayReplay('1h');
    await writer.query('INSERT INTO t VALUES (2)');
    expect(await count(strong)).toEqual([2, 'n1']);
    expect(await count(writer)).toEqual([2, 'n1']);
    expect(await count(session)).toEqual([1, 'n2']);
    expect(await count(eventual)).toEqual([1, 'n2']);
    expect(await count(bounded)).toEqual([1, 'n2']);
    await bounded.query('SET understudy.max_lag_ms = 1');
    await until('the lag is over the bound', async () => (await count(bounded)).join() === '2,n1');
    await session.query('INSERT INTO t VALUES (3)');
    expect(await count(session)).toEqual([3, 'n1']);
    const { rows } = await strong.query('/* understudy:consistency=eventual */ SELECT count(*)::int AS n FROM t');
    expect(rows).toEqual([{ n: 1 }]);

    await delayReplay('0');
    await bounded.query('SET understudy.max_lag_ms = 60000');
    for (const c of [writer, strong, session, eventual, bounded])
      await until('all reads go to the replica again', async () => (await count(c)).join() === '3,n2');
  });

  test.each([
    { where: 'by itself', before: 'SELECT 1', status: 'I' },
    { where: 'in a transaction', before: 'BEGIN READ ONLY', status: 'E' },
  ])('a read that waits for the replica can be cancelled: $where', async ({ before, status }) => {
    const longWaitProxy = await startExtraProxy(fixture, { freshWaitMs: 600_000 });
    const c = await WireClient.login(longWaitProxy.port, 'postgres', CREDENTIALS.superuser, {
      'understudy.route': 'replica',
    });
    const read = frontend.encodeQuery('SELECT count(*) FROM t');
    c.send(read, frontend.encodeQuery(before), read);
    await c.untilReady(3);
    await delayReplay('1h');
    try {
      await sql(fixture.primary, 'UPDATE t SET i = i');
      c.send(read);
      // Cancel repeatedly, because a cancel request that arrives before its statement has no effect.
      await until('an answer', () => c.cancel().then(() => c.pending !== ''), 20_000);
      expect((await c.untilReady()).map(formatWireMessage)).toEqual([
        expect.stringContaining('57014'),
        expect.stringContaining(status),
      ]);
    } finally {
      await delayReplay('0');
      await c.end();
    }
  });

  test.each([
    { what: 'a cancel while it waits', text: 'SELECT count(*) FROM t', code: '57014' },
    { what: 'an invalid router setting', text: `SET understudy.consistency = 'none'`, code: '22023' },
  ])('$what aborts the transaction back to its savepoint, and takes no stale snapshot', async ({ text, code }) => {
    const longWaitProxy = await startExtraProxy(fixture, { freshWaitMs: 600_000 });
    const c = await WireClient.login(longWaitProxy.port, 'postgres', CREDENTIALS.superuser, {
      'understudy.route': 'replica',
    });
    const roundTrip = async (query: string): Promise<string> => {
      c.send(frontend.encodeQuery(query));
      return (await c.untilReady()).map(formatWireMessage).join();
    };
    const hasAll = 'SELECT 1 / count(*) FROM t WHERE i = -1';
    for (const query of [hasAll, 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY', 'SAVEPOINT s'])
      await roundTrip(query);
    await delayReplay('1h');
    try {
      await sql(fixture.primary, 'INSERT INTO t VALUES (-1)');
      c.send(frontend.encodeQuery(text));
      await until('an answer', () => c.cancel().then(() => c.pending !== ''), 20_000);
      expect((await c.untilReady()).map(formatWireMessage).join()).toContain(code);
      await delayReplay('0');
      for (const query of ['SELECT 1', 'SHOW understudy.route']) expect(await roundTrip(query)).toContain('25P02');
      expect(await roundTrip('ROLLBACK TO s')).toMatch(/ROLLBACK.*T$/);
      expect(await roundTrip(hasAll)).toMatch(/SELECT 1.*T$/);
    } finally {
      await delayReplay('0');
      await c.end();
      await sql(fixture.primary, 'DELETE FROM t WHERE i = -1');
    }
  });

  test('an error from the router reports the settings that it reverts, and pipelined requests see an aborted transaction', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, { TimeZone: 'UTC' });
    const roundTrip = async (...messages: readonly Buffer[]): Promise<string> => {
      c.send(Buffer.concat(messages));
      return (await c.untilReady()).map(formatWireMessage).join();
    };
    await roundTrip(frontend.encodeParse('s', 'SELECT 1 AS only_here'), frontend.SYNC);
    // A query text seen only once is the unnamed statement on its backend, which this simple query drops.
    await roundTrip(frontend.encodeQuery(`BEGIN; SAVEPOINT s; SET TimeZone = 'Asia/Tokyo'`));
    const run = (name: string): Buffer[] => [frontend.encodeBind('', name), frontend.encodeExecute()];
    const back = [frontend.encodeParse('', 'ROLLBACK TO s'), ...run(''), ...run('s'), frontend.SYNC];
    const refusal = await roundTrip(frontend.encodeQuery(`SET understudy.consistency = 'none'`), ...back);
    const pipelined = await roundTrip();
    await c.end();
    expect([refusal, pipelined]).toEqual([
      expect.stringMatching(/22023.*TimeZone.*E$/),
      expect.stringMatching(/ROLLBACK.*SELECT 1.*T$/),
    ]);
  });

  test('a token gives read-your-writes across sessions', async () => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    await reader.query("SET understudy.consistency = 'session'");
    await until('reads on the replica', async () => (await count(reader))[1] === 'n2');
    await delayReplay('1h');
    const [before] = await count(reader);
    await writer.query('INSERT INTO t VALUES (4)');
    const token = String((await writer.query('SHOW understudy.token')).rows[0]?.['understudy.token']);
    expect(await count(reader)).toEqual([before, 'n2']);
    await reader.query(`SET understudy.token = '${token}'`);
    expect(await count(reader)).toEqual([before + 1, 'n1']);
    await expect(reader.query(`SET understudy.token = '${token.replace(/^u1:\d+/, 'u1:1')}'`)).rejects.toMatchObject({
      code: '22023',
    });
    await delayReplay('0');
    await until('reads go to the replica again', async () => (await count(reader)).join() === `${before + 1},n2`);

    // A forged token can raise the floor of its own session, and can lower none.
    for (const lsn of ['FFFFFFFF/0', '0/1']) {
      await reader.query(`SET understudy.token = '${token.replace(/[^:]+$/, lsn)}'`);
      expect(await count(reader)).toEqual([before + 1, 'n1']);
    }
    await until('other sessions read on the replica', async () => (await count(writer))[1] === 'n2');
  });
});

describe('a replica whose replay is paused', () => {
  test('gets no reads at any consistency level, and reads still succeed', async () => {
    const sessions = await Promise.all([connectClient(fixture), connectClient(fixture), connectClient(fixture)]);
    await sessions[0]?.query("SET understudy.consistency = 'eventual'");
    await sessions[1]?.query("SET understudy.consistency = 'session'");
    const allReadFrom = (memberId: string) => async (): Promise<boolean> => {
      const routes = await Promise.all(sessions.map(count));
      return routes.every(route => route[1] === memberId);
    };
    await until('all reads go to the replica', allReadFrom('n2'));
    await sql(n2, 'SELECT pg_wal_replay_pause()');
    await until('all reads go to the primary', allReadFrom('n1'));
    await sql(n2, 'SELECT pg_wal_replay_resume()');
    await until('all reads go to the replica again', allReadFrom('n2'));
  });
});

describe('a session never reads older data than it has already seen', () => {
  let routed: pg.Client;
  let directClient: pg.Client;
  const n = async (c: pg.Client): Promise<number> => (await c.query('SELECT count(*)::int AS n FROM t')).rows[0]?.n;

  beforeAll(async () => {
    [routed, directClient] = [await connectClient(fixture), await connectDirectly(fixture)];
    await delayReplay('1h');
  });

  afterAll(() => delayReplay('0'));

  test('a strong read sees writes that bypassed the router, also on a multiplexed connection', async () => {
    for (let i = 0; i < 8; i++) {
      await directClient.query('INSERT INTO t VALUES (5)');
      expect(await n(routed)).toBe(await n(directClient));
      // With no writes in between, the replica's results are fresh and the read qualifies for a lane.
      for (let again = 0; again < 4; again++) await routed.query('SELECT count(*)::int AS n FROM t');
    }
  });

  test('a read on the primary, in a transaction or by a hint, is never followed by an older read', async () => {
    await routed.query("SET understudy.consistency = 'session'");
    for (const statements of [
      ['BEGIN', 'SELECT count(*) FROM t', 'COMMIT'],
      ['/* understudy:primary */ SELECT count(*) FROM t'],
      ["SET understudy.route = 'primary'", 'SELECT count(*) FROM t', "SET understudy.route = 'auto'"],
    ]) {
      await directClient.query('INSERT INTO t VALUES (6)');
      for (const statement of statements) await routed.query(statement);
      expect(await n(routed)).toBe(await n(directClient));
    }
  });

  test('a client that is notified of a row can read it', async () => {
    await routed.query('LISTEN jobs');
    const notified = new Promise(resolve => routed.once('notification', resolve));
    await directClient.query('BEGIN; INSERT INTO t VALUES (7); NOTIFY jobs; COMMIT');
    await notified;
    expect(await n(routed)).toBe(await n(directClient));
    await routed.query('UNLISTEN jobs');
  });

  test.each([
    ['one query text', ['INSERT INTO t VALUES (8); COMMIT; BEGIN']],
    ['COMMIT and BEGIN in one query text', ['BEGIN', 'INSERT INTO t VALUES (8)', 'COMMIT; BEGIN']],
    ['COMMIT AND CHAIN', ['BEGIN', 'INSERT INTO t VALUES (8)', 'COMMIT AND CHAIN']],
    ['a write after the commit', ['BEGIN', 'COMMIT; BEGIN; INSERT INTO t VALUES (8)', 'COMMIT']],
  ])('a commit that also starts the next transaction is visible to other clients: %s', async (_, statements) => {
    const writer = await connectClient(fixture);
    for (const statement of statements) await writer.query(statement);
    const other = await connectClient(fixture);
    expect(await n(other)).toBe(await n(directClient));
    await writer.query('ROLLBACK');
  });
});

describe('a read after a Flush sees writes made since the previous read', () => {
  afterEach(() => delayReplay('0'));

  test.each(['SELECT 1', 'BEGIN READ ONLY'])('after %s', async first => {
    const [writer, wire] = [
      await connectClient(fixture),
      await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser),
    ];
    const read = async (): Promise<string> => {
      const text = 'SELECT count(*), pg_is_in_recovery() FROM t';
      wire.send(frontend.encodeParse('', text), frontend.encodeBind('', ''), frontend.encodeExecute(), frontend.FLUSH);
      return backend.readDataRow((await wire.until('C')).at(-2)!.frame).join();
    };
    const end = async (): Promise<void> => {
      wire.send(frontend.SYNC, frontend.encodeQuery('ROLLBACK'));
      await wire.untilReady(2);
    };
    const before = await until('a replica answers', async () => {
      await end();
      wire.send(frontend.encodeQuery(first));
      await wire.untilReady();
      const [rows, isReplica] = (await read()).split(',');
      return isReplica === 't' && rows;
    });
    await delayReplay('1h');
    await writer.query('INSERT INTO t VALUES (10)');
    const text = 'SELECT count(*) FROM t';
    wire.send(frontend.encodeParse('', text), frontend.encodeBind('', ''), frontend.encodeExecute(), frontend.SYNC);
    const row = (await wire.untilReady()).find(({ type }) => type === 'D');
    expect(row && backend.readDataRow(row.frame)).toEqual([String(Number(before) + 1)]);
    await wire.end();
  });
});

test('a transaction that cannot leave its replica gets an error for a primary-only statement late in a request', async () => {
  await sql(fixture.primary, 'CREATE SEQUENCE late');
  const wire = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  const run = (text: string): Buffer[] => [
    frontend.encodeParse('', text),
    frontend.encodeBind('', ''),
    frontend.encodeExecute(),
  ];
  await until('the transaction runs on a replica', async () => {
    // Behind a ROLLBACK that is still on the primary, the next attempt would run there too.
    wire.send(frontend.encodeQuery('ROLLBACK'));
    await wire.untilReady();
    const texts = ['BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY', 'SELECT pg_is_in_recovery() FROM pg_am LIMIT 1'];
    wire.send(...texts.map(text => frontend.encodeQuery(text)));
    return (await wire.untilReady(2)).some(({ type, frame }) => type === 'D' && backend.readDataRow(frame)[0] === 't');
  });
  // While an earlier request is still pending, a request is not split at its Flush.
  wire.send(...run('SELECT 1'), frontend.SYNC, ...run('SELECT 2'), frontend.FLUSH);
  await wire.untilReady();
  await wire.until('C');
  wire.send(...run('SELECT last_value FROM late'), frontend.SYNC);
  expect((await wire.untilReady()).map(({ type }) => type)).toEqual(['E', 'Z']);
  await wire.end();
});

test('uncommitted writes of an open transaction do not keep reads off the replicas', async () => {
  const [writer, reader] = [await connectClient(fixture), await connectClient(fixture)];
  await until('reads on the replica', async () => (await count(reader))[1] === 'n2');
  // Suspend these processes, because they occasionally write a WAL record that flushes all earlier WAL with it.
  const others = await sql(
    fixture.primary,
    "SELECT pid FROM pg_stat_activity WHERE backend_type IN ('background writer', 'autovacuum launcher')",
  );
  const pids = others.map(({ pid }) => Number(pid));
  for (const pid of pids) process.kill(pid, 'SIGSTOP');
  try {
    await writer.query('BEGIN');
    await writer.query('INSERT INTO t VALUES (9)');
    const route = async (): Promise<string> => {
      // Read no table, because such a read on the primary might write and flush WAL of its own.
      await reader.query('SELECT 1');
      return await lastRoute(reader);
    };
    await until('reads on the replica', async () => (await route()).startsWith('n2'));
    await writer.query('ROLLBACK');
  } finally {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  }
});

test("a router's request for a flush does not raise the floor of other routers", async () => {
  const monitor = new WalPositionMonitor(toRoutableServer(fixture.primary), testProxyOptions({}));
  onTestFinished(() => monitor.end());
  const writer = await connectClient(fixture);
  await writer.query('BEGIN');
  await writer.query('INSERT INTO t VALUES (9)');
  const { lsn } = (await monitor.probePrimary()).position;
  // Only a transaction with an ID changes the snapshot that other routers see.
  expect(await monitor.requestFlush(2n ** 60n)).toBeNull();
  const isFlushed = `SELECT WHERE pg_current_wal_flush_lsn() > '${formatLsn(lsn)}'`;
  await until('the flush', async () => (await monitor.query(isFlushed)).length > 0);
  await writer.query('ROLLBACK');
});

test('a read that fails on the disk of a replica is retried on the primary', async () => {
  await sql(fixture.primary, 'CREATE TABLE cold AS SELECT 1 AS i');
  const [row] = await sql(
    fixture.primary,
    "SELECT pg_relation_filepath('cold') AS path, pg_current_wal_flush_lsn()::text AS lsn",
  );
  await until(
    'the replica has replayed the write',
    async () => (await sql(n2, `SELECT pg_last_wal_replay_lsn() >= '${row?.['lsn']}' AS there`))[0]?.['there'] === true,
  );
  const path = join(n2.spec.paths.dataDirectory, String(row?.['path']));
  const c = await connectClient(fixture);
  chmodSync(path, 0);
  try {
    await expect(sql(n2, 'SELECT i FROM cold')).rejects.toMatchObject({ code: '42501' });
    expect((await c.query('SELECT i FROM cold')).rows).toEqual([{ i: 1 }]);
    expect((await c.query('SELECT i FROM cold WHERE i = $1', [1])).rows).toEqual([{ i: 1 }]);
  } finally {
    chmodSync(path, 0o600);
  }
});
