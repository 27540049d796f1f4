// The reads that a READ COMMITTED transaction makes before it needs the primary.

import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, connect, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { connectDirectly, runStatements } from '../support/statement-results.ts';

let fixture: ProxyFixture;
let replica: TestMember;

const WHERE = 'SELECT pg_is_in_recovery() AS r FROM parent LIMIT 1';
const isOnReplica = async (c: pg.Client): Promise<boolean> => (await c.query(WHERE)).rows[0].r;
const value = async (c: pg.Client, text: string): Promise<unknown> => Object.values((await c.query(text)).rows[0])[0];

async function run(c: pg.Client, ...statements: readonly string[]): Promise<pg.Client> {
  for (const statement of statements) await c.query(statement);
  return c;
}

const begin = async (...statements: readonly string[]): Promise<pg.Client> =>
  run(await connectClient(fixture), 'BEGIN', ...statements);

async function waitForReplicaReads(on: ProxyFixture = fixture): Promise<void> {
  const c = await connectClient(on);
  await until('a read goes to the replica', () => isOnReplica(c));
}

const countOpenTransactions = async (member: TestMember): Promise<unknown> =>
  (
    await sql(
      member,
      "SELECT count(*)::int AS n FROM pg_stat_activity WHERE state LIKE 'idle in%' AND usename = 'postgres'",
    )
  )[0]?.['n'];

/** Commits a parent that only the replica shows. Returns the function that makes the primary show it too. */
async function commitHiddenRow(id: number): Promise<() => Promise<void>> {
  const requireStandby = (kind: 'blocked' | 'none') => fixture.primary.server.setSynchronousNames({ kind }, 20_000);
  await requireStandby('blocked');
  const writer = await connect(fixture.primary);
  await until('the standby is required', async () => (await value(writer, 'SHOW synchronous_standby_names')) !== '');
  const committing = writer.query(`INSERT INTO parent VALUES (${id})`);
  await until(
    'the replica shows it',
    async () => (await sql(replica, `SELECT FROM parent WHERE id = ${id}`)).length === 1,
  );
  return async () => {
    await requireStandby('none');
    await committing;
    await writer.end();
  };
}

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  replica = fixture.replicas[0] as TestMember;
  await sql(
    fixture.primary,
    `CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1);
     CREATE TABLE child (parent int REFERENCES parent, note text);
     CREATE SEQUENCE numbers;
     CREATE ROLE tenant; GRANT ALL ON parent, child TO tenant;
     CREATE ROLE snapshots LOGIN PASSWORD 'x' IN ROLE tenant;
     ALTER ROLE snapshots SET default_transaction_isolation = 'repeatable read'`,
  );
  await waitForReplicaReads();
});

afterAll(() => fixture?.close());

describe('G13: a query string with several statements', () => {
  test.each([
    'BEGIN; SET TRANSACTION ISOLATION LEVEL READ COMMITTED',
    'BEGIN; TABLE parent',
    'BEGIN; SAVEPOINT s; TABLE parent; RELEASE s',
    'BEGIN; SHOW TRANSACTION ISOLATION LEVEL',
  ])('%s keeps the reads on a replica until the first write', async text => {
    const c = await run(await connectClient(fixture), text);
    expect(await isOnReplica(c)).toBe(true);
    expect(await isOnReplica(await run(c, 'INSERT INTO child VALUES (1)'))).toBe(false);
    await c.query('ROLLBACK');
  });

  test('applies its settings to its reads, and again after the move', async () => {
    const c = await connectClient(fixture);
    const results = await c.query(
      'BEGIN; SET LOCAL ROLE tenant; SELECT current_user, pg_is_in_recovery() AS r FROM pg_am LIMIT 1',
    );
    expect(results).toMatchObject([{}, {}, { rows: [{ current_user: 'tenant', r: true }] }]);
    expect(await value(c, 'INSERT INTO child VALUES (1, current_user) RETURNING note')).toBe('tenant');
    await c.query('ROLLBACK');
  });
});

