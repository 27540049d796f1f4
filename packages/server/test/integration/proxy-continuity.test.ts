import { once } from 'node:events';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { describe, expect, test } from 'vitest';
import { answersOf } from './beside-plain.ts';
import { failOverTo, replicasCaughtUp, sleepOn, whenAsleep } from './failing-over.ts';
import { shape, WireClient } from '../support/wire-client.ts';
import { COPY_DONE, copyData } from './exchanges.ts';
import { connect, CREDENTIALS, eventually, sql } from './postgres-fixture.ts';
import { client, openTopology } from './proxy-fixture.ts';
import {
  definitionsKnown,
  lose,
  n2,
  n3,
  on,
  rows,
  run,
  types,
  useClusterToLose,
  waitForNoReplica,
  withholdDefinitions,
} from './cluster-to-lose.ts';

useClusterToLose();

test('a transaction aborted by a failed read is still aborted on the new primary', async () => {
  const c = await client(on);
  await definitionsKnown(c);
  await answersOf(c, ['begin', 'select i from t', 'select 1 / (select count(*) from t)']);
  await lose();
  const [insert, commit] = await answersOf(c, ['insert into t values (1)', 'commit']);
  expect([insert, commit]).toEqual([expect.stringContaining('25P02'), expect.stringContaining('ROLLBACK')]);
  expect(await rows()).not.toContain(1);
});

test('sequence values in committed rows are not reissued by the new primary, even in a database created from a used template', async () => {
  const insert = "INSERT INTO orders (item) VALUES ('a') RETURNING id";
  await sql(on.primary, 'CREATE DATABASE shop');
  await sql(on.primary, 'CREATE TABLE orders (id serial PRIMARY KEY, item text)', 'shop');
  await sql(on.primary, insert, 'shop');
  await sql(on.primary, 'CREATE DATABASE tenant TEMPLATE shop');
  expect(await sql(on.primary, insert, 'tenant')).toEqual([{ id: 2 }]);
  await replicasCaughtUp(on);
  await lose();
  expect(await sql(n2, insert, 'tenant')).toHaveLength(1);
});

test('reads of new relations that are lost with the primary are retried, unless they turn out to write', async () => {
  await waitForNoReplica();
  const [reader, writer] = [await client(on), await client(on)];
  await definitionsKnown(reader);
  await withholdDefinitions();
  await sql(
    on.primary,
    `CREATE TABLE fresh AS SELECT 1 AS i;
     CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i';
     CREATE UNLOGGED TABLE scratch AS SELECT 1;
     CREATE VIEW adding AS SELECT adds() FROM fresh`,
  );
  await replicasCaughtUp(on);
  await (await connect(on.primary)).query('BEGIN; LOCK fresh');
  const told = Promise.all([answersOf(reader, ['table fresh']), answersOf(writer, ['select * from scratch, pg_locks, adding'])]);
  await eventually(async () => (await sql(on.primary, 'SELECT 1 AS one FROM pg_locks WHERE NOT granted')).length === 2, 'both wait');
  await failOverTo(on, n2, n3);
  expect(await told).toEqual([['SELECT [[1]] I'], [expect.stringMatching(/^08007 /)]]);
});

test('a listening client that cannot log in to the new primary gets the login error', async () => {
  await sql(on.primary, "CREATE ROLE hearer LOGIN PASSWORD 'pw'");
  const c = await client(on, { user: 'hearer', password: 'pw' });
  await answersOf(c, ['listen news', 'select 1']);
  const ended = once(c, 'error');
  await sql(on.primary, 'ALTER ROLE hearer NOLOGIN');
  await replicasCaughtUp(on);
  await lose();
  expect(await ended).toMatchObject([{ code: '28000' }]);
});

test('a DO block that has committed part of its work is not retried', async () => {
  const c = await client(on);
  await definitionsKnown(c);
  const told = answersOf(c, [`do $$ begin insert into t select count(*) from t; commit; perform ${sleepOn(on.primary)}; end $$`]);
  await whenAsleep([on.primary]);
  await replicasCaughtUp(on);
  await on.primary.server.stop(60_000);
  await failOverTo(on, n2, n3);
  expect([await told, await rows()]).toEqual([[expect.stringMatching(/^08007 /)], [0]]);
});

