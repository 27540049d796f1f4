import { once } from 'node:events';
import { Socket } from 'node:net';
import { frontend } from '@understudy/wire';
import pg from 'pg';
import { describe, expect, test } from 'vitest';
import {
  failOverTo,
  sleepOnlyOn,
  waitForReplicaCatchUp,
  waitForSleepingQueries,
} from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, connect, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, lastRoute, testProxyOptions } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import {
  blockCatalogRefresh,
  blockCommit,
  extendedQuery,
  FAILOVER_OPTIONS,
  fixture,
  killPrimaryAndFailOver,
  messageTypes,
  n2,
  n3,
  rowsOnNewPrimary,
  shortenReplicaWait,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';
import { runStatements } from '../support/statement-results.ts';

useFailoverFixture();

describe('a commit in flight', () => {
  test.each([
    [['listen news', 'begin']],
    [['listen news', 'begin', 'savepoint a', 'unlisten news', 'rollback to a']],
    [['begin', 'listen news']],
  ])('is reported to a listener before its connection is closed (%#)', async statements => {
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    await runStatements(c, [...statements, 'insert into t values (7)']);
    const { outcome } = await blockCommit('replicated', () => runStatements(c, ['commit']));
    const closed = once(c, 'error');
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual(['COMMIT [] I']);
    expect(await closed).toMatchObject([{ severity: 'FATAL', code: '57P01' }]);
  });

  test('whose only write comes from a WITH HOLD cursor is not reported as committed when it is lost', async () => {
    await sql(
      fixture.primary,
      "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i'",
    );
    const c = await connectClient(fixture);
    await waitForReplicaCatchUp(fixture);
    await runStatements(c, ['begin', 'declare kept cursor with hold for select adds()']);
    const { outcome } = await blockCommit('lost', () => runStatements(c, ['commit']));
    await killPrimaryAndFailOver();
    const isCommitted = (await rowsOnNewPrimary()).includes(7);
    expect([isCommitted, ...(await outcome)]).toEqual([false, expect.stringMatching(/^(08007|40001) /)]);
  });

  /**
   * Creates the foreign table `far`, which points to `t` on the first primary. `synchronousCommit` sets whether its
   * commits wait for replicas.
   */
  const makeForeignTable = (synchronousCommit: 'on' | 'off'): Promise<unknown> =>
    sql(
      fixture.primary,
      `CREATE EXTENSION postgres_fdw;
       CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '${fixture.primary.spec.settings.port}', dbname 'postgres',
         options '-c synchronous_commit=${synchronousCommit}');
       CREATE USER MAPPING FOR postgres SERVER far OPTIONS (user 'postgres', password ${pg.escapeLiteral(CREDENTIALS.superuser)});
       CREATE FOREIGN TABLE far (i int) SERVER far OPTIONS (table_name 't')`,
    );

  test('that a foreign server has already committed is not reported as rolled back', async () => {
    await makeForeignTable('off');
    const c = await connectClient(fixture);
    await waitForReplicaCatchUp(fixture);
    await runStatements(c, ['begin', 'insert into far values (7)', 'insert into post default values']);
    const { outcome } = await blockCommit('lost', () => runStatements(c, ['commit']));
    expect(await sql(fixture.primary, 'TABLE t')).toEqual([{ i: 7 }]);
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual([expect.stringMatching(/^08007 .* closed$/)]);
    expect(fixture.proxy.stats().retries).toHaveProperty('commit-unknown', 1);
  });

  test('that writes only to a foreign table is not reported as committed when it is lost', async () => {
    await makeForeignTable('on');
    const c = await connectClient(fixture);
    await waitForReplicaCatchUp(fixture);
    await runStatements(c, ['begin', 'insert into far values (7)']);
    const { outcome } = await blockCommit('lost', () => runStatements(c, ['commit']));
    await killPrimaryAndFailOver();
    expect([await outcome, (await rowsOnNewPrimary()).includes(7)]).toEqual([
      [expect.stringMatching(/^08007 .* closed$/)],
      false,
    ]);
  });

  test.each([
    ["!insert into t values (7) returning set_config('geqo', 'off', false)"],
    ['!insert into t values (7) returning pg_advisory_lock(1)'],
    ['!insert into t values (sets())'],
    ['begin', 'insert into t values (sets())', 'commit'],
  ])('closes the connection afterwards if it had session side effects (%#)', async (...texts) => {
    await sql(
      fixture.primary,
      "CREATE FUNCTION sets() RETURNS int LANGUAGE plpgsql AS 'BEGIN SET geqo = off; RETURN 7; END'",
    );
    await waitForReplicaCatchUp(fixture);
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    const { outcome } = await blockCommit('replicated', () => runStatements(c, texts));
    const closed = once(c, 'error');
    await killPrimaryAndFailOver();
    expect((await outcome).at(-1)).toMatch(/^(INSERT|COMMIT) /);
    expect(await closed).toMatchObject([{ severity: 'FATAL', code: '57P01' }]);
  });

  test('is not confused with a transaction that reuses its ID after a crash restart', async () => {
    await shortenReplicaWait();
    for (const setting of ['restart_after_crash = on', "wal_writer_delay = '10s'"])
      await sql(fixture.primary, `ALTER SYSTEM SET ${setting}`);
    await sql(fixture.primary, 'SELECT pg_reload_conf()');
    await sql(
      fixture.primary,
      `CREATE TABLE slow (i int);
       CREATE FUNCTION waits() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
       CREATE CONSTRAINT TRIGGER waits AFTER INSERT ON slow DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION waits()`,
    );
    const other = await connect(fixture.primary);
    const pid = (await other.query('SELECT pg_advisory_lock(1), pg_backend_pid() AS pid')).rows[0].pid as number;
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into slow values (7)']);
    const outcome = runStatements(c, ['commit']);
    await until(
      'the commit is in progress',
      async () =>
        (await sql(fixture.primary, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event = 'advisory'")).length ===
        1,
    );
    const before = fixture.topology.current();
    fixture.topology.set({ ...before, primary: { kind: 'absent', reason: 'nobody asks it yet' } });
    process.kill(pid, 'SIGKILL');
    await until(
      'the server accepts writes again',
      async () =>
        (await sql(fixture.primary, 'INSERT INTO t SELECT generate_series(100, 104)').catch(() => null)) !== null,
    );
    fixture.topology.set(before);
    expect(await outcome).toEqual([expect.stringMatching(/^08007 .* closed$/)]);
    expect(await sql(fixture.primary, 'SELECT i FROM slow')).toEqual([]);
  });

  test.each(['replicated', 'lost'] as const)('of a single statement (WAL %s) takes effect exactly once', async wal => {
    const c = await connectClient(fixture);
    const { outcome } = await blockCommit(wal, () => c.query('INSERT INTO t VALUES ($1) RETURNING i', [7]));
    await killPrimaryAndFailOver();
    expect(await outcome).toMatchObject({ rowCount: 1, rows: [{ i: 7 }] });
    expect(await rowsOnNewPrimary()).toEqual([7, 100, 101, 102, 103, 104]);
  });

  test.each(['replicated', 'lost'] as const)(
    'with writes pipelined behind it (WAL %s): each takes effect exactly once',
    async wal => {
      await shortenReplicaWait();
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
      const readTags = async (groups: number): Promise<string[]> => {
        const seen: string[] = [];
        for (let i = 0; i < groups; i++)
          for (const { type, frame } of await c.untilReady())
            if ('CE'.includes(type)) seen.push(frame.toString('latin1', 5));
        return seen;
      };
      c.send(frontend.encodeQuery('begin'), frontend.encodeQuery('insert into t values (7)'));
      await readTags(2);
      const insert = (i: number): Buffer =>
        Buffer.concat([
          frontend.encodeParse('', `insert into t values (${i})`),
          frontend.encodeBind('', ''),
          frontend.encodeExecute(),
          frontend.SYNC,
        ]);
      const { outcome } = await blockCommit(wal, () => {
        c.send(frontend.encodeQuery('commit'), insert(8), insert(9), frontend.encodeQuery('select 1'));
        return readTags(4);
      });
      await killPrimaryAndFailOver();
      expect(await outcome).toEqual(['COMMIT\0', 'INSERT 0 1\0', 'INSERT 0 1\0', 'SELECT 1\0']);
      expect(await rowsOnNewPrimary()).toEqual([7, 8, 9, 100, 101, 102, 103, 104]);
    },
  );

  test.each(['replicated', 'lost'] as const)(
    'of a statement that the driver described first (WAL %s) takes effect exactly once',
    async wal => {
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
      const describeStatement = frontend.encodeDescribe({ kind: 'statement', name: 's' });
      c.send(frontend.encodeParse('s', 'insert into t values (7) returning i'), describeStatement, frontend.FLUSH);
      expect((await c.until('T')).map(({ type }) => type).join('')).toBe('1tT');
      const { outcome } = await blockCommit(wal, async () => {
        c.send(frontend.encodeBind('', 's'), frontend.encodeExecute(), frontend.SYNC);
        return (await c.untilReady()).map(({ type }) => type).join('');
      });
      await killPrimaryAndFailOver();
      expect(await outcome).toBe('2DCZ');
      expect(await rowsOnNewPrimary()).toEqual([7, 100, 101, 102, 103, 104]);
      c.socket.destroy();
    },
  );

  test.each(['replicated', 'lost'] as const)(
    'of a single simple query (WAL %s) takes effect exactly once',
    async wal => {
      const c = await connectClient(fixture);
      await waitForCatalog(c);
      const { outcome } = await blockCommit(wal, () => runStatements(c, ['insert into t values (7) returning i']));
      await killPrimaryAndFailOver();
      expect(await outcome).toEqual(['INSERT [[7]] I']);
      expect(await rowsOnNewPrimary()).toEqual([7, 100, 101, 102, 103, 104]);
    },
  );

  test.each(['', '!'])(
    'of a single statement that was still running (%s) is retried on the new primary',
    async extended => {
      const c = await connectClient(fixture);
      await waitForCatalog(c);
      const outcome = runStatements(c, [
        `${extended}insert into t select 7 from ${sleepOnlyOn(fixture.primary)} returning i`,
      ]);
      await waitForSleepingQueries([fixture.primary]);
      await killPrimaryAndFailOver();
      expect(await outcome).toEqual(['INSERT [[7]] I']);
      expect(await rowsOnNewPrimary()).toEqual([7, 100, 101, 102, 103, 104]);
    },
  );

  test.each(['ends', 'goes on'])(
    'of a single statement that a frozen primary had not started is retried on the new primary (the old one %s)',
    async then => {
      const c = await connectClient(fixture);
      await c.query('INSERT INTO t VALUES ($1)', [6]);
      await waitForReplicaCatchUp(fixture);
      const backends = await sql(
        fixture.primary,
        "SELECT pid FROM pg_stat_activity WHERE usename = 'postgres' AND pid <> pg_backend_pid()",
      );
      for (const { pid } of backends) process.kill(Number(pid), 'SIGSTOP');
      const outcome = c.query('INSERT INTO t VALUES ($1) RETURNING i', [7]);
      await failOverTo(fixture, n2, n3);
      if (then === 'goes on') {
        const openAtMs = performance.now();
        // The router must have known the new primary for a while. Only then can it be sure that the old one sent no
        // response before the failover.
        await until('the new primary has been open for 500 ms', async () => performance.now() - openAtMs > 500);
        for (const { pid } of backends) process.kill(Number(pid), 'SIGCONT');
      } else await fixture.primary.server.fence();
      expect((await outcome).rows).toEqual([{ i: 7 }]);
      expect(await rowsOnNewPrimary()).toEqual([6, 7]);
    },
  );

  test('of a single statement with external side effects is not retried', async () => {
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    const outcome = runStatements(c, [
      "insert into t select 7 from pg_sleep(60), pg_logical_emit_message(false, 'a', 'b')",
    ]);
    await waitForSleepingQueries([fixture.primary]);
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual([expect.stringMatching(/^57P01 .* I$/)]);
    expect(await rowsOnNewPrimary()).not.toContain(7);
  });

  test('takes effect exactly once when the same server restarts', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (7)']);
    const [started] = await sql(
      fixture.primary,
      'SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8 AS life',
    );
    const { outcome } = await blockCommit('replicated', () => runStatements(c, ['commit']));
    const { server } = fixture.primary;
    await server.fence();
    await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await server.waitUntilReady(20_000);
    const xidBoundary = await server.readFirstXidAfterStart(5_000);
    expect(BigInt(xidBoundary!)).toBeGreaterThan(3n);
    fixture.topology.set({
      ...fixture.topology.current(),
      restart: { before: Number(started?.['life']), xidBoundary: xidBoundary! },
    });
    expect(await outcome).toEqual(['COMMIT [] I']);
    expect(await sql(fixture.primary, 'SELECT i FROM t')).toEqual([{ i: 7 }]);
  });

  test('takes effect exactly once when only the connection is lost, and is acknowledged once it is replicated', async () => {
    const c = await connectClient(fixture);
    const { outcome } = await blockCommit('replicated', () =>
      runStatements(c, ['!insert into t values (7) returning i']),
    );
    const [waiting] = await sql(
      fixture.primary,
      "SELECT client_port AS port FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
    );
    const handles = (process as unknown as { _getActiveHandles(): unknown[] })._getActiveHandles();
    const socket = handles.find(each => each instanceof Socket && each.localPort === waiting?.['port']);
    (socket as Socket).destroy();
    await fixture.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    expect(await outcome).toEqual(['INSERT [[7]] I']);
    expect(await sql(fixture.primary, 'SELECT i FROM t')).toEqual([{ i: 7 }]);
  });

  test('waits for replicas even if its status is checked on a backend with synchronous_commit off', async () => {
    await fixture.proxy.reload(testProxyOptions({ ...FAILOVER_OPTIONS, poolSize: 1 }));
    const [c, asyncCommitClient] = [await connectClient(fixture), await connectClient(fixture)];
    await runStatements(c, ['begin', 'insert into t values (7)']);
    const { outcome } = await blockCommit('lost', () => runStatements(c, ['commit']));
    // This client is the first to get the connection that replaces the lost one.
    const set = asyncCommitClient.query('set synchronous_commit = off');
    const [waiting] = await sql(
      fixture.primary,
      "SELECT pid, client_port AS port FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
    );
    const handles = (process as unknown as { _getActiveHandles(): unknown[] })._getActiveHandles();
    (handles.find(each => each instanceof Socket && each.localPort === waiting?.['port']) as Socket).destroy();
    await sql(fixture.primary, `SELECT pg_terminate_backend(${Number(waiting?.['pid'])}, 20000)`);
    await set;
    let isAcknowledged = false;
    void outcome.then(() => (isAcknowledged = true));
    const waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await until(
      'the commit is acknowledged or waits for a standby again',
      async () => isAcknowledged || (await sql(fixture.primary, waits)).length,
    );
    expect(isAcknowledged).toBe(false);
    await fixture.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    expect(await outcome).toEqual(['COMMIT [] I']);
  });

  test('of a read that a recent schema change turned into a write is not repeated', async () => {
    await shortenReplicaWait();
    await sql(fixture.primary, 'CREATE VIEW seen AS SELECT 1 AS i');
    await sql(
      fixture.primary,
      "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO post DEFAULT VALUES RETURNING 1'",
    );
    await waitForReplicaCatchUp(fixture);
    const c = await connectClient(fixture);
    await until('the statement is classified as a read', async () => {
      await c.query('table seen');
      return !(await lastRoute(c)).startsWith(fixture.primary.id);
    });
    await blockCatalogRefresh();
    await c.query('CREATE OR REPLACE VIEW seen AS SELECT adds() AS i');
    const { outcome } = await blockCommit('replicated', () => runStatements(c, ['table seen']));
    await failOverTo(fixture, n2, n3);
    await outcome;
    expect(await sql(n2, 'SELECT count(*)::int AS n FROM post')).toEqual([{ n: 1 }]);
  });

  test('of a read that writes despite its replica hint is not repeated', async () => {
    await sql(
      fixture.primary,
      "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO post DEFAULT VALUES RETURNING 1'",
    );
    await waitForReplicaCatchUp(fixture);
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    await c.query("set understudy.route = 'primary'");
    const { outcome } = await blockCommit('replicated', () =>
      runStatements(c, ['!/* understudy:replica */ select adds()']),
    );
    await failOverTo(fixture, n2, n3);
    expect([await outcome, await sql(n2, 'SELECT count(*)::int AS n FROM post')]).toEqual([
      [expect.stringMatching(/^08007 /)],
      [{ n: 1 }],
    ]);
  });

  test("with continuity 'commits' has its status reported, but is not replayed", async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ["set understudy.continuity = 'commits'", 'begin', 'insert into t values (7)']);
    const { outcome } = await blockCommit('lost', () => runStatements(c, ['commit']));
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual([expect.stringMatching(/^40001 .* I$/)]);
    expect(await rowsOnNewPrimary()).not.toContain(7);
  });
});

