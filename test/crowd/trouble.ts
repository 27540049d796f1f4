// Checks that one application's trouble leaves a bystander served, and that everything returns to normal afterwards.

import pg from 'pg';
import type { TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';

/** The default of `proxy.maxServerConnections`, and what remains without internal connections and the reserve. */
const BUDGET = 150;
const BELOW_RESERVE = 131;
const WRITE = 'INSERT INTO soak_orders VALUES (1)';
const LONG_SELECT = `SELECT ${Array.from({ length: 1500 }, (_, i) => `n AS ${'c'.repeat(50)}${i}`)} FROM soak_orders LIMIT 1`;

/** Returns the problems that it finds. */
export async function checkTrouble(cluster: TestCluster): Promise<string[]> {
  const problems: string[] = [];
  const clients: pg.Client[] = [];
  const connect = async (url: string, username?: string): Promise<pg.Client> => {
    const client = new pg.Client(username ? Object.assign(new URL(url), { username, password: 'pw' }).href : url);
    clients.push(client.on('error', () => undefined));
    await client.connect();
    return client;
  };
  const connectMany = async (count: number): Promise<pg.Client[]> => {
    const many: pg.Client[] = [];
    while (many.length < count) many.push(await connect(cluster.url, 'shop'));
    return many;
  };
  const check = (what: string, work: Promise<unknown>) =>
    work.catch((error: Error) => problems.push(`${what}: ${error.message}`));
  const serveBystander = async (): Promise<void> => {
    const client = await connect(cluster.url, 'bystander');
    await client.query('INSERT INTO soak_visits DEFAULT VALUES').finally(() => client.end());
  };
  const direct = await connect((await cluster.command('url', '--role', 'primary')).stdout.trim());
  await direct.query(`CREATE TABLE soak_orders (n int); CREATE TABLE soak_visits (); ${WRITE};
    CREATE ROLE shop LOGIN PASSWORD 'pw' IN ROLE pg_read_all_data, pg_write_all_data;
    CREATE ROLE bystander LOGIN PASSWORD 'pw' IN ROLE shop`);
  const admin = await connect(cluster.url);
  const sumPools = async (column: string): Promise<number> =>
    (await admin.query('SHOW understudy.pools')).rows.reduce((sum, row) => sum + Number(row[column]), 0);
  const countBlocked = async () => (await direct.query('SELECT FROM pg_locks WHERE NOT granted')).rows.length;

  await direct.query('BEGIN; CREATE INDEX ON soak_orders (n)');
  for (const trouble of ['blocked writers', 'their retries']) {
    const writers = await connectMany(BUDGET + 10);
    for (const writer of writers) writer.query(WRITE).catch(() => undefined);
    await until(
      'the pool has grown',
      async () => (await countBlocked()) >= BELOW_RESERVE && (await sumPools('waiting')) > 0,
    );
    await check(`a bystander beside ${trouble}`, serveBystander());
    const blocked = await countBlocked();
    if (blocked > BELOW_RESERVE) problems.push(`${trouble} have ${blocked} backends`);
    for (const writer of writers) writer.connection.stream.destroy();
  }
  await direct.query('COMMIT');
  await until('the writes have ended', async () => (await countBlocked()) === 0);

  const readers = await connectMany(5);
  for (const reader of readers) await reader.query(LONG_SELECT);
  const isOnReplica = async (client: pg.Client): Promise<boolean> =>
    (await client.query('SELECT pg_is_in_recovery() AS r FROM soak_orders LIMIT 1')).rows[0].r;
  const isAllIdle = async (): Promise<boolean> =>
    (await admin.query('SHOW understudy.pools')).rows.every(
      row => row.role !== 'primary' || row.idle === row.connections,
    );
  await Promise.all([
    check('afterwards', Promise.all(readers.map(reader => until('a read on a replica', () => isOnReplica(reader))))),
    check('afterwards', until('no client holds a backend', isAllIdle)),
    check('a bystander afterwards', serveBystander()),
  ]);
  for (const client of clients) client.connection.stream.destroy();
  return problems;
}