test('a transaction whose functions had external side effects is not replayed', async () => {
  const bodies = ['PERFORM pg_cancel_backend(0)', "COPY t TO PROGRAM 'cat'", "PERFORM lo_export(7, '/dev/null')"];
  await sql(on.primary, 'SELECT lo_create(7)');
  for (const [i, body] of bodies.entries())
    await sql(
      on.primary,
      `CREATE FUNCTION acts${i}() RETURNS void LANGUAGE plpgsql SET client_min_messages = error AS $$ BEGIN ${body}; END $$`,
    );
  await replicasCaughtUp(on);
  const clients = await Promise.all(bodies.map(() => client(on)));
  for (const [i, c] of clients.entries()) {
    await definitionsKnown(c);
    expect(await answersOf(c, ['begin', `select acts${i}()`])).toEqual(['BEGIN [] T', 'SELECT [[""]] T']);
  }
  await lose();
  const told = await Promise.all(clients.map(c => answersOf(c, ['insert into post default values'])));
  expect(told.flat()).toEqual(bodies.map(() => expect.stringMatching(/^57P01 /)));
});

test('responses stay in order when more requests are pipelined behind reads that must be retried', async () => {
  await sql(on.primary, "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i'");
  await replicasCaughtUp(on);
  const other = await client(on);
  await definitionsKnown(other);
  const holders = await Promise.all([n2, n3].map(replica => connect(replica)));
  for (const holder of holders) await holder.query('SELECT pg_advisory_lock(1)');
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser, { 'understudy.consistency': 'eventual' });
  const read = (what: string): Buffer => frontend.query(`/* understudy:replica */ select ${what}`);
  await sql(on.primary, "CREATE FUNCTION waits() RETURNS int LANGUAGE sql AS 'SELECT 8 FROM pg_advisory_xact_lock(1)'");
  await replicasCaughtUp(on);
  c.send(read('adds()'), read('waits()'));
  const waiting = () => Promise.all([n2, n3].map(replica => sql(replica, 'SELECT FROM pg_locks WHERE NOT granted')));
  await eventually(async () => (await waiting()).flat().length, 'the second waits');
  await other.query('select 1');
  c.send(read('9'));
  await other.query('select 1');
  for (const holder of holders) await holder.end();
  const answers = (await c.untilReady(3)).filter(({ type }) => type === 'D');
  expect(answers.map(row => shape(row).at(-1))).toEqual(['7', '8', '9']);
});

test('a very long batch is one transaction, with a response for each row', async () => {
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  const runs = Array.from({ length: 40_000 }, (_, i) => Buffer.concat([frontend.bind('', 's', [String(i)]), frontend.execute()]));
  c.send(frontend.parse('s', 'insert into t values ($1)'), Buffer.concat(runs), frontend.SYNC);
  expect((await c.untilReady()).filter(({ type }) => type === 'C')).toHaveLength(runs.length);
  expect(await sql(on.primary, 'SELECT count(*)::int AS n FROM t GROUP BY xmin::text')).toEqual([{ n: runs.length }]);
});

test('a write from a client that disconnected without a Sync is not committed by the next client', async () => {
  const next = await client(on);
  await definitionsKnown(next);
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  c.send(run('insert into t values (7)'), frontend.FLUSH);
  await c.until('C');
  await c.end();
  await next.query('insert into t values (8)');
  expect(await sql(on.primary, 'TABLE t')).toEqual([{ i: 8 }]);
});

test('a write pipelined behind a SET is retried with that setting', async () => {
  await definitionsKnown(await client(on));
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  c.send(
    frontend.query('set geqo_effort = 7'),
    run(`insert into t select current_setting('geqo_effort')::int from ${sleepOn(on.primary)}`),
    frontend.SYNC,
  );
  await whenAsleep([on.primary]);
  await lose();
  expect([types(await c.untilReady(2)), (await rows())[0]]).toEqual(['CZ12CZ', 7]);
});

