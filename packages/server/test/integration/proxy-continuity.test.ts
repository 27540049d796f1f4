import { once } from 'node:events';
import { Socket } from 'node:net';
import { frontend } from '@understudy/wire';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { answersOf } from './beside-plain.ts';
import { failOverTo, replicasCaughtUp, sleepOn, whenAsleep } from './failing-over.ts';
import { type Received, shape, WireClient } from '../support/wire-client.ts';
import { COPY_DONE, copyData } from './exchanges.ts';
import { connect, CREDENTIALS, eventually, type Member, sql } from './postgres-fixture.ts';
import { client, lastRoute, openProxyOn, openTopology, optionsWith, type ProxyBench } from './proxy-fixture.ts';
import { StoppedCluster } from './stopped-cluster.ts';

const OPTIONS = { holdTimeoutMs: 20_000 };

let stopped: StoppedCluster;
let on: ProxyBench;
let n2: Member;
let n3: Member;

beforeAll(async () => {
  stopped = await StoppedCluster.make(2, async primary => {
    await sql(primary, 'CREATE TABLE t (i int PRIMARY KEY)');
    await sql(primary, 'CREATE TABLE post (id serial PRIMARY KEY, title text, "byWhom" text)');
    await sql(
      primary,
      'CREATE TABLE note (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, post int REFERENCES post, at timestamptz DEFAULT now())',
    );
  });
});
afterAll(() => stopped?.close());

beforeEach(async () => {
  on = await openProxyOn(await stopped.open(), OPTIONS);
  [n2, n3] = on.replicas as [Member, Member];
});

afterEach(() => on?.close());

const rows = async (): Promise<unknown[]> => (await sql(n2, 'SELECT i FROM t ORDER BY i')).map(row => row['i']);

/** The primary dies; others write on the next one before any router hears of it, and are given the IDs that the old one gave out last. */
async function lose(): Promise<void> {
  await on.primary.server.fence();
  await failOverTo(on, n2, n3, async () => {
    for (let i = 100; i < 105; i++) await sql(n2, `INSERT INTO t VALUES (${i})`);
  });
}

/** The router has read the definitions of the database: before that a change sent as plain text may be several. */
async function definitionsKnown(c: pg.Client): Promise<void> {
  await eventually(async () => {
    await c.query('select i from t');
    return !(await lastRoute(c)).startsWith(on.primary.id);
  }, 'a read goes to a replica');
}

/** This primary tells the router nothing more of its catalogue. */
async function withholdDefinitions(): Promise<void> {
  const asking = "SELECT pid FROM pg_stat_activity WHERE usename = 'understudy_router' AND datname = 'postgres' AND state = 'idle'";
  const { pid } = await eventually(async () => (await sql(on.primary, asking))[0], 'its connection is idle');
  process.kill(Number(pid), 'SIGSTOP');
}

/** For a read that no replica will be fresh enough for. */
const waitForNoReplica = (): Promise<void> => on.proxy.reload(optionsWith({ ...OPTIONS, freshWaitMs: 20 }));

test('a transaction that a read has failed is still failed at the next primary', async () => {
  const c = await client(on);
  await definitionsKnown(c);
  await answersOf(c, ['begin', 'select i from t', 'select 1 / (select count(*) from t)']);
  await lose();
  const [insert, commit] = await answersOf(c, ['insert into t values (1)', 'commit']);
  expect([insert, commit]).toEqual([expect.stringContaining('25P02'), expect.stringContaining('ROLLBACK')]);
  expect(await rows()).not.toContain(1);
});

