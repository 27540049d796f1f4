import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { describe, expect, test } from 'vitest';
import {
  failOverTo,
  sleepOnlyOn,
  waitForReplicaCatchUp,
  waitForSleepingQueries,
} from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, connect, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, topologyWithPrimary } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { COPY_DONE, copyData } from '../support/exchanges.ts';
import {
  blockCatalogRefresh,
  extendedQuery,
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

test('a transaction aborted by a failed read is still aborted on the new primary', async () => {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  await runStatements(c, ['begin', 'select i from t', 'select 1 / (select count(*) from t)']);
  await killPrimaryAndFailOver();
  const [insert, commit] = await runStatements(c, ['insert into t values (1)', 'commit']);
  expect([insert, commit]).toEqual([expect.stringContaining('25P02'), expect.stringContaining('ROLLBACK')]);
  expect(await rowsOnNewPrimary()).not.toContain(1);
});

test('sequence values in committed rows are not reissued by the new primary, even in a database created from a used template', async () => {
  const insert = "INSERT INTO orders (item) VALUES ('a') RETURNING id";
  await sql(fixture.primary, 'CREATE DATABASE shop');
  await sql(fixture.primary, 'CREATE TABLE orders (id serial PRIMARY KEY, item text)', 'shop');
  await sql(fixture.primary, insert, 'shop');
  await sql(fixture.primary, 'CREATE DATABASE tenant TEMPLATE shop');
  expect(await sql(fixture.primary, insert, 'tenant')).toEqual([{ id: 2 }]);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await sql(n2, insert, 'tenant')).toHaveLength(1);
});

test('reads of new relations that are lost with the primary are retried, unless they turn out to write', async () => {
  await shortenReplicaWait();
  const [reader, writer] = [await connectClient(fixture), await connectClient(fixture)];
  await waitForCatalog(reader);
  await blockCatalogRefresh();
  await sql(
    fixture.primary,
    `CREATE TABLE fresh AS SELECT 1 AS i;
     CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i';
     CREATE UNLOGGED TABLE scratch AS SELECT 1;
     CREATE VIEW adding AS SELECT adds() FROM fresh`,
  );
  await waitForReplicaCatchUp(fixture);
  await (await connect(fixture.primary)).query('BEGIN; LOCK fresh');
  const outcome = Promise.all([
    runStatements(reader, ['table fresh']),
    runStatements(writer, ['select * from scratch, pg_locks, adding']),
  ]);
  await until(
    'both wait',
    async () => (await sql(fixture.primary, 'SELECT 1 AS one FROM pg_locks WHERE NOT granted')).length === 2,
  );
  await failOverTo(fixture, n2, n3);
  expect(await outcome).toEqual([['SELECT [[1]] I'], [expect.stringMatching(/^08007 /)]]);
});

test('a DO block that has committed part of its work is not retried', async () => {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  const outcome = runStatements(c, [
    `do $$ begin insert into t select count(*) from t; commit; perform ${sleepOnlyOn(fixture.primary)}; end $$`,
  ]);
  await waitForSleepingQueries([fixture.primary]);
  await waitForReplicaCatchUp(fixture);
  await fixture.primary.server.stop(60_000);
  await failOverTo(fixture, n2, n3);
  expect([await outcome, await rowsOnNewPrimary()]).toEqual([[expect.stringMatching(/^08007 /)], [0]]);
  expect(fixture.proxy.stats().retries).toHaveProperty('commit-unknown', 1);
});

test('a transaction whose functions had external side effects is not replayed', async () => {
  const bodies = ['PERFORM pg_cancel_backend(0)', "COPY t TO PROGRAM 'cat'", "PERFORM lo_export(7, '/dev/null')"];
  await sql(fixture.primary, 'SELECT lo_create(7)');
  for (const [i, body] of bodies.entries())
    await sql(
      fixture.primary,
      `CREATE FUNCTION acts${i}() RETURNS void LANGUAGE plpgsql SET client_min_messages = error AS $$ BEGIN ${body}; END $$`,
    );
  await waitForReplicaCatchUp(fixture);
  const clients = await Promise.all(bodies.map(() => connectClient(fixture)));
  for (const [i, c] of clients.entries()) {
    await waitForCatalog(c);
    expect(await runStatements(c, ['begin', `select acts${i}()`])).toEqual(['BEGIN [] T', 'SELECT [[""]] T']);
  }
  await killPrimaryAndFailOver();
  const outcome = await Promise.all(clients.map(c => runStatements(c, ['insert into post default values'])));
  expect(outcome.flat()).toEqual(bodies.map(() => expect.stringMatching(/^57P01 /)));
});

