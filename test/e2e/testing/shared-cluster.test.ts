// Parallel tests on one cluster, each with a database of its own.

import pg from 'pg';
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest';
import {
  type AttachedCluster,
  attachCluster,
  startCluster,
  type TestCluster,
} from '../../../packages/server/src/testing/index.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;

/** The pool has no error handler and keeps its connections, so a connection that is ended fails the run. */
function openPool(config: pg.PoolConfig): pg.Pool {
  const pool = new pg.Pool({ ...config, idleTimeoutMillis: 0 });
  onTestFinished(() => pool.end());
  return pool;
}

async function attach(): Promise<AttachedCluster & { readonly pool: pg.Pool }> {
  const own = await attachCluster(cluster.handle);
  const { host, port, user, password, database } = own;
  return { ...own, pool: openPool({ host, port, user, password, database }) };
}

const items = async (db: pg.Pool | pg.PoolClient): Promise<string[]> =>
  (await db.query('select item from orders order by item')).rows.map(row => row.item);

beforeAll(async () => {
  cluster = await startCluster({ replicas: 1, user: 'shop', password: 'p@ss/word' });
  const migration = new pg.Client(cluster.url);
  await migration.connect();
  await migration.query("create table orders as select text 'base' as item");
  await migration.end();
  await cluster.snapshot();
});
afterAll(() => cluster?.stop());

it('each test writes to and resets only its own copy of the snapshot', async () => {
  await Promise.all(
    ['w', 'x', 'y', 'z'].map(async name => {
      const { pool, reset } = await attach();
      for (let round = 0; round < 2; round++) {
        await pool.query('insert into orders values ($1)', [name]);
        expect(await items(pool)).toEqual(['base', name]);
        await reset();
      }
    }),
  );
});

it("a reset leaves another test's transaction and lag alone", async () => {
  const [first, second] = [await attach(), await attach()];
  const eventual = openPool({ connectionString: first.urlWith('eventual') });
  await first.pauseReplication();
  onTestFinished(() => first.resumeReplication());
  const transaction = await first.pool.connect();
  await transaction.query("begin; insert into orders values ('open')");
  await second.pool.query("insert into orders values ('other')");
  await second.reset();
  await transaction.query('commit');
  transaction.release();
  expect(await Promise.all([first.pool, eventual, second.pool].map(items))).toEqual([
    ['base', 'open'],
    ['base'],
    ['base'],
  ]);
});

it.each(['reset', 'stop'] as const)('%s() ends the lag that its own test has set', async end => {
  const [first, second] = [await attachCluster(cluster.handle), await attach()];
  const eventual = openPool({ connectionString: second.urlWith('eventual') });
  await first.pauseReplication();
  await second.pool.query("insert into orders values ('late')");
  await first[end]();
  await until('the row on the replica', async () => (await items(eventual)).includes('late'));
});

it('a test that attaches while replication is paused reads its own database', async () => {
  await cluster.pauseReplication();
  onTestFinished(() => cluster.resumeReplication());
  expect(await items((await attach()).pool)).toEqual(['base']);
});

it('a test that attaches while the snapshot is replaced gets a whole snapshot', async () => {
  let isSaving = true;
  const save = async (): Promise<void> => {
    for (let round = 0; round < 3; round++) await cluster.snapshot();
  };
  const keepAttaching = async (): Promise<void> => {
    while (isSaving) expect(await items((await attach()).pool)).toEqual(['base']);
  };
  await Promise.all([save().finally(() => (isSaving = false)), keepAttaching(), keepAttaching(), keepAttaching()]);
});

it('stop() drops the database, and the cluster goes on', async () => {
  const own = await attachCluster(cluster.handle);
  await own.stop();
  const pool = openPool({ connectionString: cluster.url });
  expect((await pool.query('select from pg_database where datname = $1', [own.database])).rowCount).toBe(0);
  await expect(own.reset()).rejects.toMatchObject({ code: 'not-running' });
});

it('without init files or a snapshot, a reset empties the database', async () => {
  await using empty = await startCluster({ replicas: 0 });
  const pool = new pg.Pool({ connectionString: empty.url, idleTimeoutMillis: 0 });
  for (let round = 0; round < 2; round++) {
    await expect(pool.query('create table orders ()')).resolves.toMatchObject({ command: 'CREATE' });
    await empty.reset();
  }
  await pool.end();
});

it('bad arguments get an error with a code', async () => {
  const error = { code: 'bad-request' };
  for (const handle of [undefined, cluster.url]) await expect(attachCluster(handle)).rejects.toMatchObject(error);
  await expect(startCluster({ replica: 1 } as never)).rejects.toMatchObject(error);
  expect(() => cluster.urlWith('weak' as never)).toThrow(expect.objectContaining(error));
});