test('statements pipelined behind BEGIN do not autocommit when the router fails the start of their transaction', async () => {
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  const rest = [extendedQuery('insert into t values (8)'), frontend.SYNC, frontend.encodeQuery('commit')];
  c.send(extendedQuery('begin'), extendedQuery("set understudy.route = 'nowhere'"), frontend.SYNC, ...rest);
  expect(messageTypes(await c.untilReady(3))).toBe('12CEZEZCZ');
  expect(await sql(fixture.primary, 'SELECT i FROM t')).toEqual([]);
});

test('a transaction that rolled back to a savepoint after a router error is replayed', async () => {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  const refused = ["set understudy.route = 'nowhere'", 'insert into t values (8)'];
  await runStatements(c, ['begin', 'insert into t values (7)', 'savepoint a', ...refused, 'rollback to a']);
  await killPrimaryAndFailOver();
  expect([await runStatements(c, ['commit']), (await rowsOnNewPrimary()).slice(0, 2)]).toEqual([
    ['COMMIT [] I'],
    [7, 100],
  ]);
});

test('work that was lost while the catalog was stale is replayed only if the new catalog allows it', async () => {
  const define = (body: string): string =>
    `CREATE OR REPLACE FUNCTION acts() RETURNS void LANGUAGE plpgsql AS $$ BEGIN ${body}; END $$`;
  await sql(fixture.primary, define('NULL'));
  const [open, begun, harmless] = [
    await connectClient(fixture),
    await connectClient(fixture),
    await connectClient(fixture),
  ];
  await waitForCatalog(open);
  await runStatements(open, ['select acts()']);
  await waitForCatalog(open);
  await blockCatalogRefresh();
  await open.query(`${define("COPY t TO PROGRAM 'cat'")}; CREATE TABLE fresh (i int)`);
  await waitForReplicaCatchUp(fixture);
  const slow = `select acts() from ${sleepOnlyOn(fixture.primary)}`;
  const outcome = Promise.all([
    runStatements(open, ['begin', slow]),
    runStatements(begun, [`begin; ${slow}`]),
    runStatements(harmless, [`begin; insert into fresh select 1 from ${sleepOnlyOn(fixture.primary)}`]),
  ]);
  await waitForSleepingQueries([fixture.primary], 3);
  await failOverTo(fixture, n2, n3);
  const rolledBack = expect.stringMatching(/^57P01 .* E$/);
  expect((await outcome).map(each => each.at(-1))).toEqual([
    rolledBack,
    rolledBack,
    expect.stringMatching(/INSERT.* T$/),
  ]);
});