test('responses stay in order when more requests are pipelined behind reads that must be retried', async () => {
  await sql(
    fixture.primary,
    "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i'",
  );
  await waitForReplicaCatchUp(fixture);
  const other = await connectClient(fixture);
  await waitForCatalog(other);
  const holders = await Promise.all([n2, n3].map(replica => connect(replica)));
  for (const holder of holders) await holder.query('SELECT pg_advisory_lock(1)');
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, {
    'understudy.consistency': 'eventual',
  });
  const read = (what: string): Buffer => frontend.encodeQuery(`/* understudy:replica */ select ${what}`);
  await sql(
    fixture.primary,
    "CREATE FUNCTION waits() RETURNS int LANGUAGE sql AS 'SELECT 8 FROM pg_advisory_xact_lock(1)'",
  );
  await waitForReplicaCatchUp(fixture);
  c.send(read('adds()'), read('waits()'));
  const waiting = () => Promise.all([n2, n3].map(replica => sql(replica, 'SELECT FROM pg_locks WHERE NOT granted')));
  await until('the second waits', async () => (await waiting()).flat().length);
  await other.query('select 1');
  c.send(read('9'));
  await other.query('select 1');
  for (const holder of holders) await holder.end();
  const dataRows = (await c.untilReady(3)).filter(({ type }) => type === 'D');
  expect(dataRows.map(row => formatWireMessage(row).at(-1))).toEqual(['7', '8', '9']);
});

test('a very long batch is one transaction, with a response for each row', async () => {
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  const runs = Array.from({ length: 40_000 }, (_, i) =>
    Buffer.concat([frontend.encodeBind('', 's', [String(i)]), frontend.encodeExecute()]),
  );
  c.send(frontend.encodeParse('s', 'insert into t values ($1)'), Buffer.concat(runs), frontend.SYNC);
  expect((await c.untilReady()).filter(({ type }) => type === 'C')).toHaveLength(runs.length);
  expect(await sql(fixture.primary, 'SELECT count(*)::int AS n FROM t GROUP BY xmin::text')).toEqual([
    { n: runs.length },
  ]);
});

test('a write from a client that disconnected without a Sync is not committed by the next client', async () => {
  const next = await connectClient(fixture);
  await waitForCatalog(next);
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  c.send(extendedQuery('insert into t values (7)'), frontend.FLUSH);
  await c.until('C');
  await c.end();
  await next.query('insert into t values (8)');
  expect(await sql(fixture.primary, 'TABLE t')).toEqual([{ i: 8 }]);
});

test('a COMMIT that arrives together with Terminate takes effect', async () => {
  await waitForCatalog(await connectClient(fixture));
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  c.send(frontend.encodeQuery('begin'), extendedQuery('insert into t values (7)'), frontend.SYNC);
  await c.untilReady(2);
  c.send(frontend.encodeQuery('commit'), frontend.TERMINATE);
  expect(await until('the commit', async () => (await sql(fixture.primary, 'TABLE t'))[0])).toEqual({ i: 7 });
});

test('a write pipelined behind a SET is retried with that setting', async () => {
  await waitForCatalog(await connectClient(fixture));
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  c.send(
    frontend.encodeQuery('set geqo_effort = 7'),
    extendedQuery(`insert into t select current_setting('geqo_effort')::int from ${sleepOnlyOn(fixture.primary)}`),
    frontend.SYNC,
  );
  await waitForSleepingQueries([fixture.primary]);
  await killPrimaryAndFailOver();
  expect([messageTypes(await c.untilReady(2)), (await rowsOnNewPrimary())[0]]).toEqual(['CZ12CZ', 7]);
});

test('a request that the router handles itself, or one with a SET and a COPY, may send its Sync later', async () => {
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  c.send(extendedQuery("set understudy.route = 'primary'"), frontend.FLUSH);
  await c.until('C');
  c.send(frontend.SYNC, frontend.encodeQuery('select 1'));
  expect(messageTypes(await c.untilReady(2))).toBe('ZTDCZ');
  c.send(
    extendedQuery('set geqo = off'),
    extendedQuery('copy t from stdin'),
    frontend.SYNC,
    copyData('7\n'),
    COPY_DONE,
    frontend.SYNC,
  );
  expect(messageTypes(await c.untilReady())).toBe('12C12GCZ');
});