test('a request that the router handles itself, or one with a SET and a COPY, may send its Sync later', async () => {
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  c.send(run("set understudy.route = 'primary'"), frontend.FLUSH);
  await c.until('C');
  c.send(frontend.SYNC, frontend.query('select 1'));
  expect(types(await c.untilReady(2))).toBe('ZTDCZ');
  c.send(run('set geqo = off'), run('copy t from stdin'), frontend.SYNC, copyData('7\n'), COPY_DONE, frontend.SYNC);
  expect(types(await c.untilReady())).toBe('12C12GCZ');
});

test('a write is not executed when an earlier read in its request is lost with a replica', async () => {
  await definitionsKnown(await client(on));
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser, { 'understudy.consistency': 'eventual' });
  c.send(run('/* understudy:replica */ select pg_sleep(100)'), frontend.FLUSH);
  await whenAsleep([n2, n3]);
  c.send(run('insert into t values (7)'), frontend.SYNC);
  await client(on);
  for (const replica of [n2, n3]) await replica.server.fence();
  expect([types(await c.untilReady()).replaceAll('N', ''), await sql(on.primary, 'TABLE t')]).toEqual(['EZ', []]);
});

describe('an open transaction whose primary is lost', () => {
  test('continues although the router still waits for a catalog query on the old primary', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    await withholdDefinitions();
    await c.query('CREATE TABLE fresh (i int)');
    await replicasCaughtUp(on);
    await answersOf(c, ['begin', 'insert into fresh values (1)']);
    await failOverTo(on, n2, n3);
    await c.query('COMMIT');
    expect(await sql(n2, 'TABLE fresh')).toEqual([{ i: 1 }]);
  });

  test('continues on the new primary, and takes effect exactly once', async () => {
    const c = await client(on);
    await c.query('BEGIN');
    expect((await c.query('INSERT INTO t VALUES ($1) RETURNING i', [7])).rows).toEqual([{ i: 7 }]);
    await replicasCaughtUp(on);
    await lose();
    expect(await answersOf(c, ['insert into t values (8)', 'commit'])).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect(await rows()).toEqual([7, 8, 100, 101, 102, 103, 104]);
    await eventually(async () => on.events.find(({ kind }) => kind === 'interrupted') ?? null, 'it is told');
    expect(on.events.find(({ kind }) => kind === 'interrupted')).toMatchObject({ term: 2, counts: { 'carried-over': 1 } });
  });

  test.each(['', '!'])('continues when its next statement was in flight (%s)', async extended => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)']);
    const slow = answersOf(c, [`${extended}insert into t select 8 from ${sleepOn(on.primary)}`, 'commit']);
    await whenAsleep([on.primary]);
    await lose();
    expect(await slow).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect((await rows()).slice(0, 2)).toEqual([7, 8]);
  });

  test.each([
    ['one text', (insert: string) => [frontend.query(`begin; set local geqo = off; ${insert}`)], 'CCCZ'],
    ['one group', (insert: string) => [run('begin'), run(insert), frontend.SYNC], '12C12CZ'],
  ])('continues when its first statement was in flight together with BEGIN, as %s', async (_, messagesOf, told) => {
    await definitionsKnown(await client(on));
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(...messagesOf(`insert into t select 8 from ${sleepOn(on.primary)}`), frontend.query('select 1'));
    await whenAsleep([on.primary]);
    await lose();
    expect(types(await c.untilReady(2))).toBe(`${told}TDCZ`);
    c.send(frontend.query('commit'));
    expect([types(await c.untilReady()), (await rows()).filter(i => i === 8)]).toEqual(['CZ', [8]]);
  });

  test('is rolled back if an irreversible statement was in flight together with BEGIN', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    const told = answersOf(c, [`begin; select pg_cancel_backend(0); insert into t select 8 from ${sleepOn(on.primary)}`]);
    await whenAsleep([on.primary]);
    await lose();
    expect(await told).toEqual([expect.stringMatching(/^57P01 /)]);
  });

  test('continues when its next statement was described on the old primary', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await c.untilReady(2);
    c.send(
      frontend.parse('s', 'insert into t values (8) returning i'),
      frontend.describe({ kind: 'statement', name: 's' }),
      frontend.FLUSH,
    );
    await c.until('T');
    await replicasCaughtUp(on);
    await lose();
    c.send(frontend.bind('', 's'), frontend.execute(), frontend.SYNC, frontend.query('commit'));
    expect((await c.untilReady(2)).map(({ type }) => type).join('')).toBe('2DCZCZ');
    expect((await rows()).slice(0, 2)).toEqual([7, 8]);
    c.socket.destroy();
  });

  test('continues on a third primary when the second is lost during the replay', async () => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)']);
    await on.primary.server.fence();
    const topology = await failOverTo(on, n2, n3, async () => {
      const other = await connect(n2);
      await other.query('begin; lock table t');
    });
    const told = answersOf(c, ['insert into t values (8)', 'commit']);
    await eventually(
      async () => (await sql(n2, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event_type = 'Lock'")).length === 1,
      'it is done again',
    );
    await n2.server.fence();
    await n3.server.isolate(5_000);
    await n3.server.setSynchronousNames({ kind: 'none' }, 60_000);
    const { timeline, switchLsn } = await n3.server.promote(null, 60_000);
    on.topology.set(openTopology(3, n3, [], timeline, [...topology.history, { timeline: timeline - 1, endLsn: switchLsn }]));
    expect(await told).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect(await sql(n3, 'SELECT i FROM t ORDER BY i')).toEqual([{ i: 7 }, { i: 8 }]);
  });

  test('keeps the sequence values of its new rows', async () => {
    const c = await client(on);
    await c.query('INSERT INTO post (title) VALUES ($1)', ['before']);
    await c.query('BEGIN');
    const insert = async (text: string, ...values: unknown[]): Promise<unknown[]> => (await c.query(text, values)).rows;
    expect(await insert('INSERT INTO post (title, "byWhom") VALUES ($1, $2) RETURNING id', 'a', 'me')).toEqual([{ id: 2 }]);
    expect(await insert("insert into post (id, title) values (default, 'b'), (default, 'c') returning post.id, title")).toEqual([
      { id: 3, title: 'b' },
      { id: 4, title: 'c' },
    ]);
    const named = { name: 'note', text: 'INSERT INTO note (post) VALUES ($1) RETURNING id', values: [3] };
    expect((await c.query(named)).rows).toEqual([{ id: '1' }]);
    expect((await c.query(named)).rows).toEqual([{ id: '2' }]);
    expect(await insert('insert into post default values returning id')).toEqual([{ id: 5 }]);
    await replicasCaughtUp(on);
    await lose();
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
      await sql(n2, 'SELECT count(*)::int AS notes, count(DISTINCT id)::int AS numbers, min(id)::int AS first FROM note WHERE post = 3'),
    ).toEqual([{ notes: 3, numbers: 3, first: 1 }]);
    // Later inserts get unused sequence values.
    const next = await c.query('INSERT INTO post (title) VALUES ($1) RETURNING id > 5 AS new', ['after']);
    expect(next.rows).toEqual([{ new: true }]);
  });

  test('keeps its sequence values when concurrent transactions are replayed too, and the new primary has seen none of the values', async () => {
    const clients = await Promise.all(Array.from({ length: 8 }, () => client(on)));
    for (const replica of on.replicas) await replica.server.isolate(5_000);
    const ids: number[] = [];
    for (const c of clients.toReversed()) {
      await c.query('BEGIN');
      ids.push((await c.query<{ id: number }>("INSERT INTO post (title) VALUES ('at once') RETURNING id")).rows[0]!.id);
    }
    // The table lock makes all replays reach their sequence values at the same time.
    await on.primary.server.fence();
    let other: pg.Client | null = null;
    await failOverTo(on, n2, n3, async () => {
      other = await connect(n2);
      await other.query('begin; lock table post');
    });
    const committed = Promise.all(clients.map(c => c.query('COMMIT')));
    const waiting = "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    await eventually(async () => (await sql(n2, waiting)).length === clients.length, 'all wait');
    await other!.query('rollback');
    await committed;
    const found = await sql(n2, "SELECT id FROM post WHERE title = 'at once' ORDER BY id");
    expect(found.map(({ id }) => id)).toEqual(ids);
  });

  test('keeps a sequence value that the new primary never saw, although other clients drew values there first', async () => {
    const c = await client(on);
    // PostgreSQL logs this many sequence values ahead, so the next value needs a new WAL record, which the replicas will not receive.
    await c.query("INSERT INTO post (title) SELECT 'before' FROM generate_series(1, 33)");
    await replicasCaughtUp(on);
    for (const replica of on.replicas) await replica.server.isolate(5_000);
    await c.query('BEGIN');
    expect((await c.query("INSERT INTO post (title) VALUES ('told') RETURNING id")).rows).toEqual([{ id: 34 }]);
    await on.primary.server.fence();
    await failOverTo(on, n2, n3, () => sql(n2, "INSERT INTO post (title) SELECT 'other' FROM generate_series(1, 20)"));
    await c.query('COMMIT');
    expect(await sql(n2, "SELECT id FROM post WHERE title = 'told'")).toEqual([{ id: 34 }]);
  });

  test('continues with the data of a COPY FROM', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    const tags = async (...send: Buffer[]): Promise<string[]> => {
      c.send(...send);
      return (await c.untilReady())
        .filter(({ type }) => 'CEG'.includes(type))
        .map(({ type, frame }) => `${type} ${frame.toString('latin1', 5)}`);
    };
    await tags(frontend.query('begin'));
    c.send(frontend.query('copy t from stdin'));
    await c.until('G');
    c.send(copyData('7\n'));
    expect(await tags(copyData('8\n'), COPY_DONE)).toEqual(['C COPY 2\0']);
    expect(await tags(frontend.query('copy t from stdin'), copyData('9\n'), COPY_DONE)).toContain('C COPY 1\0');
    await lose();
    expect(await tags(frontend.query('insert into t values (10)'))).toEqual(['C INSERT 0 1\0']);
    expect(await tags(frontend.query('commit'))).toEqual(['C COMMIT\0']);
    expect((await rows()).slice(0, 5)).toEqual([7, 8, 9, 10, 100]);
    c.socket.destroy();
  });

  test('fails with 40001 if the replay returns different results', async () => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)', 'select clock_timestamp()']);
    await lose();
    expect(await answersOf(c, ['select 1', 'rollback and chain', 'insert into t values (7)', 'rollback', 'select 2'])).toEqual([
      expect.stringMatching(/^40001 .* E$/),
      'ROLLBACK [] T',
      'INSERT [] T',
      'ROLLBACK [] I',
      'SELECT [[2]] I',
    ]);
    expect(await rows()).not.toContain(7);
  });

  test.each([
    ['commit', /^40001 .* I$/],
    ['!commit', /^40001 .* I$/],
    ['rollback', /^ROLLBACK \[\] I$/],
  ])('ends with its %s even if it cannot be replayed', async (end, told) => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (100)']);
    await lose();
    expect(await answersOf(c, [end, 'select 2'])).toEqual([expect.stringMatching(told), 'SELECT [[2]] I']);
  });

  test('does not commit again what an earlier part of its opening query string committed', async () => {
    const c = await client(on);
    await answersOf(c, ["begin; insert into post (title) values ('once'); commit; begin; insert into t values (7)"]);
    await replicasCaughtUp(on);
    await lose();
    await answersOf(c, ['select 1', 'rollback']);
    expect(await sql(n2, 'SELECT title FROM post')).toEqual([{ title: 'once' }]);
  });

  test('commits nothing if its opening query string fails before BEGIN on the new primary', async () => {
    const c = await client(on);
    await answersOf(c, ['insert into t values (100); begin', 'insert into t values (7)']);
    await lose();
    expect(await answersOf(c, ['commit'])).toEqual([expect.stringMatching(/^40001 /)]);
    const busy = "SELECT FROM pg_stat_activity WHERE usename = 'postgres' AND query LIKE 'insert%'";
    await eventually(async () => (await sql(n2, busy)).length === 0, 'its connection has ended');
    expect(await rows()).not.toContain(7);
  });

  test('is rolled back if an irreversible statement was pipelined behind the statement in flight', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await c.untilReady(2);
    c.send(frontend.query(`select from ${sleepOn(on.primary)}`), frontend.query("select pg_logical_emit_message(false, 'a', 'b')"));
    await whenAsleep([on.primary]);
    // The old primary is still running and may yet execute the second statement.
    await failOverTo(on, n2, n3);
    expect(types(await c.untilReady(2))).toBe('EZEZ');
  });

  test('is not replayed if an irreversible statement was pipelined behind its end', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await c.untilReady(2);
    const texts = [`select from ${sleepOn(on.primary)}`, 'rollback', "begin; select pg_logical_emit_message(false, 'a', 'b'); rollback"];
    c.send(...texts.map(text => frontend.query(text)));
    await whenAsleep([on.primary]);
    await failOverTo(on, n2, n3);
    expect(types(await c.untilReady(3))).toBe('EZEZEZ');
  });

  test('keeps its client listening when its UNLISTEN is rolled back', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['listen news', 'begin', 'unlisten news']);
    await lose();
    expect(await answersOf(c, ['rollback', 'select pg_listening_channels()'])).toEqual(['ROLLBACK [] I', 'SELECT [["news"]] I']);
  });

  test.each([
    ['rollback', '[]'],
    ['commit', '[["news"]]'],
  ])('applies its LISTEN only on commit (%s)', async (end, channels) => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['begin', 'listen news']);
    await lose();
    expect((await answersOf(c, [end, 'select pg_listening_channels()']))[1]).toBe(`SELECT ${channels} I`);
  });

  test('is rolled back if it had an irreversible side effect', async () => {
    const c = await client(on);
    await answersOf(c, ['begin', "select pg_logical_emit_message(false, 'a', 'b') is null", 'insert into t values (7)']);
    await lose();
    expect(await answersOf(c, ['select 1', 'rollback'])).toEqual([expect.stringMatching(/^57P01 .* E$/), 'ROLLBACK [] I']);
  });
});

