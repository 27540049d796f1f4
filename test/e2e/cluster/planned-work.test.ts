import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess, type ProcessResult } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

describe('G11: planned work loses nothing', () => {
  let cluster: TestCluster;
  const connect = async (): Promise<pg.Client> => {
    const client = cluster.client();
    client.on('error', () => undefined);
    await client.connect();
    onTestFinished(() => client.end());
    return client;
  };
  const query = async (sql: string): Promise<unknown> =>
    (await (await connect()).query({ text: sql, rowMode: 'array' })).rows?.[0]?.[0];
  const readState = () =>
    JSON.parse(readFileSync(join(cluster.memberDirectory('n1'), '../../state.json'), 'utf8')).state;
  const switchOver = async (...flags: string[]): Promise<ProcessResult> => {
    await cluster.waitUntilHealthy();
    return await cluster.command('switchover', '--yes', ...flags);
  };
  /** Starts a switchover, and returns once the router holds new work. */
  const beginSwitchover = async (): Promise<{ readonly result: Promise<ProcessResult> }> => {
    const result = switchOver();
    const direct = await connect();
    const isDraining = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND classid = x'556e4472'::int";
    await direct.query('BEGIN');
    await until('the drain', async () => (await direct.query(isDraining)).rowCount !== 0);
    await direct.query('COMMIT');
    return { result };
  };

  beforeAll(async () => {
    cluster = await TestCluster.start({ failover: { drainTimeoutMs: 20_000 } });
  });
  afterAll(() => cluster.destroy());

  it('ALTER SYSTEM returns when the store has the change, also if nothing changes', async () => {
    const client = await connect();
    for (const value of ['5MB', '6MB', '6MB', null]) {
      await client.query(value ? `ALTER SYSTEM SET work_mem = '${value}'` : 'ALTER SYSTEM RESET ALL');
      expect(readState().postgres?.values.work_mem).toBe(value);
    }
  });

  it('a switchover waits for a cursor WITH HOLD, whose session goes on working', async () => {
    const client = await connect();
    await client.query('DECLARE numbers CURSOR WITH HOLD FOR SELECT generate_series(1, 2) AS n');
    const { result } = await beginSwitchover();
    expect((await client.query('FETCH numbers')).rows).toEqual([{ n: 1 }]);
    await client.query('CREATE TABLE seen ()');
    expect((await client.query('FETCH numbers')).rows).toEqual([{ n: 2 }]);
    await client.query('CLOSE numbers');
    expectSuccess(await result);
    await client.query('DROP TABLE seen');
  });

  it('a switchover keeps an unlogged table that was empty when it began', async () => {
    await query('CREATE UNLOGGED TABLE carts (id int)');
    const client = await connect();
    await client.query('BEGIN; SELECT txid_current()');
    const { result } = await beginSwitchover();
    await client.query('INSERT INTO carts VALUES (1); COMMIT');
    expectSuccess(await result);
    expect(await query('TABLE carts')).toBe(1);
  });

  it('a switchover is refused for an unlogged table that is created while it waits', async () => {
    const client = await connect();
    await client.query('BEGIN; CREATE UNLOGGED TABLE late AS SELECT 2');
    const { result } = await beginSwitchover();
    await client.query('COMMIT');
    expect(await result).toMatchObject({ code: 6, stderr: expect.stringContaining('public.late') });
    expect(await query('TABLE late')).toBe(2);
  });

  it('a switchover is refused for an unlogged table in use, and leaves the others unlogged', async () => {
    await query('CREATE UNLOGGED TABLE used AS SELECT 3');
    await (await connect()).query('BEGIN; TABLE used');
    expect(await switchOver()).toMatchObject({
      code: 6,
      stderr: expect.stringMatching(/public\.used.*--accept-data-loss/s),
    });
    expect(await query("SELECT count(*)::int FROM pg_class WHERE relpersistence = 'u'")).toBe(3);
    expect(await query('TABLE used')).toBe(3);
  });

  it('unlogged tables that cannot be made logged outlast a restart, and only --accept-data-loss empties them', async () => {
    await query(`CREATE UNLOGGED TABLE hen (id int PRIMARY KEY, egg int);
      CREATE UNLOGGED TABLE egg (id int PRIMARY KEY, hen int REFERENCES hen);
      ALTER TABLE hen ADD FOREIGN KEY (egg) REFERENCES egg; INSERT INTO hen VALUES (4)`);
    const { primary } = await cluster.waitUntilHealthy();
    expectSuccess(await cluster.command('cluster', 'restart', primary!, '--yes'));
    expect(await query('TABLE hen')).toBe(4);
    expectSuccess(await switchOver('--accept-data-loss'));
    expect([await query('TABLE hen'), await query('TABLE used')]).toEqual([undefined, 3]);
  });
});