test.each([
  ['succeeds', '0', '12DC12CZ', 1],
  ['fails', '1 / (random() * 0)', '12EZ', 0],
])(
  'a read that is lost with a replica and %s when retried decides on the write in its request',
  async (_, retried, types, rows) => {
    await waitForCatalog(await connectClient(fixture));
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, {
      'understudy.consistency': 'eventual',
    });
    const seconds = `case when pg_is_in_recovery() then 100 else ${retried} end`;
    c.send(extendedQuery(`/* understudy:replica */ select pg_sleep(${seconds})`), frontend.FLUSH);
    await waitForSleepingQueries([n2, n3]);
    c.send(extendedQuery('insert into t values (7)'), frontend.SYNC);
    await connectClient(fixture);
    await fixture.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    for (const replica of [n2, n3]) await replica.server.fence();
    expect(messageTypes(await c.untilReady()).replaceAll('N', '')).toBe(types);
    expect(await sql(fixture.primary, 'TABLE t')).toHaveLength(rows);
  },
);

describe('an open transaction whose primary is lost', () => {
  test('continues although the router still waits for a catalog query on the old primary', async () => {
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    await blockCatalogRefresh();
    await c.query('CREATE TABLE fresh (i int)');
    await waitForReplicaCatchUp(fixture);
    await runStatements(c, ['begin', 'insert into fresh values (1)']);
    await failOverTo(fixture, n2, n3);
    await c.query('COMMIT');
    expect(await sql(n2, 'TABLE fresh')).toEqual([{ i: 1 }]);
  });

  test('continues on the new primary, and takes effect exactly once', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN');
    expect((await c.query('INSERT INTO t VALUES ($1) RETURNING i', [7])).rows).toEqual([{ i: 7 }]);
    await waitForReplicaCatchUp(fixture);
    await killPrimaryAndFailOver();
    expect(await runStatements(c, ['insert into t values (8)', 'commit'])).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect(await rowsOnNewPrimary()).toEqual([7, 8, 100, 101, 102, 103, 104]);
    await until(
      'the interrupted event is emitted',
      async () => fixture.events.find(({ kind }) => kind === 'interrupted') ?? null,
    );
    expect(fixture.events.find(({ kind }) => kind === 'interrupted')).toMatchObject({
      term: 2,
      counts: { 'carried-over': 1 },
    });
  });

  test.each(['', '!'])('continues when its next statement was in flight (%s)', async extended => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (7)']);
    const slow = runStatements(c, [`${extended}insert into t select 8 from ${sleepOnlyOn(fixture.primary)}`, 'commit']);
    await waitForSleepingQueries([fixture.primary]);
    await killPrimaryAndFailOver();
    expect(await slow).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect((await rowsOnNewPrimary()).slice(0, 2)).toEqual([7, 8]);
  });

  test.each([
    ['one query text', (insert: string) => [frontend.encodeQuery(`begin; set local geqo = off; ${insert}`)], 'CCCZ'],
    [
      'one extended-protocol request',
      (insert: string) => [extendedQuery('begin'), extendedQuery(insert), frontend.SYNC],
      '12C12CZ',
    ],
  ])(
    'continues when its first statement was in flight together with BEGIN, as %s',
    async (_, buildMessages, outcome) => {
      await waitForCatalog(await connectClient(fixture));
      const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
      c.send(
        ...buildMessages(`insert into t select 8 from ${sleepOnlyOn(fixture.primary)}`),
        frontend.encodeQuery('select 1'),
      );
      await waitForSleepingQueries([fixture.primary]);
      await killPrimaryAndFailOver();
      expect(messageTypes(await c.untilReady(2))).toBe(`${outcome}TDCZ`);
      c.send(frontend.encodeQuery('commit'));
      expect([messageTypes(await c.untilReady()), (await rowsOnNewPrimary()).filter(i => i === 8)]).toEqual([
        'CZ',
        [8],
      ]);
    },
  );

  test('is rolled back if an irreversible statement was in flight together with BEGIN', async () => {
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    const outcome = runStatements(c, [
      `begin; select pg_cancel_backend(0); insert into t select 8 from ${sleepOnlyOn(fixture.primary)}`,
    ]);
    await waitForSleepingQueries([fixture.primary]);
    await killPrimaryAndFailOver();
    expect(await outcome).toEqual([expect.stringMatching(/^57P01 /)]);
  });

  test('continues when its next statement was described on the old primary', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.encodeQuery('begin'), frontend.encodeQuery('insert into t values (7)'));
    await c.untilReady(2);
    c.send(
      frontend.encodeParse('s', 'insert into t values (8) returning i'),
      frontend.encodeDescribe({ kind: 'statement', name: 's' }),
      frontend.FLUSH,
    );
    await c.until('T');
    await waitForReplicaCatchUp(fixture);
    await killPrimaryAndFailOver();
    c.send(frontend.encodeBind('', 's'), frontend.encodeExecute(), frontend.SYNC, frontend.encodeQuery('commit'));
    expect((await c.untilReady(2)).map(({ type }) => type).join('')).toBe('2DCZCZ');
    expect((await rowsOnNewPrimary()).slice(0, 2)).toEqual([7, 8]);
    c.socket.destroy();
  });

  test('continues on a third primary when the second is lost during the replay', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (7)']);
    await fixture.primary.server.fence();
    const topology = await failOverTo(fixture, n2, n3, async () => {
      const other = await connect(n2);
      await other.query('begin; lock table t in share mode');
    });
    const outcome = runStatements(c, ['insert into t values (8)', 'commit']);
    await until(
      'the replayed transaction waits for the lock',
      async () => (await sql(n2, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event_type = 'Lock'")).length === 1,
    );
    await n2.server.fence();
    await n3.server.stopReceivingWal(5_000);
    await n3.server.setSynchronousNames({ kind: 'none' }, 60_000);
    const { timeline, switchLsn } = await n3.server.promote(null, AbortSignal.timeout(60_000));
    fixture.topology.set(
      topologyWithPrimary(3, n3, [], timeline, [...topology.history, { timeline: timeline - 1, endLsn: switchLsn }]),
    );
    expect(await outcome).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect(await sql(n3, 'SELECT i FROM t ORDER BY i')).toEqual([{ i: 7 }, { i: 8 }]);
  });

  test('keeps the sequence values of its new rows', async () => {
    const c = await connectClient(fixture);
    await c.query('INSERT INTO post (title) VALUES ($1)', ['before']);
    await c.query('BEGIN');
    const insert = async (text: string, ...values: unknown[]): Promise<unknown[]> => (await c.query(text, values)).rows;
    expect(await insert('INSERT INTO post (title, "byWhom") VALUES ($1, $2) RETURNING id', 'a', 'me')).toEqual([
      { id: 2 },
    ]);
    expect(
      await insert("insert into post (id, title) values (default, 'b'), (default, 'c') returning post.id, title"),
    ).toEqual([
      { id: 3, title: 'b' },
      { id: 4, title: 'c' },
    ]);
    const named = { name: 'note', text: 'INSERT INTO note (post) VALUES ($1) RETURNING id', values: [3] };
    expect((await c.query(named)).rows).toEqual([{ id: '1' }]);
    expect((await c.query(named)).rows).toEqual([{ id: '2' }]);
    expect(await insert('insert into post default values returning id')).toEqual([{ id: 5 }]);
    await waitForReplicaCatchUp(fixture);
    await killPrimaryAndFailOver();
    expect((await c.query(named)).rowCount).toBe(1);
    await c.query('COMMIT');
    expect(await sql(n2, 'SELECT id, title, "byWhom" AS who FROM post WHERE id < 10 ORDER BY id')).toEqual([
      { id: 1, title: 'before', who: null },
      { id: 2, title: 'a', who: 'me' },
      { id: 3, title: 'b', who: null },
      { id: 4, title: 'c', who: null },
      { id: 5, title: null, who: null },
    ]);
    expect(
      await sql(
        n2,
        'SELECT count(*)::int AS notes, count(DISTINCT id)::int AS numbers, min(id)::int AS first FROM note WHERE post = 3',
      ),
    ).toEqual([{ notes: 3, numbers: 3, first: 1 }]);
    // Later inserts get unused sequence values.
    const next = await c.query('INSERT INTO post (title) VALUES ($1) RETURNING id > 5 AS new', ['after']);
    expect(next.rows).toEqual([{ new: true }]);
  });

  test('keeps its sequence values when concurrent transactions are replayed too, and the new primary has seen none of the values', async () => {
    const clients = await Promise.all(Array.from({ length: 8 }, () => connectClient(fixture)));
    for (const replica of fixture.replicas) await replica.server.stopReceivingWal(5_000);
    const ids: number[] = [];
    for (const c of clients.toReversed()) {
      await c.query('BEGIN');
      ids.push((await c.query<{ id: number }>("INSERT INTO post (title) VALUES ('at once') RETURNING id")).rows[0]!.id);
    }
    // The table lock makes all replays reach their sequence values at the same time.
    await fixture.primary.server.fence();
    let other: pg.Client | null = null;
    await failOverTo(fixture, n2, n3, async () => {
      other = await connect(n2);
      await other.query('begin; lock table post in share mode');
    });
    const waiting = "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    await until('all wait', async () => (await sql(n2, waiting)).length === clients.length);
    await other!.query('rollback');
    // The router stops holding back commits once all replays wait for locks, and a commit would fail the later replays.
    await Promise.all(clients.map(c => c.query('SELECT 1')));
    await Promise.all(clients.map(c => c.query('COMMIT')));
    const found = await sql(n2, "SELECT id FROM post WHERE title = 'at once' ORDER BY id");
    expect(found.map(({ id }) => id)).toEqual(ids);
  });

  test('keeps a sequence value that the new primary never saw, although other clients drew values there first', async () => {
    const c = await connectClient(fixture);
    // PostgreSQL logs this many sequence values ahead, so the next value needs a new WAL record, which the replicas
    // will not receive.
    await c.query("INSERT INTO post (title) SELECT 'before' FROM generate_series(1, 33)");
    await waitForReplicaCatchUp(fixture);
    for (const replica of fixture.replicas) await replica.server.stopReceivingWal(5_000);
    await c.query('BEGIN');
    expect((await c.query("INSERT INTO post (title) VALUES ('told') RETURNING id")).rows).toEqual([{ id: 34 }]);
    await fixture.primary.server.fence();
    await failOverTo(fixture, n2, n3, () =>
      sql(n2, "INSERT INTO post (title) SELECT 'other' FROM generate_series(1, 20)"),
    );
    await c.query('COMMIT');
    expect(await sql(n2, "SELECT id FROM post WHERE title = 'told'")).toEqual([{ id: 34 }]);
  });

  test('continues with the data of a COPY FROM', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    const tags = async (...send: Buffer[]): Promise<string[]> => {
      c.send(...send);
      return (await c.untilReady())
        .filter(({ type }) => 'CEG'.includes(type))
        .map(({ type, frame }) => `${type} ${frame.toString('latin1', 5)}`);
    };
    await tags(frontend.encodeQuery('begin'));
    c.send(frontend.encodeQuery('copy t from stdin'));
    await c.until('G');
    c.send(copyData('7\n'));
    expect(await tags(copyData('8\n'), COPY_DONE)).toEqual(['C COPY 2\0']);
    expect(await tags(frontend.encodeQuery('copy t from stdin'), copyData('9\n'), COPY_DONE)).toContain('C COPY 1\0');
    await killPrimaryAndFailOver();
    expect(await tags(frontend.encodeQuery('insert into t values (10)'))).toEqual(['C INSERT 0 1\0']);
    expect(await tags(frontend.encodeQuery('commit'))).toEqual(['C COMMIT\0']);
    expect((await rowsOnNewPrimary()).slice(0, 5)).toEqual([7, 8, 9, 10, 100]);
    c.socket.destroy();
  });

  test('fails with 40001 if the replay returns different results', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (7)', 'select clock_timestamp()']);
    await killPrimaryAndFailOver();
    expect(
      await runStatements(c, ['select 1', 'rollback and chain', 'insert into t values (7)', 'rollback', 'select 2']),
    ).toEqual([
      expect.stringMatching(/^40001 .* E$/),
      'ROLLBACK [] T',
      'INSERT [] T',
      'ROLLBACK [] I',
      'SELECT [[2]] I',
    ]);
    expect(await rowsOnNewPrimary()).not.toContain(7);
  });

  test.each([
    ['commit', /^40001 .* I$/],
    ['!commit', /^40001 .* I$/],
    ['rollback', /^ROLLBACK \[\] I$/],
  ])('ends with its %s even if it cannot be replayed', async (end, outcome) => {
    const c = await connectClient(fixture);
    await runStatements(c, ['begin', 'insert into t values (100)']);
    await killPrimaryAndFailOver();
    expect(await runStatements(c, [end])).toEqual([expect.stringMatching(outcome)]);
    expect(await runStatements(c, ['begin', 'select 2'])).toEqual(['BEGIN [] T', 'SELECT [[2]] T']);
  });

  test('does not commit again what an earlier part of its opening query string committed', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, [
      "begin; insert into post (title) values ('once'); commit; begin; insert into t values (7)",
    ]);
    await waitForReplicaCatchUp(fixture);
    await killPrimaryAndFailOver();
    await runStatements(c, ['select 1', 'rollback']);
    expect(await sql(n2, 'SELECT title FROM post')).toEqual([{ title: 'once' }]);
  });

  test('commits nothing if its opening query string fails before BEGIN on the new primary', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, ['insert into t values (100); begin', 'insert into t values (7)']);
    await killPrimaryAndFailOver();
    expect(await runStatements(c, ['commit'])).toEqual([expect.stringMatching(/^40001 /)]);
    const busy = "SELECT FROM pg_stat_activity WHERE usename = 'postgres' AND query LIKE 'insert%'";
    await until('its connection has ended', async () => (await sql(n2, busy)).length === 0);
    expect(await rowsOnNewPrimary()).not.toContain(7);
  });

  test('is rolled back if an irreversible statement was pipelined behind the statement in flight', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.encodeQuery('begin'), frontend.encodeQuery('insert into t values (7)'));
    await c.untilReady(2);
    c.send(
      frontend.encodeQuery(`select from ${sleepOnlyOn(fixture.primary)}`),
      frontend.encodeQuery("select pg_logical_emit_message(false, 'a', 'b')"),
    );
    await waitForSleepingQueries([fixture.primary]);
    // The old primary is still running and may yet execute the second statement.
    await failOverTo(fixture, n2, n3);
    expect(messageTypes(await c.untilReady(2))).toBe('EZEZ');
  });

  test('is not replayed if an irreversible statement was pipelined behind its end', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.encodeQuery('begin'), frontend.encodeQuery('insert into t values (7)'));
    await c.untilReady(2);
    const texts = [
      `select from ${sleepOnlyOn(fixture.primary)}`,
      'rollback',
      "begin; select pg_logical_emit_message(false, 'a', 'b'); rollback",
    ];
    c.send(...texts.map(text => frontend.encodeQuery(text)));
    await waitForSleepingQueries([fixture.primary]);
    await failOverTo(fixture, n2, n3);
    expect(messageTypes(await c.untilReady(3))).toBe('EZCZEZ');
  });

  test.each([
    ['rollback', '[]'],
    ['commit', '[["news"]]'],
  ])('applies its LISTEN only on commit (%s)', async (end, channels) => {
    const c = await connectClient(fixture);
    await waitForCatalog(c);
    await runStatements(c, ['begin', 'listen news']);
    await killPrimaryAndFailOver();
    expect((await runStatements(c, [end, 'select pg_listening_channels()']))[1]).toBe(`SELECT ${channels} I`);
  });

  test('is rolled back if it had an irreversible side effect', async () => {
    const c = await connectClient(fixture);
    await runStatements(c, [
      'begin',
      "select pg_logical_emit_message(false, 'a', 'b') is null",
      'insert into t values (7)',
    ]);
    await killPrimaryAndFailOver();
    expect(await runStatements(c, ['select 1', 'rollback'])).toEqual([
      expect.stringMatching(/^57P01 .* E$/),
      'ROLLBACK [] I',
    ]);
  });
});

