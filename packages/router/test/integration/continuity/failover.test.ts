import { chmod } from 'node:fs/promises';
import type { Socket } from 'node:net';
import { join } from 'node:path';
import { histogramCount, type Topology } from '@understudy/core/routing';
import { frontend, readErrorFields } from '@understudy/wire';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { advanceClock } from '../../../../../test/support/clock.ts';
import { ClusterTemplate } from '../../../../../test/support/cluster-template.ts';
import {
  failOverTo,
  sleepOnlyOn,
  waitForReplicaCatchUp,
  waitForSleepingQueries,
} from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startProxyOn,
  testProxyOptions,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';

describe('a primary is lost', () => {
  let template: ClusterTemplate;
  let fixture: ProxyFixture;
  let n2: TestMember;
  let n3: TestMember;

  beforeAll(async () => {
    template = await ClusterTemplate.create(2, primary => sql(primary, 'CREATE TABLE t (i int PRIMARY KEY)'));
  });
  afterAll(() => template?.close());

  beforeEach(async () => {
    const cluster = await template.startCopy();
    await cluster.primary.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n2_t1', 'n3_t1'] }, 60_000);
    fixture = await startProxyOn(cluster, { holdTimeoutMs: 20_000, continuity: 'off' });
    [n2, n3] = fixture.replicas as [TestMember, TestMember];
    // Without the catalog, a lost transaction may have had outside effects, and gets 57P01 instead of 40001.
    const reader = await connectClient(fixture);
    const isOnReplica = async () => (await reader.query('SELECT pg_is_in_recovery() AS r, count(*) FROM t')).rows[0].r;
    await until('the router has the catalog', isOnReplica);
    await reader.end();
  });

  afterEach(() => fixture?.close());

  const caughtUp = (): Promise<void> => waitForReplicaCatchUp(fixture);

  function markPrimaryAbsent(reason: string): void {
    fixture.topology.set({ ...fixture.topology.current(), primary: { kind: 'absent', reason } });
  }

  const failOver = (): Promise<Topology> => failOverTo(fixture, n2, n3);

  const expectFailure = async (work: Promise<unknown>): Promise<pg.DatabaseError> => {
    const outcome = await work.then(
      () => null,
      (error: unknown) => error,
    );
    expect(outcome).toBeInstanceOf(pg.DatabaseError);
    return outcome as pg.DatabaseError;
  };

  test('G4: a strong read waits without a primary, because a replica may lack a commit by another route', async () => {
    const c = await connectClient(fixture);
    expect((await c.query('SELECT * FROM t')).rows).toEqual([]);
    await caughtUp();
    for (const replica of [n2, n3]) {
      await sql(replica, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
      await sql(replica, 'SELECT pg_reload_conf()');
      const delayed = "SELECT WHERE current_setting('recovery_min_apply_delay') = '1h'";
      await until('the replica delays commits', async () => (await sql(replica, delayed)).length);
    }
    const open = fixture.topology.current();
    markPrimaryAbsent('n1 does not answer');
    await sql(fixture.primary, 'INSERT INTO t VALUES (1)');
    let isAnswered = false;
    const reading = c.query('SELECT * FROM t').finally(() => (isAnswered = true));
    await until('the read is held or answered', async () => isAnswered || fixture.proxy.stats().held === 1);
    fixture.topology.set(open);
    expect((await reading).rows).toEqual([{ i: 1 }]);
  });

  test('the time for which a read is held does not count against its wait for a replica', async () => {
    const freshWaitMs = 20_000;
    await fixture.proxy.reload(testProxyOptions({ holdTimeoutMs: 3 * freshWaitMs, freshWaitMs }));
    const options = '-c understudy.route=replica';
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, { options });
    const open = fixture.topology.current();
    markPrimaryAbsent('n1 does not answer');
    // A read without its Sync is not sent before its floor is known.
    c.send(frontend.encodeParse('', 'TABLE t'), frontend.encodeBind('', ''), frontend.encodeExecute(), frontend.FLUSH);
    await until('the read is held', async () => fixture.proxy.stats().held === 1);
    advanceClock(freshWaitMs);
    fixture.topology.set(open);
    expect((await c.next()).type).toBe('1');
    await c.end();
  });

  test('identical reads are each held, so that none waits for the hold timeout twice', async () => {
    const clients = await Promise.all([1, 2, 3].map(() => connectClient(fixture)));
    const read = async (c: pg.Client) => (await c.query('SELECT * FROM t')).rowCount;
    await until('a read is shared', async () => {
      await Promise.all(clients.map(read));
      return fixture.proxy.stats().sharedReads;
    });
    const open = fixture.topology.current();
    markPrimaryAbsent('n1 does not answer');
    const reading = Promise.all(clients.map(read));
    await until('all reads are held', async () => fixture.proxy.stats().held === 3);
    fixture.topology.set(open);
    expect(await reading).toEqual([0, 0, 0]);
  });

  test('idle clients stay connected, `session` reads need no primary, and writes wait for the new one', async () => {
    const c = await connectClient(fixture);
    await c.query("SET understudy.consistency = 'session'");
    await c.query('INSERT INTO t VALUES (1)');
    expect((await c.query('SELECT * FROM t')).rows).toEqual([{ i: 1 }]);
    await caughtUp();
    await fixture.primary.server.fence();
    markPrimaryAbsent('n1 is down');
    expect((await c.query('SELECT i, pg_is_in_recovery() AS r FROM t')).rows).toEqual([{ i: 1, r: true }]);
    const writing = c.query('INSERT INTO t VALUES (2)');
    await until('the write is held', async () => fixture.proxy.stats().held === 1);
    await failOver();
    expect((await writing).rowCount).toBe(1);
    expect(histogramCount(fixture.proxy.stats().holds)).toBe(1);
    expect((await c.query('SELECT count(*)::int AS n FROM t')).rows).toEqual([{ n: 2 }]);
    expect(fixture.events.map(e => e.kind)).toEqual(expect.arrayContaining(['held', 'switched', 'released']));
  });

  test('trap 42: a statement that arrives before the router learns of the crash is held too', async () => {
    const c = await connectClient(fixture);
    await c.query('INSERT INTO t VALUES (1)');
    await caughtUp();
    await fixture.primary.server.fence();
    const writing = c.query('INSERT INTO t VALUES (2)');
    const late = await connectClient(fixture);
    const reading = late.query('SELECT 1 AS one');
    await until('the write is held', async () => fixture.proxy.stats().held >= 1);
    markPrimaryAbsent('n1 is down');
    await failOver();
    expect((await writing).rowCount).toBe(1);
    expect((await reading).rows).toEqual([{ one: 1 }]);
  });

  test('G6: a primary that panics because it cannot create a WAL file disconnects no client', {
    tags: 'slow',
  }, async () => {
    const c = await connectClient(fixture);
    await c.query('INSERT INTO t VALUES (-1)');
    await caughtUp();
    const walDirectory = join(fixture.primary.spec.paths.dataDirectory, 'pg_wal');
    await chmod(walDirectory, 0o500);
    const fill = async (): Promise<void> => {
      for (let i = 0; i < 200; i++)
        await c.query('INSERT INTO t SELECT generate_series($1::int, $1::int + 19999)', [i * 20_000]);
    };
    const { code } = await expectFailure(fill());
    await fixture.primary.server.fence();
    // Only root could delete the directory otherwise.
    await chmod(walDirectory, 0o700);
    expect(code).toBe('08007');
    markPrimaryAbsent('n1 is down');
    await c.query('ROLLBACK');
    const writing = c.query('INSERT INTO t VALUES (-2)');
    await failOver();
    expect((await writing).rowCount).toBe(1);
  });

  test('a transaction open on the lost primary is reported as rolled back, and the connection stays usable', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN');
    await c.query('INSERT INTO t VALUES (7)');
    await caughtUp();
    await fixture.primary.server.fence();
    markPrimaryAbsent('n1 is down');
    expect((await expectFailure(c.query('INSERT INTO t VALUES (8)'))).code).toBe('40001');
    expect((await expectFailure(c.query('SELECT 1'))).code).toBe('40001');
    expect((await c.query('ROLLBACK')).command).toBe('ROLLBACK');
    await failOver();
    expect((await c.query('SELECT count(*)::int AS n FROM t')).rows).toEqual([{ n: 0 }]);
    await c.query('INSERT INTO t VALUES (9)');
  });

  test('G9: a COMMIT that was not sent before the loss is reported as rolled back', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN');
    await c.query('INSERT INTO t VALUES (7)');
    await caughtUp();
    await fixture.primary.server.fence();
    await failOver();
    expect((await expectFailure(c.query('COMMIT'))).code).toBe('40001');
    await c.query('ROLLBACK');
    expect((await c.query('SELECT count(*)::int AS n FROM t')).rows).toEqual([{ n: 0 }]);
  });

  test('G9: a write in flight has an unknown outcome; a statement in a transaction does not', async () => {
    const [c, d] = [await connectClient(fixture), await connectClient(fixture)];
    await d.query('/* understudy:primary */ BEGIN');
    const writing = expectFailure(c.query('WITH s AS (SELECT pg_sleep(60)) INSERT INTO t SELECT 5 FROM s'));
    const sleeping = expectFailure(d.query('SELECT pg_sleep(60)'));
    await until(
      'both statements are running',
      async () =>
        (
          await sql(fixture.primary, "SELECT count(*)::int AS n FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        )[0]?.['n'] === 2,
    );
    await fixture.primary.server.fence();
    expect((await writing).code).toBe('08007');
    expect((await sleeping).code).toBe('40001');
    await d.query('ROLLBACK');
  });

  test('trap 41: a new term closes connections to the old primary even if it is still running', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN');
    await c.query('INSERT INTO t VALUES (1)');
    const idle = await connectClient(fixture);
    await idle.query('INSERT INTO t VALUES (2)');
    await caughtUp();
    await failOver();
    expect((await expectFailure(c.query('COMMIT'))).code).toBe('40001');
    await idle.query('INSERT INTO t VALUES (3)');
    expect(await sql(n2, 'SELECT i FROM t ORDER BY i')).toEqual([{ i: 2 }, { i: 3 }]);
    expect(await sql(fixture.primary, 'SELECT i FROM t ORDER BY i')).toEqual([{ i: 2 }]);
  });

  test('a read in flight on a replica that dies is retried on another', async () => {
    const c = await connectClient(fixture);
    const other = fixture.topology.current();
    fixture.topology.set({ ...other, replicas: [toRoutableServer(n2)] });
    const reading = c.query(`SELECT ${sleepOnlyOn(n2)}, 42 AS answer`);
    await waitForSleepingQueries([n2]);
    fixture.topology.set({ ...other, replicas: [toRoutableServer(n2), toRoutableServer(n3)] });
    await n2.server.fence();
    expect((await reading).rows[0]?.answer).toBe(42);
  });

  test('a client that received half of a large row is disconnected, because it would read anything else as the rest of the row', {
    tags: 'slow',
  }, async () => {
    const c = await connectClient(fixture);
    const { stream } = (c as unknown as { connection: { stream: Socket } }).connection;
    const half = new Promise<void>(resolve => {
      let bytes = 0;
      stream.on('data', (chunk: Buffer) => {
        bytes += chunk.length;
        if (bytes < 1 << 20) return;
        stream.pause();
        resolve();
      });
    });
    const outcome = c.query("SELECT repeat('x', 60000000)").then(
      () => 'answered',
      (error: Error) => error.message,
    );
    await half;
    for (const member of [fixture.primary, ...fixture.replicas]) await member.server.fence();
    stream.removeAllListeners('data');
    stream.resume();
    stream.on('data', () => undefined);
    expect(await outcome).toMatch(/terminated/);
  });

  test('settings and prepared statements carry over to the new primary', async () => {
    const c = await connectClient(fixture);
    await c.query("SET search_path = 'pg_catalog', 'public'");
    await c.query("SET work_mem = '7MB'");
    const named = { name: 'ins', text: 'INSERT INTO t VALUES ($1)' };
    await c.query({ ...named, values: [1] });
    await caughtUp();
    await fixture.primary.server.fence();
    await failOver();
    await c.query({ ...named, values: [2] });
    expect(((await c.query('BEGIN; SHOW work_mem; COMMIT')) as unknown as pg.QueryResult[])[1]?.rows).toEqual([
      { work_mem: '7MB' },
    ]);
    expect((await c.query('SHOW search_path')).rows).toEqual([{ search_path: 'pg_catalog, public' }]);
  });

  test('requests are held no longer than the hold timeout', async () => {
    const short = await startShortHoldProxy();
    const c = await connectClient(short);
    await fixture.primary.server.fence();
    short.topology.set({ ...short.topology.current(), primary: { kind: 'absent', reason: 'nobody was elected' } });
    const failure = await expectFailure(c.query('INSERT INTO t VALUES (1)'));
    expect(failure.code).toBe('57P03');
    expect(failure.message).toContain('nobody was elected');
  });

  async function startShortHoldProxy(): Promise<ProxyFixture> {
    const { ProxyServer } = await import('@understudy/proxy');
    const { DEFAULT_PROXY_OPTIONS } = await import('@understudy/proxy/options');
    const router = { user: 'understudy_router', password: CREDENTIALS.router, database: 'understudy_agent' };
    const proxy = new ProxyServer({ ...DEFAULT_PROXY_OPTIONS, port: 0, router, holdTimeoutMs: 300 }, fixture.topology);
    const { port } = await proxy.start();
    const before = fixture.close;
    fixture.close = async () => {
      await proxy.stop();
      await before();
    };
    return { ...fixture, proxy, port };
  }

  test('a switchover drains: open transactions finish, new requests wait, and no client sees an error', async () => {
    const [c, d] = [await connectClient(fixture), await connectClient(fixture)];
    await c.query('BEGIN');
    await c.query('INSERT INTO t VALUES (1)');
    expect(fixture.proxy.busyOnPrimaryCount).toBe(1);
    fixture.topology.set({
      ...fixture.topology.current(),
      primary: { kind: 'draining', server: toRoutableServer(fixture.primary), drainUntilMs: Number.POSITIVE_INFINITY },
    });
    const waiting = d.query('INSERT INTO t VALUES (2)');
    await until('the new write is held', async () => fixture.proxy.stats().held === 1);
    await c.query('INSERT INTO t VALUES (3)');
    await c.query('COMMIT');
    await until(
      'the session side effects of the transaction are recorded',
      async () => fixture.proxy.busyOnPrimaryCount === 0,
    );
    await caughtUp();
    await fixture.primary.server.stop(10_000);
    await failOver();
    await waiting;
    expect((await c.query('SELECT i FROM t ORDER BY i')).rows).toEqual([{ i: 1 }, { i: 2 }, { i: 3 }]);
  });

  test('a commit whose wait for replicas was cancelled is not acknowledged', async () => {
    const c = await connectClient(fixture);
    await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
    const writing = expectFailure(c.query('INSERT INTO t VALUES (1)'));
    await until(
      'it waits',
      async () =>
        (
          await sql(
            fixture.primary,
            "SELECT pg_cancel_backend(pid) AS ok FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'",
          )
        )[0]?.['ok'],
    );
    expect((await writing).code).toBe('08007');
    await fixture.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    expect((await c.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
  });

  test('trap 44: a pipeline in flight gets one error per request, and the connection then works', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    const extendedQuery = (text: string): Buffer =>
      Buffer.concat([
        frontend.encodeParse('', text),
        frontend.encodeBind('', ''),
        frontend.encodeExecute(),
        frontend.SYNC,
      ]);
    c.send(
      extendedQuery('insert into t values (1)'),
      extendedQuery('select pg_sleep(60) from t for update'),
      extendedQuery('insert into t values (2)'),
      extendedQuery('begin'),
      extendedQuery('insert into t values (3)'),
    );
    const first = await c.untilReady(1);
    expect(first.map(m => m.type).join('')).toBe('12CZ');
    await until(
      'it runs',
      async () =>
        (
          await sql(fixture.primary, "SELECT count(*)::int AS n FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        )[0]?.['n'] === 1,
    );
    await fixture.primary.server.fence();
    markPrimaryAbsent('n1 is down');
    await failOver();
    const rest = await c.untilReady(4);
    expect(
      rest.map(m =>
        m.type === 'E' ? readErrorFields(m.frame).code : m.type === 'Z' ? m.frame.toString('latin1', 5) : m.type,
      ),
      // BEGIN had not been forwarded yet, so its transaction starts on the new primary.
    ).toEqual(['08007', 'I', '08007', 'I', '1', '2', 'C', 'T', '1', '2', 'C', 'T']);
    c.send(extendedQuery('rollback'));
    expect((await c.untilReady()).map(m => m.type).join('')).toBe('12CZ');
    await c.end();
  });
});
