import pg from 'pg';
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest';
import { waitForSleepingQueries } from '../../../../test/support/manual-failover.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { startReplica } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ROUTES } from '../../../router/test/session/routes.ts';
import { defineCluster } from '../../src/index.ts';
import { addressOf, type ClientBench, openClientBench, type RoutedPool } from './fixture.ts';

describe('a pool over an unmanaged primary and two replicas', () => {
  let cluster: ClientBench;
  let pool: RoutedPool;

  beforeAll(async () => {
    cluster = await openClientBench(2);
    pool = cluster.pool();
    await pool.query('create table posts(id int primary key, title text)');
    await pool.query("insert into posts select i, 'post ' || i from generate_series(1, 51) i");
  });
  afterAll(() => cluster.close());
  // Reads go to the primary until the pool has the current catalog, and has seen the replicas replay.
  beforeEach(() => waitForReplicaRead('table posts'));

  async function waitForReplicaRead(text: string): Promise<void> {
    await until(`a replica runs ${text}`, async () => {
      await pool.query(text);
      return pool.last?.role === 'replica';
    });
  }

  it('is a pg.Pool, and its clients are pg.Clients', async () => {
    expect(pool).toBeInstanceOf(pg.Pool);
    const client = await pool.connect();
    expect(client).toBeInstanceOf(pg.Client);
    client.release();
  });

  it('discovers which server is the primary', async () => {
    await pool.query('insert into posts values (0, $1)', ['who']);
    expect(pool.last).toMatchObject({ role: 'primary', server: addressOf(cluster.primary) });
  });

  it('sends reads to replicas, with read-your-writes consistency', async () => {
    const before = pool.seen.length;
    for (let id = 101; id <= 150; id++) {
      await pool.query('insert into posts values ($1, $2)', [id, `post ${id}`]);
      const { rows } = await pool.query({
        text: 'select title, pg_is_in_recovery() as replica from posts where id = $1',
        values: [id],
      });
      expect(rows).toEqual([{ title: `post ${id}`, replica: true }]);
    }
    // The faster replica may have served all reads so far.
    await until('each replica has answered', async () => {
      await pool.query('select title from posts where id = 1');
      return cluster.replicas.every(replica =>
        pool.seen.slice(before).some(({ server }) => server === addressOf(replica)),
      );
    });
  });

  it.each(ROUTES)('$what goes to the $to', async ({ before, statement, to }) => {
    const client = await pool.connect();
    onTestFinished(() => client.release(true));
    await client.query('create table if not exists routed (i int)');
    for (const text of [...before, statement]) await client.query(text);
    expect(pool.last?.role, pool.last?.because).toBe(to);
  });

  it('routes each statement of a client individually, and keeps a transaction on the primary after a write', async () => {
    const client = await pool.connect();
    expect((await client.query('select pg_is_in_recovery() as replica from pg_am limit 1')).rows).toEqual([
      { replica: true },
    ]);
    await client.query('begin');
    expect((await client.query('select pg_is_in_recovery() as replica from pg_am limit 1')).rows).toEqual([
      { replica: true },
    ]);
    await client.query('update posts set title = $1 where id = 1', ['changed']);
    expect((await client.query('select pg_is_in_recovery() as replica from pg_am limit 1')).rows).toEqual([
      { replica: false },
    ]);
    expect(client.getTransactionStatus()).toBe('T');
    await client.query('commit');
    expect(client.getTransactionStatus()).toBe('I');
    expect((await client.query('select title, pg_is_in_recovery() as replica from posts where id = 1')).rows).toEqual([
      { title: 'changed', replica: true },
    ]);
    client.release();
  });

  it('runs a read-only transaction on one replica that has all earlier commits', async () => {
    await pool.query("insert into posts values (500, 'for the report')");
    const client = await pool.connect();
    await client.query('/* understudy:replica */ begin isolation level repeatable read read only');
    const { rows } = await client.query('select title, pg_is_in_recovery() as replica from posts where id = 500');
    expect(rows).toEqual([{ title: 'for the report', replica: true }]);
    // A lock on a replica would protect nothing, and the transaction cannot move because an earlier result was specific
    // to the replica.
    await expect(client.query('select pg_advisory_xact_lock(1)')).rejects.toMatchObject({ code: '40001' });
    await client.query('rollback');
    client.release();
  });

  it('applies session settings on every server', async () => {
    const client = await pool.connect();
    await client.query("set application_name = 'set by hand'");
    await client.query('begin');
    await client.query("set local statement_timeout = '1234ms'");
    await client.query('commit');
    for (let i = 0; i < 4; i++) {
      const { rows } = await client.query(
        "select current_setting('application_name') as name, current_setting('statement_timeout') as timeout, pg_is_in_recovery() as replica from pg_am limit 1",
      );
      expect(rows).toEqual([{ name: 'set by hand', timeout: '0', replica: true }]);
    }
    await client.query('begin');
    await client.query("set application_name = 'never'");
    await client.query('rollback');
    expect((await client.query("select current_setting('application_name') as name")).rows).toEqual([
      { name: 'set by hand' },
    ]);
    client.release();
    // Other clients do not see these settings.
    const others = await Promise.all([1, 2, 3].map(() => pool.connect()));
    const names = await Promise.all(
      others.map(other => other.query("select current_setting('application_name') as name")),
    );
    expect(names.filter(({ rows }) => rows[0].name === 'set by hand').length).toBe(1);
    for (const other of others) other.release(true);
  });

  it('has the settings of a new session after DISCARD ALL', async () => {
    const client = await pool.connect();
    await client.query("set search_path to 'elsewhere'");
    expect(await client.query('discard all')).toMatchObject({ command: 'DISCARD', rows: [] });
    expect((await client.query("select current_setting('search_path') as path")).rows).toEqual([
      { path: '"$user", public' },
    ]);
    client.release();
  });

  it('uses all servers of a defined cluster when given one of them', async () => {
    const alone = addressOf(cluster.primary);
    defineCluster({ servers: [alone, ...cluster.replicas.map(addressOf)], freshWaitMs: 5_000 });
    const small = cluster.pool({ connectionString: cluster.url.replace(/@[^/]+/, `@${alone}`) });
    expect((await small.query('select pg_is_in_recovery() as replica from pg_am limit 1')).rows).toEqual([
      { replica: true },
    ]);
    expect(small.last?.role).toBe('replica');
  });

  it('pins a client with session state until it is released', async () => {
    const client = await pool.connect();
    await client.query('create temporary table mine(id int)');
    await client.query('insert into mine values (1)');
    expect((await client.query('select count(*)::int as n, pg_is_in_recovery() as replica from mine')).rows).toEqual([
      { n: 1, replica: false },
    ]);
    const payloads: string[] = [];
    const notified = new Promise<void>(resolve => {
      client.on('notification', ({ payload }) => {
        payloads.push(payload ?? '');
        resolve();
      });
    });
    await client.query('listen news');
    await pool.query("select pg_notify('news', 'extra')");
    await notified;
    expect(payloads).toEqual(['extra']);
    client.release();
    const next = await pool.connect();
    await expect(next.query('select * from mine')).rejects.toMatchObject({ code: '42P01' });
    next.release();
  });

  it('runs a query on the primary if it writes through a view', async () => {
    await pool.query(
      "create function note() returns int language sql volatile as $$ insert into posts values (1000, 'noted') on conflict do nothing returning 1 $$",
    );
    await pool.query('create view sly as select note() as noted');
    expect((await pool.query('select noted from sly')).rows).toEqual([{ noted: 1 }]);
    expect(pool.last).toMatchObject({ role: 'primary', attempt: 1 });
  });

  it('looks up functions in the catalog, and sends stable ones to replicas', async () => {
    await pool.query(
      'create function title_of(int) returns text language sql stable as $$ select title from posts where id = $1 $$',
    );
    await waitForReplicaRead('select title_of(1)');
  });

  it('cancels a statement on any server by its virtual process ID', async () => {
    const client = await pool.connect();
    const pid = (client as unknown as { processID: number }).processID;
    const sleeping = client.query('select pg_sleep(60), 1 from posts limit 1');
    const failed = expect(sleeping).rejects.toMatchObject({ code: '57014' });
    await waitForSleepingQueries([cluster.primary, ...cluster.replicas]);
    expect((await pool.query('select pg_cancel_backend($1) as done', [pid])).rows).toEqual([{ done: true }]);
    await failed;
    client.release();
  });

  it('handles SHOW and SET understudy.* locally', async () => {
    const client = await pool.connect();
    await client.query("set understudy.route = 'primary'");
    expect((await client.query('select pg_is_in_recovery() as replica from pg_am limit 1')).rows).toEqual([
      { replica: false },
    ]);
    expect((await client.query('show understudy.last_route')).rows[0]['understudy.last_route']).toContain(
      'understudy.route = primary',
    );
    const { rows } = await client.query({ text: 'show understudy.token', rowMode: 'array' });
    expect(rows[0]?.[0]).toMatch(/^u1:\d+:1:[0-9A-F]+\/[0-9A-F]+$/);
    client.release(true);
  });

  it('supports named statements on any server, with one text per name', async () => {
    for (const text of ['select 1 as x', 'select 2 as x']) {
      const client = await pool.connect();
      for (let i = 0; i < 3; i++) await client.query({ name: 'same name', text, values: [] });
      expect((await client.query({ name: 'same name', text })).rows).toEqual([{ x: Number(text[7]) }]);
      client.release(true);
    }
    const client = await pool.connect();
    await client.query({ name: 'one', text: 'select 1' });
    await expect(client.query({ name: 'one', text: 'select 2' })).rejects.toThrow('Prepared statements must be unique');
    client.release();
  });

  it('serves reads from the primary when no replica is fresh enough', async () => {
    await Promise.all(cluster.replicas.map(replica => sql(replica, 'select pg_wal_replay_pause()')));
    const noWaitPool = cluster.pool({ freshWaitMs: 0 });
    await noWaitPool.query("insert into posts values (2000, 'late')");
    expect(
      (await noWaitPool.query('select title, pg_is_in_recovery() as replica from posts where id = 2000')).rows,
    ).toEqual([{ title: 'late', replica: false }]);
    await noWaitPool.end();
    await Promise.all(cluster.replicas.map(replica => sql(replica, 'select pg_wal_replay_resume()')));
  });

  it('explains a route without running the statement', async () => {
    await until(
      'replicas are known to replay again',
      async () => (await pool.explain('select * from posts')).role === 'replica',
    );
    expect(await pool.explain('delete from posts')).toMatchObject({
      role: 'primary',
      server: addressOf(cluster.primary),
    });
    expect((await pool.query('select count(*)::int as n from posts')).rows[0].n).toBeGreaterThan(50);
  });

  it('passes statement errors through unchanged', async () => {
    await expect(pool.query('select nonsense')).rejects.toMatchObject({ code: '42703' });
    await expect(pool.query('select $1::int', ['x'])).rejects.toMatchObject({ code: '22P02' });
  });

  it('keeps working without errors when the replicas are down', async () => {
    onTestFinished(async () => {
      await Promise.all(cluster.replicas.map(replica => startReplica(cluster.primary, replica, 1)));
    });
    await Promise.all(cluster.replicas.map(replica => replica.server.fence()));
    for (let i = 0; i < 10; i++) {
      expect((await pool.query('select count(*)::int as n from posts where id between 1 and 50')).rows).toEqual([
        { n: 50 },
      ]);
    }
    expect(pool.last?.role).toBe('primary');
  });
});