test('a read in flight on the lost primary is retried on the new one, even with continuity off', async () => {
  const c = await connectClient(fixture);
  await runStatements(c, ["set understudy.continuity = 'off'", "set understudy.route = 'primary'"]);
  const outcome = runStatements(c, [`select 1 from ${sleepOnlyOn(fixture.primary)}`]);
  await waitForSleepingQueries([fixture.primary]);
  await killPrimaryAndFailOver();
  expect(await outcome).toEqual(['SELECT [[1]] I']);
});

test('a query whose backend is killed is not retried, but other queries on that server are', async () => {
  const [victim, bystander] = [await connectClient(fixture), await connectClient(fixture)];
  // Route both clients to one replica, so that a retry would go to the other.
  const fullTopology = fixture.topology.current();
  fixture.topology.set({ ...fullTopology, replicas: fullTopology.replicas.filter(({ id }) => id === n2.id) });
  const killed = runStatements(victim, ['select 1 from pg_sleep(30)', 'select 2']);
  const waiting = runStatements(bystander, [`select 3 from ${sleepOnlyOn(n2)}`]);
  await waitForSleepingQueries([n2], 2);
  const [victimBackend] = await sql(
    n2,
    "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%sleep(30)%'",
  );
  fixture.topology.set(fullTopology);
  process.kill(Number(victimBackend?.['pid']), 'SIGKILL');
  expect(await killed).toEqual([expect.stringMatching(/^57P02 .* I$/), 'SELECT [[2]] I']);
  expect(await waiting).toEqual(['SELECT [[3]] I']);
});