test('a new row keeps its sequence value when its INSERT was in the same request as BEGIN', async () => {
  await sql(fixture.primary, 'INSERT INTO post DEFAULT VALUES');
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  c.send(extendedQuery('begin'), extendedQuery("insert into post (title) values ('a') returning id"), frontend.SYNC);
  await c.untilReady();
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  c.send(frontend.encodeQuery('commit'));
  expect([messageTypes(await c.untilReady()), await sql(n2, 'SELECT max(id) AS id FROM post')]).toEqual([
    'CZ',
    [{ id: 2 }],
  ]);
});

test('a setting made by a new function is not lost silently with the transaction pipelined behind it', async () => {
  await shortenReplicaWait();
  await waitForCatalog(await connectClient(fixture));
  await blockCatalogRefresh();
  await sql(
    fixture.primary,
    "CREATE FUNCTION sets() RETURNS text LANGUAGE sql AS $$ SELECT set_config('geqo_effort', '7', false) $$",
  );
  await waitForReplicaCatchUp(fixture);
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  const insert = `insert into t select current_setting('geqo_effort')::int from ${sleepOnlyOn(fixture.primary)}`;
  c.send(frontend.encodeQuery('select sets()'), frontend.encodeQuery(`begin; ${insert}`));
  await c.untilReady();
  await waitForSleepingQueries([fixture.primary]);
  await killPrimaryAndFailOver();
  expect(messageTypes(await c.until('E'))).toBe('E');
  await until('the connection is closed', async () => c.closed);
});