test('numbers in committed rows are not given out again by the next primary, also in a database that was made from a used one', async () => {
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

test('reads of new relations that are lost with the primary are run again, unless they turn out to write', async () => {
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

test('a listener who may not log in to the next primary is told so', async () => {
  await sql(on.primary, "CREATE ROLE hearer LOGIN PASSWORD 'pw'");
  const c = await client(on, { user: 'hearer', password: 'pw' });
  await answersOf(c, ['listen news', 'select 1']);
  const ended = once(c, 'error');
  await sql(on.primary, 'ALTER ROLE hearer NOLOGIN');
  await replicasCaughtUp(on);
  await lose();
  expect(await ended).toMatchObject([{ code: '28000' }]);
});

test('a block of code that has committed a part of its work is not run again', async () => {
  const c = await client(on);
  await definitionsKnown(c);
  const told = answersOf(c, [`do $$ begin insert into t select count(*) from t; commit; perform ${sleepOn(on.primary)}; end $$`]);
  await whenAsleep([on.primary]);
  await replicasCaughtUp(on);
  await on.primary.server.stop(60_000);
  await failOverTo(on, n2, n3);
  expect([await told, await rows()]).toEqual([[expect.stringMatching(/^08007 /)], [0]]);
});

test('answers keep their order when more is sent behind reads that must be run again', async () => {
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

test('a very long batch is one transaction, with an answer for each row', async () => {
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  const runs = Array.from({ length: 40_000 }, (_, i) => Buffer.concat([frontend.bind('', 's', [String(i)]), frontend.execute()]));
  c.send(frontend.parse('s', 'insert into t values ($1)'), Buffer.concat(runs), frontend.SYNC);
  expect((await c.untilReady()).filter(({ type }) => type === 'C')).toHaveLength(runs.length);
  expect(await sql(on.primary, 'SELECT count(*)::int AS n FROM t GROUP BY xmin::text')).toEqual([{ n: runs.length }]);
});

const run = (text: string): Buffer => Buffer.concat([frontend.parse('', text), frontend.bind('', ''), frontend.execute()]);
const types = (answers: readonly Received[]): string => answers.map(({ type }) => type).join('');

test('what a client has written before it left without a Sync is not committed by the next one', async () => {
  const next = await client(on);
  await definitionsKnown(next);
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  c.send(run('insert into t values (7)'), frontend.FLUSH);
  await c.until('C');
  await c.end();
  await next.query('insert into t values (8)');
  expect(await sql(on.primary, 'TABLE t')).toEqual([{ i: 8 }]);
});

test('a write that was sent right behind a SET is done again under it', async () => {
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

test('a group that the router answers, or one with a SET and a COPY, may have its Sync later', async () => {
  const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
  c.send(run("set understudy.route = 'primary'"), frontend.FLUSH);
  await c.until('C');
  c.send(frontend.SYNC, frontend.query('select 1'));
  expect(types(await c.untilReady(2))).toBe('ZTDCZ');
  c.send(run('set geqo = off'), run('copy t from stdin'), frontend.SYNC, copyData('7\n'), COPY_DONE, frontend.SYNC);
  expect(types(await c.untilReady())).toBe('12C12GCZ');
});

test('a write behind a read of its group that is lost with a replica is not done', async () => {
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
  test('goes on though the router still waits for that one to answer a question about the catalogue', async () => {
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

  test('goes on at the next one, and has happened once', async () => {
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

  test.each(['', '!'])('goes on when its next statement was under way (%s)', async extended => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)']);
    const slow = answersOf(c, [`${extended}insert into t select 8 from ${sleepOn(on.primary)}`, 'commit']);
    await whenAsleep([on.primary]);
    await lose();
    expect(await slow).toEqual(['INSERT [] T', 'COMMIT [] I']);
    expect((await rows()).slice(0, 2)).toEqual([7, 8]);
  });

  test('goes on when the columns of its next statement had been asked for on the lost one', async () => {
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

  test('goes on at the one after the next, which is lost while the transaction is done again there', async () => {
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

  test('goes on with the numbers that its new rows were given', async () => {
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
    // Whoever comes next gets numbers that nobody has.
    const next = await c.query('INSERT INTO post (title) VALUES ($1) RETURNING id > 5 AS new', ['after']);
    expect(next.rows).toEqual([{ new: true }]);
  });

  test('goes on with its numbers beside others that were given theirs at the same time, where the next one has heard of none', async () => {
    const clients = await Promise.all(Array.from({ length: 8 }, () => client(on)));
    for (const replica of on.replicas) await replica.server.isolate(5_000);
    const ids: number[] = [];
    for (const c of clients.toReversed()) {
      await c.query('BEGIN');
      ids.push((await c.query<{ id: number }>("INSERT INTO post (title) VALUES ('at once') RETURNING id")).rows[0]!.id);
    }
    // They all come to their numbers at the same moment.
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

  test('goes on with its number although others were given theirs on the next one first, which has not heard of any', async () => {
    const c = await client(on);
    // So many are written to the WAL before the first is given out: the next one is news.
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

  test('goes on with what was copied in', async () => {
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

  test('is to be run again by its client where it was told what does not hold any more', async () => {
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
  ])('is over after its %s, though it cannot go on', async (end, told) => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (100)']);
    await lose();
    expect(await answersOf(c, [end, 'select 2'])).toEqual([expect.stringMatching(told), 'SELECT [[2]] I']);
  });

  test('does not commit once more what the text that began it has committed', async () => {
    const c = await client(on);
    await answersOf(c, ["begin; insert into post (title) values ('once'); commit; begin; insert into t values (7)"]);
    await replicasCaughtUp(on);
    await lose();
    await answersOf(c, ['select 1', 'rollback']);
    expect(await sql(n2, 'SELECT title FROM post')).toEqual([{ title: 'once' }]);
  });

  test('commits nothing where the text that began it fails ahead of its BEGIN at the next one', async () => {
    const c = await client(on);
    await answersOf(c, ['insert into t values (100); begin', 'insert into t values (7)']);
    await lose();
    expect(await answersOf(c, ['commit'])).toEqual([expect.stringMatching(/^40001 /)]);
    const busy = "SELECT FROM pg_stat_activity WHERE usename = 'postgres' AND query LIKE 'insert%'";
    await eventually(async () => (await sql(n2, busy)).length === 0, 'its connection has ended');
    expect(await rows()).not.toContain(7);
  });

  test('is rolled back where what cannot be taken back had been sent behind the statement under way', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await c.untilReady(2);
    c.send(frontend.query(`select from ${sleepOn(on.primary)}`), frontend.query("select pg_logical_emit_message(false, 'a', 'b')"));
    await whenAsleep([on.primary]);
    // The old one lives, and may still come to it.
    await failOverTo(on, n2, n3);
    expect(types(await c.untilReady(2))).toBe('EZEZ');
  });

  test('does not go on where what cannot be taken back had been sent behind its end', async () => {
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await c.untilReady(2);
    const texts = [`select from ${sleepOn(on.primary)}`, 'rollback', "begin; select pg_logical_emit_message(false, 'a', 'b'); rollback"];
    c.send(...texts.map(text => frontend.query(text)));
    await whenAsleep([on.primary]);
    await failOverTo(on, n2, n3);
    expect(types(await c.untilReady(3))).toBe('EZEZEZ');
  });

  test('leaves its client listening when its UNLISTEN is rolled back', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['listen news', 'begin', 'unlisten news']);
    await lose();
    expect(await answersOf(c, ['rollback', 'select pg_listening_channels()'])).toEqual(['ROLLBACK [] I', 'SELECT [["news"]] I']);
  });

  test.each([
    ['rollback', '[]'],
    ['commit', '[["news"]]'],
  ])('has its LISTEN take effect only by a commit (%s)', async (end, channels) => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['begin', 'listen news']);
    await lose();
    expect((await answersOf(c, [end, 'select pg_listening_channels()']))[1]).toBe(`SELECT ${channels} I`);
  });

  test('is rolled back where it did what cannot be taken back', async () => {
    const c = await client(on);
    await answersOf(c, ['begin', "select pg_logical_emit_message(false, 'a', 'b') is null", 'insert into t values (7)']);
    await lose();
    expect(await answersOf(c, ['select 1', 'rollback'])).toEqual([expect.stringMatching(/^57P01 .* E$/), 'ROLLBACK [] I']);
  });
});

test('a read that was under way on the lost primary is answered by the next one, whatever is said of continuity', async () => {
  const c = await client(on);
  await answersOf(c, ["set understudy.continuity = 'off'", "set understudy.route = 'primary'"]);
  const told = answersOf(c, [`select 1 from ${sleepOn(on.primary)}`]);
  await whenAsleep([on.primary]);
  await lose();
  expect(await told).toEqual(['SELECT [[1]] I']);
});

describe('a commit that was on its way', () => {
  /** Nobody acknowledges: the commit waits. With `wal: 'lost'` it does not even reach a replica. */
  async function hang<T>(wal: 'replicated' | 'lost', commit: () => Promise<T>): Promise<{ readonly told: Promise<T> }> {
    if (wal === 'lost') for (const replica of [n2, n3]) await replica.server.isolate(5_000);
    await on.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
    const told = commit();
    await eventually(
      async () => (await sql(on.primary, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event = 'SyncRep'")).length === 1,
      'the commit waits',
    );
    if (wal === 'replicated') await replicasCaughtUp(on);
    return { told };
  }

  test.each(['replicated', 'lost'] as const)('of a transaction, %s, has happened once', async wal => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)']);
    const { told } = await hang(wal, () => answersOf(c, ['commit']));
    await lose();
    expect(await told).toEqual(['COMMIT [] I']);
    expect(await rows()).toEqual([7, 100, 101, 102, 103, 104]);
  });

  test.each([[[]], [['savepoint a', 'unlisten news', 'rollback to a']]])('leaves its client listening (%#)', async undone => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['listen news', 'begin', ...undone, 'insert into t values (7)']);
    const { told } = await hang('replicated', () => answersOf(c, ['commit']));
    await lose();
    expect(await told).toEqual(['COMMIT [] I']);
    expect(await answersOf(c, ['select pg_listening_channels()'])).toEqual(['SELECT [["news"]] I']);
  });

  test('leaves its client listening as before when it turns out to be rolled back', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    await answersOf(c, ['listen news', 'begin', 'unlisten news', 'listen other', 'insert into t values (100)']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    await lose();
    expect(await told).toEqual([expect.stringMatching(/^40001 /)]);
    expect(await answersOf(c, ['select pg_listening_channels()'])).toEqual(['SELECT [["news"]] I']);
  });

  test('which writes only then, by the query of a cursor WITH HOLD, is not told to be there when it is lost', async () => {
    await sql(on.primary, "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING i'");
    const c = await client(on);
    await replicasCaughtUp(on);
    await answersOf(c, ['begin', 'declare kept cursor with hold for select adds()']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    await lose();
    const isThere = (await rows()).includes(7);
    expect([isThere, ...(await told)]).toEqual([false, expect.stringMatching(/^(08007|57P01) /)]);
  });

  /** `far` leads to `t` of the first primary, where its commits wait for replicas or not. */
  const makeForeignTable = (synchronousCommit: 'on' | 'off'): Promise<unknown> =>
    sql(
      on.primary,
      `CREATE EXTENSION postgres_fdw;
       CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '${on.primary.spec.settings.port}', dbname 'postgres',
         options '-c synchronous_commit=${synchronousCommit}');
       CREATE USER MAPPING FOR postgres SERVER far OPTIONS (password ${pg.escapeLiteral(CREDENTIALS.superuser)});
       CREATE FOREIGN TABLE far (i int) SERVER far OPTIONS (table_name 't')`,
    );

  test('which another server has committed its part of is not told to be rolled back', async () => {
    await makeForeignTable('off');
    const c = await client(on);
    await replicasCaughtUp(on);
    await answersOf(c, ['begin', 'insert into far values (7)', 'insert into post default values']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    expect(await sql(on.primary, 'TABLE t')).toEqual([{ i: 7 }]);
    await lose();
    expect(await told).toEqual([expect.stringMatching(/^08007 /)]);
  });

  test('which writes only to a foreign table is not told to be there when it is lost', async () => {
    await makeForeignTable('on');
    const c = await client(on);
    await replicasCaughtUp(on);
    await answersOf(c, ['begin', 'insert into far values (7)']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    await lose();
    expect([await told, (await rows()).includes(7)]).toEqual([[expect.stringMatching(/^08007 /)], false]);
  });

  test.each([
    ["!insert into t values (7) returning set_config('geqo', 'off', false)"],
    ['!insert into t values (7) returning pg_advisory_lock(1)'],
    ['!insert into t values (sets())'],
    ['begin', 'insert into t values (sets())', 'commit'],
  ])('is followed by the news that what it left in the session is lost (%#)', async (...texts) => {
    await sql(on.primary, "CREATE FUNCTION sets() RETURNS int LANGUAGE plpgsql AS 'BEGIN SET geqo = off; RETURN 7; END'");
    await replicasCaughtUp(on);
    const c = await client(on);
    await definitionsKnown(c);
    const { told } = await hang('replicated', () => answersOf(c, texts));
    await lose();
    expect((await told).at(-1)).toMatch(/^(INSERT|COMMIT) /);
    expect(await answersOf(c, ['show geqo'])).toEqual([expect.stringMatching(/^57P01 /)]);
  });

  test('is not taken for the transaction that has its number since the server came back by itself', async () => {
    await waitForNoReplica();
    for (const setting of ['restart_after_crash = on', "wal_writer_delay = '10s'"]) await sql(on.primary, `ALTER SYSTEM SET ${setting}`);
    await sql(on.primary, 'SELECT pg_reload_conf()');
    await sql(
      on.primary,
      `CREATE TABLE slow (i int);
       CREATE FUNCTION waits() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
       CREATE CONSTRAINT TRIGGER waits AFTER INSERT ON slow DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION waits()`,
    );
    const other = await connect(on.primary);
    const pid = (await other.query('SELECT pg_advisory_lock(1), pg_backend_pid() AS pid')).rows[0].pid as number;
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into slow values (7)']);
    const told = answersOf(c, ['commit', 'select 1']);
    await eventually(
      async () => (await sql(on.primary, "SELECT 1 AS one FROM pg_stat_activity WHERE wait_event = 'advisory'")).length === 1,
      'the commit is under way',
    );
    const before = on.topology.current();
    on.topology.set({ ...before, primary: { kind: 'absent', reason: 'nobody asks it yet' } });
    process.kill(pid, 'SIGKILL');
    await eventually(
      async () => (await sql(on.primary, 'INSERT INTO t SELECT generate_series(100, 104)').catch(() => null)) !== null,
      'it is back',
    );
    on.topology.set(before);
    expect(await told).toEqual([expect.stringMatching(/^08007 .* I$/), 'SELECT [[1]] I']);
    expect(await sql(on.primary, 'SELECT i FROM slow')).toEqual([]);
  });

  test.each(['replicated', 'lost'] as const)('of a single statement, %s, has happened once', async wal => {
    const c = await client(on);
    const { told } = await hang(wal, () => c.query('INSERT INTO t VALUES ($1) RETURNING i', [7]));
    await lose();
    expect(await told).toMatchObject({ rowCount: 1, rows: [{ i: 7 }] });
    expect(await rows()).toEqual([7, 100, 101, 102, 103, 104]);
  });

  test.each(['replicated', 'lost'] as const)('of several that were sent one behind the other, %s, have happened once each', async wal => {
    await waitForNoReplica();
    const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
    const tagsOf = async (groups: number): Promise<string[]> => {
      const seen: string[] = [];
      for (let i = 0; i < groups; i++)
        for (const { type, frame } of await c.untilReady()) if ('CE'.includes(type)) seen.push(frame.toString('latin1', 5));
      return seen;
    };
    c.send(frontend.query('begin'), frontend.query('insert into t values (7)'));
    await tagsOf(2);
    const insert = (i: number): Buffer =>
      Buffer.concat([frontend.parse('', `insert into t values (${i})`), frontend.bind('', ''), frontend.execute(), frontend.SYNC]);
    const { told } = await hang(wal, () => {
      c.send(frontend.query('commit'), insert(8), insert(9), frontend.query('select 1'));
      return tagsOf(4);
    });
    await lose();
    expect(await told).toEqual(['COMMIT\0', 'INSERT 0 1\0', 'INSERT 0 1\0', 'SELECT 1\0']);
    expect(await rows()).toEqual([7, 8, 9, 100, 101, 102, 103, 104]);
  });

  test.each(['replicated', 'lost'] as const)(
    'of a statement whose columns its driver had asked for first, %s, has happened once',
    async wal => {
      const c = await WireClient.login(on.port, 'postgres', CREDENTIALS.superuser);
      const describeStatement = frontend.describe({ kind: 'statement', name: 's' });
      c.send(frontend.parse('s', 'insert into t values (7) returning i'), describeStatement, frontend.FLUSH);
      expect((await c.until('T')).map(({ type }) => type).join('')).toBe('1tT');
      const { told } = await hang(wal, async () => {
        c.send(frontend.bind('', 's'), frontend.execute(), frontend.SYNC);
        return (await c.untilReady()).map(({ type }) => type).join('');
      });
      await lose();
      expect(await told).toBe('2DCZ');
      expect(await rows()).toEqual([7, 100, 101, 102, 103, 104]);
      c.socket.destroy();
    },
  );

  test.each(['replicated', 'lost'] as const)('of a single statement sent as plain text, %s, has happened once', async wal => {
    const c = await client(on);
    await definitionsKnown(c);
    const { told } = await hang(wal, () => answersOf(c, ['insert into t values (7) returning i']));
    await lose();
    expect(await told).toEqual(['INSERT [[7]] I']);
    expect(await rows()).toEqual([7, 100, 101, 102, 103, 104]);
  });

  test.each(['', '!'])('of a single statement that was not done yet (%s) is made at the next one', async extended => {
    const c = await client(on);
    await definitionsKnown(c);
    const told = answersOf(c, [`${extended}insert into t select 7 from ${sleepOn(on.primary)} returning i`]);
    await whenAsleep([on.primary]);
    await lose();
    expect(await told).toEqual(['INSERT [[7]] I']);
    expect(await rows()).toEqual([7, 100, 101, 102, 103, 104]);
  });

  test.each(['ends', 'goes on'])(
    'of a single statement that a primary had not begun, since it stood still, is made at the next one (it %s)',
    async then => {
      const c = await client(on);
      await c.query('INSERT INTO t VALUES ($1)', [6]);
      await replicasCaughtUp(on);
      const backends = await sql(on.primary, "SELECT pid FROM pg_stat_activity WHERE usename = 'postgres' AND pid <> pg_backend_pid()");
      for (const { pid } of backends) process.kill(Number(pid), 'SIGSTOP');
      const told = c.query('INSERT INTO t VALUES ($1) RETURNING i', [7]);
      await failOverTo(on, n2, n3);
      if (then === 'goes on') {
        const openAtMs = performance.now();
        // The router must have heard of the next one for a while: only then it is certain that the old one had said nothing before.
        await eventually(async () => performance.now() - openAtMs > 500, 'the next one has been open for long');
        for (const { pid } of backends) process.kill(Number(pid), 'SIGCONT');
      } else await on.primary.server.fence();
      expect((await told).rows).toEqual([{ i: 7 }]);
      expect(await rows()).toEqual([6, 7]);
    },
  );

  test('of a single statement that reaches beyond the database is not made again', async () => {
    const c = await client(on);
    await definitionsKnown(c);
    const told = answersOf(c, ["insert into t select 7 from pg_sleep(60), pg_logical_emit_message(false, 'a', 'b')"]);
    await whenAsleep([on.primary]);
    await lose();
    expect(await told).toEqual([expect.stringMatching(/^57P01 .* I$/)]);
    expect(await rows()).not.toContain(7);
  });

  test('has happened once when the same server comes back', async () => {
    const c = await client(on);
    await answersOf(c, ['begin', 'insert into t values (7)']);
    const [life] = await sql(on.primary, 'SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8 AS life');
    const { told } = await hang('replicated', () => answersOf(c, ['commit']));
    const { server } = on.primary;
    await server.fence();
    await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await server.waitUntilReady(20_000);
    const xidBoundary = await server.xidBoundaryOfStart(5_000);
    expect(BigInt(xidBoundary!)).toBeGreaterThan(3n);
    on.topology.set({ ...on.topology.current(), restart: { before: Number(life?.['life']), xidBoundary: xidBoundary! } });
    expect(await told).toEqual(['COMMIT [] I']);
    expect(await sql(on.primary, 'SELECT i FROM t')).toEqual([{ i: 7 }]);
  });

  test('has happened once when only the connection is lost, and is told when replicas have it', async () => {
    const c = await client(on);
    const { told } = await hang('replicated', () => answersOf(c, ['!insert into t values (7) returning i']));
    const [waiting] = await sql(on.primary, "SELECT client_port AS port FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    const handles = (process as unknown as { _getActiveHandles(): unknown[] })._getActiveHandles();
    const socket = handles.find(each => each instanceof Socket && each.localPort === waiting?.['port']);
    (socket as Socket).destroy();
    await on.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    expect(await told).toEqual(['INSERT [[7]] I']);
    expect(await sql(on.primary, 'SELECT i FROM t')).toEqual([{ i: 7 }]);
  });

  test('waits for replicas though it is asked for on the connection of a client who does not', async () => {
    await on.proxy.reload(optionsWith({ ...OPTIONS, poolSize: 1 }));
    const [c, hasty] = [await client(on), await client(on)];
    await answersOf(c, ['begin', 'insert into t values (7)']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    // It is the first to get the connection that replaces the lost one.
    const set = hasty.query('set synchronous_commit = off');
    const [waiting] = await sql(on.primary, "SELECT pid, client_port AS port FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    const handles = (process as unknown as { _getActiveHandles(): unknown[] })._getActiveHandles();
    (handles.find(each => each instanceof Socket && each.localPort === waiting?.['port']) as Socket).destroy();
    await sql(on.primary, `SELECT pg_terminate_backend(${Number(waiting?.['pid'])}, 20000)`);
    await set;
    let isTold = false;
    void told.then(() => (isTold = true));
    const waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await eventually(async () => isTold || (await sql(on.primary, waits)).length, 'it waits again');
    expect(isTold).toBe(false);
    await on.primary.server.setSynchronousNames({ kind: 'none' }, 60_000);
    expect(await told).toEqual(['COMMIT [] I']);
  });

  test('of a read that has just been made to write is not made twice', async () => {
    await waitForNoReplica();
    await sql(on.primary, 'CREATE VIEW seen AS SELECT 1 AS i');
    await sql(on.primary, "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO post DEFAULT VALUES RETURNING 1'");
    await replicasCaughtUp(on);
    const c = await client(on);
    await eventually(async () => {
      await c.query('table seen');
      return !(await lastRoute(c)).startsWith(on.primary.id);
    }, 'it is known to read');
    await withholdDefinitions();
    await c.query('CREATE OR REPLACE VIEW seen AS SELECT adds() AS i');
    const { told } = await hang('replicated', () => answersOf(c, ['table seen']));
    await failOverTo(on, n2, n3);
    await told;
    expect(await sql(n2, 'SELECT count(*)::int AS n FROM post')).toEqual([{ n: 1 }]);
  });

  test('of a read that writes though its comment asks for a replica is not made twice', async () => {
    await sql(on.primary, "CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO post DEFAULT VALUES RETURNING 1'");
    await replicasCaughtUp(on);
    const c = await client(on);
    await definitionsKnown(c);
    await c.query("set understudy.route = 'primary'");
    const { told } = await hang('replicated', () => answersOf(c, ['!/* understudy:replica */ select adds()']));
    await failOverTo(on, n2, n3);
    expect([await told, await sql(n2, 'SELECT count(*)::int AS n FROM post')]).toEqual([[expect.stringMatching(/^08007 /)], [{ n: 1 }]]);
  });

  test('with continuity commits: only what has become of it is told', async () => {
    const c = await client(on);
    await answersOf(c, ["set understudy.continuity = 'commits'", 'begin', 'insert into t values (7)']);
    const { told } = await hang('lost', () => answersOf(c, ['commit']));
    await lose();
    expect(await told).toEqual([expect.stringMatching(/^57P01 .* I$/)]);
    expect(await rows()).not.toContain(7);
  });
});

test('a query whose process is killed is not run on the next server; who was there with it is served elsewhere', async () => {
  const [greedy, bystander] = [await client(on), await client(on)];
  // One replica for both, so that the other is where they would go.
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