describe('G13: a read with a row limit in a READ COMMITTED transaction', () => {
  /** Returns a function that runs a statement in an open transaction, and reports its response and its server. */
  async function beginWithPortals() {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    onTestFinished(() => c.end());
    const send = async (...messages: readonly Buffer[]): Promise<string> => {
      c.send(...messages);
      return (await c.untilReady()).map(({ type }) => type).join('');
    };
    await send(frontend.encodeQuery('BEGIN'));
    return async (text: string, maxRows: number, portal = '', closedPortal: string | null = null): Promise<string> => {
      const response = await send(
        ...(closedPortal === null ? [] : [frontend.encodeClose({ kind: 'portal', name: closedPortal })]),
        frontend.encodeParse('', text),
        frontend.encodeBind(portal, ''),
        frontend.encodeExecute(portal, maxRows),
        frontend.SYNC,
      );
      c.send(frontend.encodeQuery('SHOW understudy.last_route'));
      const route = (await c.untilReady()).find(({ type }) => type === 'D')?.frame.toString();
      return `${response} on ${route?.includes(`${replica.id}: `) ? 'replica' : 'primary'}`;
    };
  }

  test("stays on a replica with the unnamed portal, as for asyncpg's fetchrow", async () => {
    const fetch = await beginWithPortals();
    expect(await fetch('SELECT FROM parent WHERE id = 1', 1)).toBe('12DsZ on replica');
    expect(await fetch('SELECT 1 / (2 - i) FROM generate_series(1, 2) i', 1)).toBe('12DsZ on replica');
    expect(await fetch('SELECT FROM parent WHERE id = 0', 1)).toBe('12CZ on replica');
    expect(await fetch('INSERT INTO child VALUES (1)', 0)).toBe('12CZ on primary');
  });

  test('gets an error, not an empty result, from a portal that it has left on the replica', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    onTestFinished(() => c.end());
    const send = async (...messages: readonly Buffer[]): Promise<string> => {
      c.send(...messages, frontend.SYNC);
      return (await c.untilReady()).map(formatWireMessage).join();
    };
    const execute = (text: string, portal = '', maxRows = 0): Buffer[] => [
      frontend.encodeParse('', text),
      frontend.encodeBind(portal, ''),
      frontend.encodeExecute(portal, maxRows),
    ];
    const executeBeside = (text: string) =>
      send(...execute(text, 'p'), frontend.encodeClose({ kind: 'portal', name: 'p' }));
    await send(...execute('BEGIN'));
    await send(...execute("SELECT set_config('app.n', '1', true)"));
    await send(...execute('SELECT generate_series(1, 3)', '', 1));
    await executeBeside('SAVEPOINT s');
    // The Parse fails, so the Bind does not replace the unnamed portal.
    expect(await send(...execute("SELECT set_config('app.n', 1, true)"))).toContain('42883');
    await executeBeside('ROLLBACK TO s');
    await executeBeside('INSERT INTO child VALUES (1)');
    expect(await send(frontend.encodeExecute('', 1))).toContain('34000');
  });

  test('leaves the replica when its idle client stalls replay there', { tags: 'slow' }, async () => {
    await sql(fixture.primary, 'CREATE TABLE altered AS SELECT 1 AS i');
    await sql(replica, "ALTER SYSTEM SET max_standby_streaming_delay = '-1'");
    await sql(replica, 'SELECT pg_reload_conf()');
    onTestFinished(async () => {
      await sql(replica, 'ALTER SYSTEM RESET max_standby_streaming_delay');
      await sql(replica, 'SELECT pg_reload_conf()');
    });
    const fetch = await until('the table is read on the replica', async () => {
      const inTransaction = await beginWithPortals();
      if ((await inTransaction('TABLE altered', 1)) === '12DsZ on replica') return inTransaction;
      return void (await inTransaction('ROLLBACK', 0));
    });
    await sql(fixture.primary, 'ALTER TABLE altered ADD j int');
    await waitForReplicaReads();
    expect(await fetch('UPDATE altered SET j = 1', 0)).toBe('12CZ on primary');
  });

  test('stays on a replica with the named portals of a JDBC fetch size', async () => {
    const fetch = await beginWithPortals();
    expect(await fetch('SELECT FROM parent WHERE id = 1', 50, 'C_1')).toBe('12DCZ on replica');
    for (let portal = 2; portal < 5; portal++)
      expect(await fetch('SELECT FROM parent WHERE id = 1', 50, `C_${portal}`, `C_${portal - 1}`)).toBe(
        '312DCZ on replica',
      );
    expect(await fetch('COMMIT', 1, '', 'C_4')).toBe('312CZ on replica');
  });

  test('runs on the primary if a named portal has rows left, and tries a replica again after it has run to its end there', async () => {
    const text = 'SELECT FROM generate_series(1, 2) AS exceeding';
    const runInNewTransaction = async (maxRows: number) => (await beginWithPortals())(text, maxRows, 'p');
    expect(await runInNewTransaction(1)).toBe('12DsZ on primary');
    expect(await runInNewTransaction(3)).toBe('12DDCZ on primary');
    expect(await runInNewTransaction(3)).toBe('12DDCZ on replica');
  });

  test.each([
    [500_000, 'replica'],
    [2_000_000, 'primary'],
  ])('runs a row of %i bytes on the %s', async (bytes, server) => {
    const fetch = await beginWithPortals();
    expect(await fetch(`SELECT repeat('x', ${bytes}) AS of_${bytes}`, 2, 'p')).toBe(`12DCZ on ${server}`);
  });
});

