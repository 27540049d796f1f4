import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, beforeEach, expect, it } from 'vitest';
import { startCluster, type TestCluster } from '../../../packages/server/src/testing/index.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { type ProcessResult, run } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const INIT = `create schema shop; create table shop.orders(id serial); insert into shop.orders default values;
  alter database shop set search_path = shop, public;
  create role clerk; revoke connect on database shop from public; grant create on database shop to clerk;`;

let cluster: TestCluster;
let strong: pg.Pool;
let eventual: pg.Pool;

const ids = async (db: pg.Pool | pg.Client): Promise<number[]> =>
  (await db.query({ name: 'ids', text: 'select id from orders order by id' })).rows.map(row => row.id);
const insert = (): Promise<unknown> => strong.query('insert into orders default values');
const command = (...args: string[]): Promise<ProcessResult> =>
  run(process.execPath, [UNDERSTUDY_BIN, ...args, '--data', cluster.directory]);

/** Returns the orders on each replica, read without the router. */
async function idsOnReplicas(): Promise<Record<string, number[]>> {
  const replicas = (await cluster.members()).filter(({ role }) => role === 'replica');
  const entries = replicas.map(async ({ id, url }) => {
    const client = new pg.Client(url);
    await client.connect();
    return [id, await ids(client).finally(() => client.end())] as const;
  });
  return Object.fromEntries(await Promise.all(entries));
}

beforeAll(async () => {
  const init = mkdtempSync(join(tmpdir(), 'init-'));
  writeFileSync(join(init, 'schema.sql'), INIT);
  cluster = await startCluster({ user: 'shop', init });
  rmSync(init, { recursive: true });
  // The pools have no error handler and keep their connections, so a connection that is ended fails the run.
  strong = new pg.Pool({ connectionString: cluster.url, idleTimeoutMillis: 0 });
  eventual = new pg.Pool({ connectionString: cluster.urlWith('eventual'), idleTimeoutMillis: 0 });
});
beforeEach(() => cluster.reset());
afterAll(async () => {
  await Promise.all([strong.end(), eventual.end()]);
  await cluster.stop();
});

it('shows a stale read at eventual and none at strong', async () => {
  await insert();
  await cluster.pauseReplication();
  await insert();
  expect([await ids(eventual), await ids(strong)]).toEqual([
    [1, 2],
    [1, 2, 3],
  ]);
  await cluster.resumeReplication();
  expect(await ids(eventual)).toEqual([1, 2, 3]);
});

it('the router is seen to read on a replica once the lag is set', async () => {
  const { stdout, stderr } = await command('test', 'lag', '1s');
  expect(stdout + stderr).toMatch(/lag of .* is 1.* s\.$/m);
});

it('lags only the named replica, which then catches up by itself', async () => {
  await cluster.setLag(3_600_000, 'n3');
  await insert();
  await cluster.resumeReplication('n2');
  expect(await idsOnReplicas()).toEqual({ n2: [1, 2], n3: [1] });
  await cluster.setLag(100, 'n3');
  await until('n3 has the row', async () => (await idsOnReplicas())['n3']?.length === 2);
});

it('resets rows, sequences, schema, settings, privileges and the pause, and keeps the pools', async () => {
  await cluster.pauseReplication();
  await insert();
  await strong.query('create table extra(); alter database shop reset all; grant all on database shop to public');
  const holder = new pg.Client(cluster.url);
  holder.on('error', () => undefined);
  await holder.connect();
  await holder.query('begin; insert into orders default values');

  await cluster.reset();

  await expect(holder.query('commit')).rejects.toThrow();
  await holder.end();
  expect(await idsOnReplicas()).toEqual({ n2: [1], n3: [1] });
  const { rows } = await strong.query(`select to_regclass('extra') as extra,
    has_database_privilege('clerk', 'shop', 'connect') as connect, has_database_privilege('clerk', 'shop', 'create') as create`);
  expect(rows).toEqual([{ extra: null, connect: false, create: true }]);
  await insert();
  await until('the row on a replica', async () => (await ids(eventual)).join() === '1,2');
});

it('does not keep the result type of a statement over a reset', async () => {
  await strong.query('alter table orders add note text');
  expect((await eventual.query('select * from orders where id = $1', [1])).rowCount).toBe(1);
  expect((await strong.query('select * from orders where id = $1', [1])).rows).toEqual([{ id: 1, note: null }]);
  await cluster.reset();
  expect((await strong.query('select * from orders where id = $1', [1])).rows).toEqual([{ id: 1 }]);
});

it('rejects bad input', async () => {
  await expect(cluster.setLag(-1)).rejects.toThrow('whole number of milliseconds');
  await expect(cluster.setLag(5, 'n9')).rejects.toMatchObject({ code: 'unknown-member' });
  await expect(cluster.pauseReplication('n1')).rejects.toThrow('n1 is not a running replica');
  expect((await command('test', 'lag', '5')).code).toBe(2);
  expect((await command('test', 'reset')).stderr).toContain('--yes');
});

it.each(['killPrimary', 'killPrimary', 'switchover'] as const)('%s loses nothing and ends a pause', async change => {
  const before = (await cluster.members()).find(({ role }) => role === 'primary')!.id;
  await cluster.pauseReplication();
  await insert();
  const after = await cluster[change]();
  expect(after).not.toBe(before);
  expect(await cluster.members()).toContainEqual(expect.objectContaining({ id: before, role: 'replica' }));
  await insert();
  await until('all rows on the replicas', async () =>
    Object.values(await idsOnReplicas()).every(rows => rows.length === 3),
  );
});

it('has the same faults on the command line', async () => {
  expect((await command('test', 'pause-replication')).code).toBe(0);
  await insert();
  expect(await ids(eventual)).toEqual([1]);
  await until('an alarm', async () => /cannot serve reads/.test((await command('status')).stdout));
  expect((await command('status')).stdout).toContain('replay paused by a test');
  expect((await command('test', 'kill-primary')).stdout).toContain('was promoted');
  expect((await command('test', 'reset', '--yes')).code).toBe(0);
  expect(await ids(strong)).toEqual([1]);
});

it('resets to a later snapshot, also on an added replica', async () => {
  await insert();
  await cluster.snapshot();
  await insert();
  expect(await cluster.addReplica()).toBe('n4');
  await cluster.reset();
  expect((await idsOnReplicas())['n4']).toEqual([1, 2]);
});