test('a read in flight on the lost primary is retried on the new one, even with continuity off', async () => {
  const c = await client(on);
  await answersOf(c, ["set understudy.continuity = 'off'", "set understudy.route = 'primary'"]);
  const told = answersOf(c, [`select 1 from ${sleepOn(on.primary)}`]);
  await whenAsleep([on.primary]);
  await lose();
  expect(await told).toEqual(['SELECT [[1]] I']);
});

test('a query whose backend is killed is not retried, but other queries on that server are', async () => {
  const [greedy, bystander] = [await client(on), await client(on)];
  // Route both clients to one replica, so that a retry would go to the other.
  const whole = on.topology.current();
  on.topology.set({ ...whole, replicas: whole.replicas.filter(({ id }) => id === n2.id) });
  const killed = answersOf(greedy, ['select 1 from pg_sleep(30)', 'select 2']);
  const waiting = answersOf(bystander, [`select 3 from ${sleepOn(n2)}`]);
  await whenAsleep([n2], 2);
  const [ofGreedy] = await sql(n2, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%sleep(30)%'");
  on.topology.set(whole);
  process.kill(Number(ofGreedy?.['pid']), 'SIGKILL');
  expect(await killed).toEqual([expect.stringMatching(/^57P02 .* I$/), 'SELECT [[2]] I']);
  expect(await waiting).toEqual(['SELECT [[3]] I']);
});