describe('G13: a READ COMMITTED transaction', () => {
  test.each(['BEGIN', 'BEGIN READ WRITE', 'START TRANSACTION ISOLATION LEVEL READ COMMITTED'])(
    'reads on a replica after %s, holds nothing there, and stays on the primary after a write',
    async statement => {
      const c = await connectClient(fixture);
      // A read that is new, or that a write usually follows, has its BEGIN sent ahead.
      const page = `SELECT pg_is_in_recovery() AS page_${statement.length} FROM parent LIMIT 1`;
      for (let i = 0; i < 3; i++) await run(c, statement, page, 'COMMIT');
      await until('no transaction is open', async () => (await countOpenTransactions(fixture.primary)) === 0);
      expect(await value(await run(c, statement), page)).toBe(true);
      expect([await countOpenTransactions(replica), await countOpenTransactions(fixture.primary)]).toEqual([0, 0]);
      await c.query("INSERT INTO child VALUES (1, 'uncommitted')");
      expect(await isOnReplica(c)).toBe(false);
      await c.query('ROLLBACK');
      expect(await sql(fixture.primary, "SELECT FROM child WHERE note = 'uncommitted'")).toEqual([]);
    },
  );

  test('goes on reading on a replica after it has asked whether it may write', async () => {
    const c = await begin();
    expect(await value(c, 'SHOW default_transaction_read_only')).toBe('off');
    expect(await isOnReplica(c)).toBe(true);
    await c.query('INSERT INTO child VALUES (1)');
    await c.query('ROLLBACK');
  });

  test('reads on lanes, and fails there as on a server', async () => {
    const c = await begin();
    const divide = (by: number) => c.query('SELECT 1 / $1::int FROM parent', [by]);
    const before = fixture.proxy.stats().laneReads;
    await until('a read uses a lane', async () => (await divide(1)) && fixture.proxy.stats().laneReads > before);
    await expect(divide(0)).rejects.toMatchObject({ code: '22012' });
    await expect(divide(1)).rejects.toMatchObject({ code: '25P02' });
    expect((await c.query('COMMIT')).command).toBe('ROLLBACK');
  });

  test.each([
    ['an error', [WHERE.replace('pg_is_in_recovery()', '1 / 0'), 'SELECT 1', 'ROLLBACK TO s', 'COMMIT']],
    [
      'a savepoint',
      [
        'SAVEPOINT s',
        'SELECT 1 / 0',
        'SELECT 1',
        'ROLLBACK TO s',
        'INSERT INTO child VALUES (1)',
        'ROLLBACK TO s',
        'ROLLBACK',
      ],
    ],
    ['its modes', ['SELECT 1', 'SHOW transaction_read_only', 'SET TRANSACTION ISOLATION LEVEL SERIALIZABLE', 'COMMIT']],
    [
      'SHOW, which takes no snapshot',
      ['SHOW default_transaction_read_only', 'SET TRANSACTION ISOLATION LEVEL SERIALIZABLE', 'COMMIT'],
    ],
    ['a late SET TRANSACTION', ['SELECT 1', 'SET TRANSACTION ISOLATION LEVEL SERIALIZABLE', 'COMMIT']],
    [
      'AND CHAIN',
      ['SET LOCAL work_mem = 100', 'SELECT 1', 'COMMIT AND CHAIN', 'INSERT INTO child VALUES (1)', 'ROLLBACK'],
    ],
  ])('answers like a server: %s', async (_name, statements) => {
    const [routed, direct] = await Promise.all([connectClient(fixture), connectDirectly(fixture)]);
    expect(await runStatements(routed, ['BEGIN', ...statements])).toEqual(
      await runStatements(direct, ['BEGIN', ...statements]),
    );
  });

  test.each(['now()::text', "'now'::timestamptz::text", "set_config('app.time', 'now'::timestamptz::text, true)"])(
    'has one value of %s',
    async expression => {
      const c = await begin('SELECT 1');
      const first = await value(c, `SELECT ${expression}`);
      expect(await value(c, `INSERT INTO child VALUES (1) RETURNING ${expression}`)).toBe(first);
      await c.query('ROLLBACK');
    },
  );

  test('applies local settings on the replica, again after an idle time, and again on the primary', async () => {
    const c = await begin('SET LOCAL ROLE tenant');
    await c.query('SELECT set_config(el->>0, el->>1, true) FROM json_array_elements($1::json) el', [
      '[["app.user", "7"]]',
    ]);
    const identity = "current_user || current_setting('app.user')";
    const read = `SELECT ${identity} || pg_is_in_recovery() FROM pg_am LIMIT 1`;
    expect(await value(c, read)).toBe('tenant7true');
    await until('the transaction leaves the replica', async () => (await countOpenTransactions(replica)) === 0);
    expect(await value(c, read)).toBe('tenant7true');
    expect(await value(c, `INSERT INTO child VALUES (1) RETURNING ${identity}`)).toBe('tenant7');
    await c.query('ROLLBACK');
    expect(await value(c, 'SELECT current_user')).toBe('postgres');
  });

  test('stays off the primary when it resets its role and settings', async () => {
    const c = await begin('SET LOCAL ROLE tenant', WHERE, "SELECT set_config('app.user', NULL, true); RESET ROLE");
    expect(await value(c, 'SELECT current_user::text || pg_is_in_recovery() FROM pg_am LIMIT 1')).toBe('postgrestrue');
    await c.query('COMMIT');
    expect(await lastRoute(c)).toContain(`${replica.id}: `);
  });

  test.each(['COMMIT', 'ROLLBACK'])('resets to the startup settings on each server, and then runs %s', async end => {
    const options = '-c work_mem=1234 -c role=tenant';
    const c = await run(await connectClient(fixture, { options }), 'SET work_mem = 100', 'SET ROLE NONE');
    const state = "current_user || current_setting('work_mem')";
    const read = `SELECT ${state} || pg_is_in_recovery() FROM pg_am LIMIT 1`;
    await run(c, 'BEGIN', 'RESET work_mem', 'RESET ROLE');
    expect(await value(c, read)).toBe('tenant1234kBtrue');
    await until('the transaction leaves the replica', async () => (await countOpenTransactions(replica)) === 0);
    expect(await value(c, read)).toBe('tenant1234kBtrue');
    await c.query('DELETE FROM child WHERE false');
    expect(await value(c, read)).toBe('tenant1234kBfalse');
    await c.query(end);
    expect(await value(c, `SELECT ${state}`)).toBe(end === 'COMMIT' ? 'tenant1234kB' : 'postgres100kB');
  });

  test.each([
    ['BEGIN', "SET default_transaction_isolation = 'serializable'", 'SAVEPOINT s', 'ROLLBACK TO s'],
    ['BEGIN READ ONLY', "SET default_transaction_isolation = 'serializable'"],
    ['BEGIN', "SET dynamic_library_path = '$libdir'", 'SET ROLE tenant'],
  ])('keeps settings that a replica cannot read back, and shares them with nobody: %s; %s', async (...statements) => {
    const show = "SELECT current_user, current_setting('transaction_isolation')";
    const [routed, direct] = await Promise.all([connectClient(fixture), connectDirectly(fixture)]);
    const all = [...statements, 'COMMIT', show];
    expect(await runStatements(routed, all)).toEqual(await runStatements(direct, all));
    expect(await runStatements(await begin(), [show, 'COMMIT'])).toEqual([
      'SELECT [["postgres","read committed"]] T',
      'COMMIT [] I',
    ]);
  });

  test('shares no state with other clients of the connection to which it moves', async () => {
    const small = await startExtraProxy(fixture, { poolSize: 1 });
    await waitForReplicaReads(small);
    const [c, other] = await Promise.all([connectClient(small), connectClient(small)]);
    await other.query("SELECT nextval('numbers')");
    await run(c, 'BEGIN', "SET LOCAL app.moved = '1'", 'SELECT now()');
    await expect(c.query('SELECT lastval()')).rejects.toMatchObject({ code: '55000' });
    await c.query('ROLLBACK');
    await c.query('DISCARD ALL');
    expect(await value(other, "/* understudy:primary */ SELECT current_setting('app.moved', true)")).toBe(null);
    expect(small.proxy.stats().retries).not.toHaveProperty('carried-over');
  });

  test('keeps its savepoints if a write is cancelled while it waits for a connection', async () => {
    const small = await startExtraProxy(fixture, { roleConnections: { '*': 1 } });
    await waitForReplicaReads(small);
    const c = await WireClient.login(small.port, 'postgres', CREDENTIALS.superuser);
    const other = await run(await connectClient(small), 'BEGIN', 'INSERT INTO child VALUES (1)');
    c.send(...['BEGIN', 'SAVEPOINT s', 'INSERT INTO child VALUES (1)'].map(text => frontend.encodeQuery(text)));
    await until('the write waits', async () => small.proxy.stats().pools.some(pool => pool.waiting > 0));
    await c.cancel();
    await other.query('ROLLBACK');
    c.send(frontend.encodeQuery('ROLLBACK TO s'));
    const statuses = (await c.untilReady(4)).filter(({ type }) => type === 'Z').map(formatWireMessage);
    expect(statuses).toEqual(['Z T', 'Z T', 'Z E', 'Z T']);
    await c.end();
  });

  test('stays off the primary although pgJDBC limits each command to one row', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    const execute = (text: string): Buffer[] => [
      frontend.encodeParse('', text),
      frontend.encodeBind('', ''),
      frontend.encodeExecute('', 1),
    ];
    for (const texts of [['BEGIN', 'SET LOCAL work_mem = 100'], ['SAVEPOINT s'], ['COMMIT']]) {
      c.send(...texts.flatMap(execute), frontend.SYNC, frontend.encodeQuery('SHOW understudy.last_route'));
      const row = (await c.untilReady(2)).find(({ type }) => type === 'D');
      expect(row?.frame.toString()).toContain(`${replica.id}: `);
    }
    await c.end();
  });

  test('can write after its earlier results have changed, however long they were', async () => {
    const c = await begin('SAVEPOINT s', 'TABLE child', "SELECT repeat('x', 5000000)");
    expect(await isOnReplica(c)).toBe(true);
    await sql(fixture.primary, 'INSERT INTO child VALUES (1)');
    await run(c, 'INSERT INTO child VALUES (1)', 'ROLLBACK');
  });

  test('sees the latest commits at the level eventual', async () => {
    const impatient = await startExtraProxy(fixture, { consistency: 'eventual', freshWaitMs: 20, onStale: 'error' });
    await waitForReplicaReads(impatient);
    const c = await run(await connectClient(impatient), 'BEGIN');
    await sql(replica, 'SELECT pg_wal_replay_pause()');
    await sql(fixture.primary, 'INSERT INTO parent VALUES (2)');
    const seen = await value(c, 'SELECT count(*)::int FROM parent WHERE id = 2');
    await sql(replica, 'SELECT pg_wal_replay_resume()');
    expect(seen).toBe(1);
    await c.query('COMMIT');
    await waitForReplicaReads();
  });

  test('waits for the end of a switchover if no replica is fresh enough, even with onStale: error', async () => {
    const impatient = await startExtraProxy(fixture, { consistency: 'eventual', onStale: 'error' });
    await waitForReplicaReads(impatient);
    const c = await run(await connectClient(impatient), 'BEGIN');
    const topology = fixture.topology.current();
    const primary = {
      kind: 'draining',
      server: toRoutableServer(fixture.primary),
      drainUntilMs: Infinity,
    } as const;
    fixture.topology.set({ ...topology, primary, replicas: [] });
    let outcome: unknown = null;
    const reading = value(c, 'SELECT 1').then(
      one => (outcome = one),
      (error: Error) => (outcome = error),
    );
    await until('the read is held', async () => outcome !== null || impatient.proxy.stats().held > 0);
    fixture.topology.set(topology);
    expect(await reading).toBe(1);
    await c.query('COMMIT');
    await waitForReplicaReads();
  });

  test('can write beside a long transaction although the router has to reconnect to its replica', async () => {
    const long = await run(await connectDirectly(fixture), 'BEGIN', 'INSERT INTO child VALUES (1)');
    const c = await begin();
    expect(await isOnReplica(c)).toBe(true);
    await sql(replica, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'understudy_router'");
    const results = await runStatements(c, ['INSERT INTO child VALUES (1)', 'ROLLBACK']);
    await long.query('ROLLBACK');
    expect(results).toEqual(['INSERT [] T', 'ROLLBACK [] I']);
    await waitForReplicaReads();
  });

  test.each([
    ['before its first write', 3, 'pg_visible_in_snapshot'],
    ['together with its first write', 4, 'not visible here yet'],
    ['again when that wait has timed out', 5, 'pg_visible_in_snapshot'],
  ])('waits for a row that the replica showed before the primary did, %s', async (_, id, waitingSql) => {
    const own = await startExtraProxy(fixture, {});
    await waitForReplicaReads(own);
    const c = await connectClient(own);
    const read = `SELECT count(*)::int FROM parent WHERE id = ${id}`;
    const update = `UPDATE parent SET id = id WHERE id = ${id} `;
    // The router learns that a write follows this read.
    if (id > 3) await run(c, 'BEGIN', read, update, 'ROLLBACK');
    const reveal = await commitHiddenRow(id);
    expect(await value(await run(c, 'BEGIN'), read)).toBe(1);
    const updating = c.query(update);
    let hasFinished = false;
    void updating.then(() => (hasFinished = true));
    const isWaiting = `SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND query LIKE '%${waitingSql}%'`;
    await until('the router waits', async () => hasFinished || (await sql(fixture.primary, isWaiting)).length > 0);
    await reveal();
    expect((await updating).rowCount).toBe(1);
    await c.query('ROLLBACK');
  });

  test.each([
    ['transaction', ['BEGIN', 'SET LOCAL ROLE #', WHERE]],
    ['session', ['SET ROLE #']],
  ])('runs no write if the primary refuses the role of the %s', async (scope, statements) => {
    const own = await startExtraProxy(fixture, {});
    await sql(fixture.primary, `CREATE ROLE of_${scope} IN ROLE tenant; CREATE SEQUENCE of_${scope}`);
    await waitForReplicaReads(own);
    const c = await run(await connectClient(own), ...statements.map(each => each.replace('#', `of_${scope}`)));
    await sql(fixture.primary, `DROP ROLE of_${scope}`);
    await expect(c.query(`SELECT nextval('of_${scope}')`)).rejects.toThrow();
    expect(own.proxy.stats().retries['preamble']).toBe(1);
    expect(await sql(fixture.primary, `SELECT is_called FROM of_${scope}`)).toEqual([{ is_called: false }]);
  });

  test('runs no prepared write that is cancelled while it waits for such a row', async () => {
    const own = await startExtraProxy(fixture, {});
    await waitForReplicaReads(own);
    const wire = await WireClient.login(own.port, 'postgres', CREDENTIALS.superuser);
    onTestFinished(() => wire.end());
    const ask = async (...messages: Buffer[]): Promise<string> => {
      wire.send(Buffer.concat(messages));
      return (await wire.untilReady()).map(formatWireMessage).join();
    };
    for (const text of ['BEGIN', WHERE, 'DELETE FROM child WHERE false', 'ROLLBACK'])
      await ask(frontend.encodeQuery(text));
    await ask(frontend.encodeParse('write', 'INSERT INTO child VALUES (6) RETURNING parent'), frontend.SYNC);
    // The write's next backend must prepare it first.
    await sql(
      fixture.primary,
      "SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity WHERE query LIKE 'INSERT INTO child VALUES (6)%'",
    );
    onTestFinished(await commitHiddenRow(6));
    for (const text of ['BEGIN', WHERE]) await ask(frontend.encodeQuery(text));
    const writing = ask(frontend.encodeBind('', 'write'), frontend.encodeExecute(), frontend.SYNC);
    const isWaiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    await until(
      'the write waits',
      async () => own.proxy.stats().retries['preamble'] || (await sql(fixture.primary, isWaiting)).length > 0,
    );
    await wire.cancel();
    expect(await writing).toContain('57014');
  });

  test('can write after the replica on which it read has left', async () => {
    const c = await begin();
    expect(await isOnReplica(c)).toBe(true);
    const topology = fixture.topology.current();
    fixture.topology.set({ ...topology, replicas: [] });
    await run(c, 'INSERT INTO child VALUES (1)', 'COMMIT');
    fixture.topology.set(topology);
    await waitForReplicaReads();
  });
});

