import { closeSync, openSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';

// Use a shorter timeout, because one test waits for replicas that accept no logins to count as hung.
useRelaxedTimeouts({ hangTimeoutMs: 3000 });

// Each test continues with the state that the previous test left.
describe('G11: changes by a DBA to roles, databases and settings do not harm the cluster', () => {
  let cluster: TestCluster;
  /** Runs the statements as a second superuser in a second database, like a DBA who repairs a mistake. */
  const dbaAt = async (port: number, ...statements: string[]): Promise<pg.QueryResult> => {
    const url = new URL(cluster.url);
    Object.assign(url, { username: 'dba', password: 'dba', pathname: '/shop', port });
    const client = new pg.Client({ connectionString: url.href });
    client.on('error', () => undefined);
    await client.connect();
    try {
      let result: pg.QueryResult | null = null;
      for (const statement of statements) result = await client.query(statement);
      return result!;
    } finally {
      await client.end();
    }
  };
  const dba = (...statements: string[]): Promise<pg.QueryResult> => dbaAt(cluster.port, ...statements);
  const whenSettled = () => cluster.waitForStatus('a settled cluster', isSettled);
  const failOver = async (before: StatusDocument): Promise<void> => {
    expect(await cluster.killPrimary()).not.toBe(before.primary);
    await whenSettled();
  };

  beforeAll(async () => {
    cluster = await TestCluster.start();
    const client = cluster.client();
    await client.connect();
    await client.query("CREATE ROLE dba SUPERUSER LOGIN PASSWORD 'dba'");
    await client.query('CREATE DATABASE shop');
    await client.end();
  });
  afterAll(() => cluster.destroy());

  it('a lost primary is replaced even after `postgres` lost its password, login, default role and database', async () => {
    const client = cluster.client();
    await client.connect();
    await client.query("ALTER USER postgres PASSWORD 'changed'");
    await client.end();
    expect(await cluster.command('url')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/postgres@/),
      stderr: expect.stringMatching(/was changed/),
    });
    await dba(
      'DROP DATABASE postgres WITH (FORCE)',
      'ALTER ROLE postgres NOLOGIN',
      'ALTER ROLE postgres SET role = dba',
      "ALTER ROLE ALL SET default_transaction_isolation = 'serializable'",
    );
    await failOver(await cluster.waitUntilHealthy());
    const found = await dba(
      'ALTER ROLE ALL RESET default_transaction_isolation',
      'CREATE TABLE kept AS SELECT 1 AS i',
      'SELECT i FROM kept',
    );
    expect(found.rows).toEqual([{ i: 1 }]);
  });

  it('the cluster recovers when all passwords are changed, all sessions are terminated and the primary is lost, all at once', {
    tags: 'slow',
  }, async () => {
    const before = await whenSettled();
    const { rows } = await dba(
      "SELECT quote_ident(rolname) AS name FROM pg_roles WHERE rolcanlogin AND rolname <> 'dba'",
    );
    // Use one transaction: the agent resets its own passwords, and one of two concurrent ALTER ROLE statements on a
    // role fails.
    await dba(rows.map(({ name }) => `ALTER ROLE ${name} PASSWORD 'rotated'`).join('; '));
    await dba(
      'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND usename IS NOT NULL',
    );
    await failOver(before);
    expect((await dba('SELECT i FROM kept')).rows).toEqual([{ i: 1 }]);
  });

  it('the cluster recovers when the primary is lost with pg_authid locked, although replicas replay the lock and block all logins', {
    tags: 'slow',
  }, async () => {
    const before = await cluster.waitUntilHealthy();
    const { port } = primaryOf(before);
    const url = new URL(cluster.url);
    Object.assign(url, { username: 'dba', password: 'dba', pathname: '/shop', port });
    const holder = new pg.Client({ connectionString: url.href });
    holder.on('error', () => undefined);
    await holder.connect();
    await holder.query('BEGIN');
    await holder.query('LOCK TABLE pg_catalog.pg_authid IN ACCESS EXCLUSIVE MODE');
    // No one can log in to check whether the replicas have the lock. Switching the WAL segment makes the primary send
    // everything so far.
    await holder.query('SELECT pg_switch_wal()');
    await cluster.killPrimary();
    await cluster.waitForStatus(
      'a new term, and all members',
      ({ verdict, term }) => verdict === 'healthy' && term > before.term,
    );
    await holder.end().catch(() => undefined);
    expect((await dba('SELECT i FROM kept')).rows).toEqual([{ i: 1 }]);
  });

  it('replicas follow a limit that was raised only on the primary, and one of them takes over', {
    tags: 'slow',
  }, async () => {
    const before = primaryOf(await whenSettled()).id;
    await dba('ALTER SYSTEM SET max_connections = 300');
    await failOver(await whenSettled());
    await cluster.switchover(before);
    // The cluster is healthy before the replicas have restarted to apply the new limit.
    for (const { id, port } of (await cluster.status()).members) {
      await until(`the limit on ${id}`, () =>
        dbaAt(port, 'SHOW max_connections').then(
          ({ rows }) => (Number(rows[0].max_connections) >= 300 ? true : null),
          () => null,
        ),
      );
    }
    expect((await dba('SHOW max_connections')).rows).toEqual([{ max_connections: '300' }]);
    await dba('INSERT INTO kept VALUES (2)');
    await failOver(await whenSettled());
    expect((await dba('SELECT count(*)::int AS n FROM kept')).rows).toEqual([{ n: 2 }]);
  });

  it('a corrupted page on a replica is reported, and the replica is cloned again', async () => {
    // Autovacuum is off because a vacuum would send the replica a full-page image.
    await dba(
      'CREATE TABLE d WITH (autovacuum_enabled = off) AS SELECT i FROM generate_series(1, 30000) i',
      'CHECKPOINT',
    );
    const path = (await dba("SELECT pg_relation_filepath('d') AS path")).rows[0].path as string;
    const { members, primary } = await cluster.waitUntilHealthy();
    const { id, port, postmasterPid } = members.find(member => member.id !== primary)!;
    const file = join(cluster.data, 'members', id, 'data', path);
    const onReplica = (statement: string) => dbaAt(port, statement);
    // Without a restartpoint, the full-page images in the WAL would repair the corruption.
    await until('the replica begins its recovery after the table was made', async () => {
      await onReplica('CHECKPOINT');
      const redo = 'SELECT redo_lsn FROM pg_control_checkpoint()';
      const [primaryRedo, replicaRedo] = [await dba(redo), await onReplica(redo)];
      return primaryRedo.rows[0].redo_lsn === replicaRedo.rows[0].redo_lsn ? true : null;
    });
    const fd = openSync(file, 'r+');
    writeSync(fd, Buffer.alloc(4000, 7), 0, 4000, 10 * 8192 + 100);
    closeSync(fd);
    process.kill(postmasterPid!, 'SIGKILL');
    await until('a query hits the corrupt page, and it is reported', async () => {
      await onReplica('SELECT count(*) FROM d').catch(() => undefined);
      const events = await cluster.get('/events?limit=2000');
      return /Block 10 of public\.d in database shop/.test(await events.text()) ? true : null;
    });
    const expectNoNameWithoutToken = async (): Promise<void> => {
      for (const path of ['status', 'events?limit=2000', 'load', 'history', 'metrics'])
        expect(await (await fetch(`http://127.0.0.1:${cluster.httpPort}/${path}`)).text()).not.toContain('public.d ');
    };
    await expectNoNameWithoutToken();
    await until('the table is readable again', () =>
      onReplica('SELECT count(*)::int AS n FROM d').then(
        ({ rows }) => (rows[0].n === 30_000 ? true : null),
        () => null,
      ),
    );
    await expectNoNameWithoutToken();
    await cluster.waitUntilHealthy();
  });

  it('a switchover preserves unlogged tables, announces that in its plan, and leaves them unlogged', async () => {
    await dba(
      'CREATE UNLOGGED TABLE quick (i int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * 21) STORED)',
      // A foreign key forces an order: the referenced table must be made logged first, and unlogged last.
      'CREATE UNLOGGED TABLE a_quick (i int REFERENCES quick)',
      'INSERT INTO quick DEFAULT VALUES',
      'INSERT INTO a_quick VALUES (1)',
      'CREATE UNLOGGED SEQUENCE numbers',
      "SELECT nextval('numbers') FROM generate_series(1, 100)",
    );
    const url = Object.assign(new URL(cluster.url), { username: 'dba', password: 'dba', pathname: '/shop' });
    const job = new pg.Client({ connectionString: url.href });
    job.on('error', () => undefined);
    await job.connect();
    await job.query('TABLE quick');
    const plan = await cluster.command('switchover', '--dry-run');
    expect(plan.stdout).toMatch(/Unlogged tables are kept: .*public\.quick \(database shop\)/);
    const { primary } = await whenSettled();
    expect(await cluster.command('switchover', '--yes')).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(/are kept: .*public\.quick/),
    });
    expect((await cluster.status()).primary).not.toBe(primary);
    const persistence =
      "SELECT string_agg(relpersistence, '') FROM pg_class WHERE relname IN ('quick', 'a_quick', 'numbers')";
    const found = await dba(
      `SELECT twice, (SELECT i FROM a_quick), nextval('numbers') > 100 AS next, (${persistence}) AS kinds FROM quick`,
    );
    expect(found.rows).toEqual([{ twice: 42, i: 1, next: true, kinds: 'uuu' }]);
    // The session has lost nothing, so it is still open.
    expect((await job.query('TABLE quick')).rowCount).toBe(1);
    await job.end();
  });
});