describe('a READ UNCOMMITTED transaction, which PostgreSQL treats as READ COMMITTED,', () => {
  const BEGIN = 'BEGIN ISOLATION LEVEL READ UNCOMMITTED';
  const LEVEL = "current_setting('transaction_isolation')";

  test.each([
    [[BEGIN]],
    [[`${BEGIN}, READ WRITE`]],
    [['BEGIN', 'SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED']],
    [['SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ UNCOMMITTED', 'BEGIN']],
  ])('reads the latest commits on a replica until it writes, and keeps its level: %j', async statements => {
    const c = await run(await connectClient(fixture), ...statements);
    const read = `SELECT count(*)::int AS n, ${LEVEL} AS level, pg_is_in_recovery() AS r FROM child`;
    const [first] = (await c.query(read)).rows;
    expect(first).toMatchObject({ level: 'read uncommitted', r: true });
    await sql(fixture.primary, 'INSERT INTO child VALUES (1)');
    expect((await c.query(read)).rows).toEqual([{ ...first, n: first.n + 1 }]);
    await c.query('INSERT INTO child VALUES (1)');
    expect((await c.query(read)).rows).toEqual([{ ...first, n: first.n + 2, r: false }]);
    await c.query('ROLLBACK');
  });

  test('leaves the replica while its client is idle, and then reads there again', async () => {
    const c = await run(await connectClient(fixture), BEGIN, WHERE);
    await until('the transaction leaves the replica', async () => (await countOpenTransactions(replica)) === 0);
    expect(await value(c, `SELECT ${LEVEL} || pg_is_in_recovery() FROM pg_am LIMIT 1`)).toBe('read uncommittedtrue');
    await c.query('COMMIT');
  });

  test.each([
    [[BEGIN, 'SELECT 1 / 0', 'SELECT 1', 'COMMIT']],
    [[BEGIN, 'SELECT 1', 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED', 'COMMIT']],
    [[BEGIN, 'SELECT 1', 'COMMIT AND CHAIN', `SELECT ${LEVEL}`, 'COMMIT', `SELECT ${LEVEL}`]],
    [
      [
        "SET default_transaction_isolation = 'read uncommitted'",
        'BEGIN ISOLATION LEVEL READ COMMITTED',
        `SELECT ${LEVEL}`,
        'COMMIT',
      ],
    ],
  ])('answers like a server: %j', async statements => {
    const [routed, direct] = await Promise.all([connectClient(fixture), connectDirectly(fixture)]);
    expect(await runStatements(routed, statements)).toEqual(await runStatements(direct, statements));
  });
});

test('a read that usually precedes a write starts on the primary, until the writes stop', async () => {
  await waitForReplicaReads();
  const c = await connectClient(fixture);
  const readsOnReplica = async (...following: readonly string[]): Promise<unknown> => {
    const result = await value(await run(c, 'BEGIN'), 'SELECT pg_is_in_recovery() AS before_write FROM parent LIMIT 1');
    await run(c, ...following, 'COMMIT');
    return result;
  };
  const write = 'UPDATE parent SET id = id WHERE false';
  await until('the read begins on the replica', () => readsOnReplica(write));
  await until('the read opens its transaction on the primary', async () => {
    await readsOnReplica(write);
    return fixture.proxy.stats().readRoutes.total['transaction-will-write'];
  });
  await until('the read returns to the replica', () => readsOnReplica());
});

test('a savepoint that usually precedes a write starts on the primary, until the writes stop', async () => {
  await waitForReplicaReads();
  const c = await connectClient(fixture);
  let count = 0;
  const readsOnReplicaAfterRunsOf = async (statement: string): Promise<unknown> => {
    for (let i = 0; i < 10; i++) await run(c, 'BEGIN', `SAVEPOINT s${++count}`, statement, 'COMMIT');
    const result = await isOnReplica(await run(c, 'BEGIN', 'SAVEPOINT s0'));
    await c.query('COMMIT');
    return result;
  };
  const write = 'UPDATE parent SET id = id WHERE false';
  await until('the transaction begins on the replica', () => readsOnReplicaAfterRunsOf('SELECT FROM parent'));
  // No read comes in between, because one that happens to be slow would reset the prediction.
  for (let i = 0; i < 40; i++) await run(c, 'BEGIN', `SAVEPOINT s${++count}`, write, 'COMMIT');
  expect(await readsOnReplicaAfterRunsOf(write)).toBe(false);
  await until('the transaction returns to the replica', () => readsOnReplicaAfterRunsOf('SELECT FROM parent'));
});

describe('a transaction that may write stays on the primary', () => {
  test.each(['REPEATABLE READ', 'SERIALIZABLE'])('at %s', async level => {
    const c = await begin(`SET TRANSACTION ISOLATION LEVEL ${level}`);
    expect(await isOnReplica(c)).toBe(false);
    expect(await lastRoute(c)).toContain('REPEATABLE READ or SERIALIZABLE');
    await c.query('COMMIT');
  });

  test('if its role has another default isolation level', async () => {
    const c = await run(await connectClient(fixture, { user: 'snapshots', password: 'x' }), 'BEGIN');
    expect(await isOnReplica(c)).toBe(false);
    await c.query('COMMIT');
  });

  test('with readsInTransactions: primary', async () => {
    const other = await startExtraProxy(fixture, { readsInTransactions: 'primary' });
    await waitForReplicaReads(other);
    const c = await run(await connectClient(other), 'BEGIN');
    expect(await isOnReplica(c)).toBe(false);
    await c.query('COMMIT');
  });

  test("once the primary's configuration has another default isolation level", async () => {
    const c = await connectClient(fixture);
    await sql(fixture.primary, "ALTER SYSTEM SET default_transaction_isolation = 'repeatable read'");
    await sql(fixture.primary, 'SELECT pg_reload_conf()');
    await until('the transaction uses the primary', async () => {
      await run(c, 'BEGIN', WHERE);
      const route = await lastRoute(c);
      await c.query('COMMIT');
      return route.includes('REPEATABLE READ or SERIALIZABLE');
    });
  });
});
