// Reports, exports and slow reads on replicas, beside schema changes, cancels and a replica that stalls.

import { recordOverdueRead } from '@understudy/core/routing';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { signalAll } from '../../../../../test/support/freeze.ts';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  cancelQuery,
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { PositionTracker } from '../../../src/freshness/position-tracker.ts';

let fixture: ProxyFixture;
let cluster: ProxyFixture;
const clients: pg.Client[] = [];

beforeAll(async () => {
  cluster = await startProxyOn(await startTestCluster(2, { max_standby_streaming_delay: '-1' }), {});
  await sql(cluster.primary, `CREATE ROLE analyst LOGIN PASSWORD 'analyst'; CREATE TABLE other AS SELECT 1 AS i`);
});
afterAll(() => cluster.close());
afterEach(async () => {
  for (const client of clients.splice(0)) client.connection.stream.destroy();
  await until(
    'nothing is left',
    async () => (await findOnServers("state <> 'idle' AND usename = 'postgres'")).length === 0,
  );
  await fixture.proxy.stop();
});

/** Each test has a router of its own, which has read the schema and has no opinion of the replicas. */
async function setUp(schema: string, options: Parameters<typeof startExtraProxy>[1] = {}): Promise<pg.Client> {
  await sql(cluster.primary, schema);
  fixture = await startExtraProxy(cluster, { readsInTransactions: 'all', ...options });
  const client = await connect();
  await until('a replica reads', async () => (await value(client, 'SELECT pg_is_in_recovery() FROM other')) === true);
  return client;
}

async function connect(config: pg.ClientConfig = {}): Promise<pg.Client> {
  const client = await connectClient(fixture, config);
  clients.push(client);
  return client;
}

const value = async (client: pg.Client, text: string, values?: unknown[]): Promise<unknown> =>
  Object.values((await client.query(text, values)).rows[0])[0];
const serverOf = async (client: pg.Client): Promise<string> => (await lastRoute(client)).slice(0, 2);
const portOf = (index: number): number => cluster.replicas[index]!.spec.settings.port;

async function findOnServers(condition: string, columns: string = 'pid'): Promise<unknown[]> {
  const text = `SELECT ${columns} FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND backend_type IN ('client backend', 'startup') AND ${condition}`;
  return (await Promise.all([cluster.primary, ...cluster.replicas].map(member => sql(member, text)))).flat();
}
const untilServerHas = (condition: string) => until(condition, async () => (await findOnServers(condition)).length > 0);
const REPLAY_WAITS = "backend_type = 'startup' AND wait_event_type = 'Lock'";
const BUILD_WAITS = "query LIKE '%CONCURRENTLY%' AND wait_event = 'virtualxid'";
const HOLDER = "query LIKE '/* understudy: holds%' AND state = 'idle in transaction'";
const BEGIN_REPORT = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY';
const KEEP_CURSORS_ON_REPLICAS = "SET understudy.route = 'replica'";
const createOrders = (name: string): string =>
  `CREATE TABLE ${name} AS SELECT i AS id, i % 1000 AS customer FROM generate_series(1, 20000) AS i; ANALYZE ${name};`;

describe('G10: a snapshot on a replica', () => {
  test('makes a concurrent index build wait, and keeps its rows', async () => {
    const report = await setUp(createOrders('built'));
    await report.query(BEGIN_REPORT);
    await report.query('TABLE other');
    await sql(cluster.primary, 'DELETE FROM built WHERE customer = 7');
    const build = sql(cluster.primary, 'CREATE INDEX CONCURRENTLY ON built (customer)');
    await untilServerHas(BUILD_WAITS);
    expect([await value(report, 'SELECT count(*) FROM built WHERE customer = 7'), await serverOf(report)]).toEqual([
      '20',
      'n3',
    ]);
    await report.query('COMMIT');
    await build;
  });

  test('does so too if it belongs to a cursor whose function plans a query later', async () => {
    const report =
      await setUp(`${createOrders('late')} CREATE FUNCTION count_late(c int) RETURNS int STABLE LANGUAGE plpgsql
      AS 'BEGIN RETURN (SELECT count(*) FROM late WHERE customer = c); END'; CREATE VIEW counts AS SELECT count_late(i) FROM other`);
    await report.query(KEEP_CURSORS_ON_REPLICAS);
    await report.query('BEGIN READ ONLY');
    await report.query('DECLARE c CURSOR FOR TABLE counts');
    await sql(cluster.primary, 'DELETE FROM late WHERE customer = 1');
    const build = sql(cluster.primary, 'CREATE INDEX CONCURRENTLY ON late (customer)');
    await untilServerHas(BUILD_WAITS);
    expect([await value(report, 'FETCH c'), await serverOf(report)]).toEqual([20, 'n3']);
    await report.query('COMMIT');
    await build;
  });

  test('outlives its holder on the primary only if no index was built meanwhile', async () => {
    const report = await setUp(createOrders('unheld'));
    const count = (): Promise<unknown> => value(report, 'SELECT count(*) FROM unheld WHERE customer = 7');
    const endHolder = () =>
      findOnServers(
        "usename = 'postgres' AND backend_xmin IS NOT NULL AND NOT pg_is_in_recovery()",
        'pg_terminate_backend(pid, 60000)',
      );
    await report.query(BEGIN_REPORT);
    await count();
    await sql(cluster.primary, 'DELETE FROM unheld WHERE customer = 7');
    expect(await findOnServers(HOLDER)).toHaveLength(1);
    await endHolder();
    expect(await count()).toBe('20');
    await endHolder();
    await sql(cluster.primary, 'CREATE INDEX CONCURRENTLY ON unheld (customer)');
    await expect(count()).rejects.toMatchObject({ code: '40001' });
  });

  test('keeps a partition that its first query has pruned, when that is detached concurrently', async () => {
    const report =
      await setUp(`CREATE TABLE parted (i int) PARTITION BY LIST (i); CREATE TABLE part1 PARTITION OF parted FOR VALUES IN (1);
      CREATE TABLE part2 PARTITION OF parted FOR VALUES IN (2); INSERT INTO parted VALUES (1), (2); CREATE VIEW parts AS TABLE parted`);
    await report.query(BEGIN_REPORT);
    await report.query('SELECT FROM parts WHERE i = 1');
    await sql(cluster.primary, 'ALTER TABLE parted DETACH PARTITION part2 CONCURRENTLY');
    await untilServerHas(REPLAY_WAITS);
    expect(await value(report, 'SELECT count(*) FROM parted')).toBe('2');
  });

  test('ends with its simple Query if a function reads partitions, also if their locks time out', async () => {
    const reader =
      await setUp(`CREATE TABLE tree (i int) PARTITION BY LIST (i); CREATE TABLE leaf PARTITION OF tree DEFAULT;
      CREATE FUNCTION count_tree() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM tree); END'`);
    expect(await value(reader, 'SELECT count_tree() -- comment')).toBe(0);
    expect(await serverOf(reader)).not.toBe('n1');
    await expect(reader.query('SAVEPOINT s')).rejects.toMatchObject({ code: '25P01' });
    await (await connect({ port: cluster.primary.spec.settings.port })).query('BEGIN; LOCK leaf');
    await reader.query('UPDATE other SET i = 1');
    await reader.query("SET lock_timeout = '10ms'");
    await expect(reader.query('SELECT count_tree()')).rejects.toMatchObject({ code: '55P03' });
    const pipelining = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    const texts = ["SET lock_timeout = '10ms'", BEGIN_REPORT, 'TABLE tree', 'ROLLBACK'];
    pipelining.send(...texts.map(text => frontend.encodeQuery(text)));
    for (const types of ['CZ', 'CZ', 'EZ', 'CZ'])
      expect((await pipelining.untilReady()).map(({ type }) => type).join('')).toBe(types);
    await pipelining.end();
  });

  test('does not use a cached plan with an index that is being dropped concurrently', async () => {
    const reader = await setUp(`${createOrders('dropped')} CREATE INDEX dying ON dropped (customer)`);
    const count = async (): Promise<unknown> =>
      (await reader.query({ name: 'count', text: 'SELECT count(*) FROM dropped WHERE customer = 7' })).rows[0].count;
    await reader.query(KEEP_CURSORS_ON_REPLICAS);
    await reader.query('BEGIN READ ONLY');
    await reader.query('DECLARE c CURSOR FOR SELECT');
    expect([await count(), await count()]).toEqual(['20', '20']);
    // Each of the two transactions keeps the command in one of its waits. In the second, writers ignore the index.
    const { port } = cluster.primary.spec.settings;
    const [first, second] = [await connect({ port }), await connect({ port })];
    await first.query('BEGIN; LOCK dropped IN ACCESS SHARE MODE');
    const drop = sql(cluster.primary, 'DROP INDEX CONCURRENTLY dying');
    await untilServerHas(BUILD_WAITS);
    await second.query('BEGIN; LOCK dropped IN ACCESS SHARE MODE');
    await first.query('COMMIT');
    await untilServerHas(`${BUILD_WAITS} AND EXISTS (SELECT FROM pg_index WHERE NOT indislive)`);
    await sql(cluster.primary, 'INSERT INTO dropped VALUES (0, 7)');
    expect([await count(), await serverOf(reader)]).toEqual(['21', 'n3']);
    await second.query('COMMIT');
    await drop;
  });
});

describe('G11: while replay waits for an export', () => {
  async function startExportAndVacuum(table: string): Promise<pg.Client> {
    const exporter = await setUp(`${createOrders(table)} DELETE FROM ${table} WHERE id > 10000`, { freshWaitMs: 200 });
    await exporter.query(KEEP_CURSORS_ON_REPLICAS);
    await exporter.query('BEGIN READ ONLY');
    await exporter.query(`DECLARE c CURSOR FOR TABLE ${table}`);
    await exporter.query('FETCH 10 FROM c');
    await sql(cluster.primary, `DELETE FROM ${table} WHERE id = 1`);
    await sql(cluster.primary, `VACUUM FULL ${table}`);
    await untilServerHas(REPLAY_WAITS);
    return exporter;
  }

  test('its transaction goes on, and its other reads see new commits', async () => {
    const exporter = await startExportAndVacuum('exported');
    expect([await value(exporter, 'SELECT count(*) FROM exported'), await serverOf(exporter)]).toEqual(['9999', 'n1']);
    await exporter.query('SAVEPOINT s');
    await expect(exporter.query('SELECT 1 / (i - 1) FROM other')).rejects.toMatchObject({ code: '22012' });
    await expect(exporter.query('FETCH c')).rejects.toMatchObject({ code: '25P02' });
    await exporter.query('ROLLBACK TO s');
    expect((await exporter.query('FETCH ALL FROM c')).rowCount).toBe(9990);
    expect((await exporter.query('COMMIT')).command).toBe('COMMIT');
  });

  test('its transaction can export the next table after it has closed its cursor', async () => {
    const exporter = await startExportAndVacuum('first');
    await exporter.query('CLOSE c');
    await exporter.query('DECLARE c CURSOR FOR TABLE first');
    expect([(await exporter.query('FETCH ALL FROM c')).rowCount, await serverOf(exporter)]).toEqual([9999, 'n1']);
  });

  test('a second open cursor gets an error instead of stale rows, if the fetched rows have changed', async () => {
    const exporter = await startExportAndVacuum('nested');
    await expect(exporter.query('DECLARE d CURSOR FOR TABLE nested')).rejects.toMatchObject({ code: '40001' });
  });

  test('its transaction goes on with its settings after a result that is too large for a replay', async () => {
    const exporter = await setUp(createOrders('large'), { freshWaitMs: 200 });
    await exporter.query(KEEP_CURSORS_ON_REPLICAS);
    await exporter.query('BEGIN READ ONLY');
    await exporter.query("SET LOCAL work_mem = '7MB'");
    // With a row limit, node-postgres reads a portal in parts.
    await exporter.query({ text: "SELECT repeat('x', 500) FROM large", rows: 15_000 } as pg.QueryConfig);
    await sql(cluster.primary, 'TRUNCATE large');
    await untilServerHas(REPLAY_WAITS);
    expect(await value(exporter, "SELECT count(*) || ' ' || current_setting('work_mem') FROM large")).toBe('0 7MB');
  });

  test("another router's read does not stay in the queue for the lock", async () => {
    await startExportAndVacuum('queued');
    const second = await startExtraProxy(cluster, { readsInTransactions: 'all', roleReplicas: { nobody: 'n2' } });
    const reader = await connect({ port: second.port, options: '-c understudy.consistency=eventual' });
    expect([await value(reader, 'SELECT count(*) FROM queued'), await serverOf(reader)]).toEqual(['9999', 'n1']);
  });
});

describe('a transaction that has read one table, and needs another that an overlapping migration has locked', () => {
  async function readBoth(begin: string, name: string): Promise<unknown> {
    const report = await setUp(createOrders(`${name}_a`) + createOrders(`${name}_b`), { freshWaitMs: 1_000 });
    await report.query(begin);
    await report.query("SET LOCAL work_mem = '7MB'");
    await report.query(`SELECT count(*) FROM ${name}_a`);
    const migration = await connect({ port: cluster.primary.spec.settings.port });
    await migration.query(`BEGIN; ALTER TABLE ${name}_b ADD note text`);
    await sql(cluster.primary, `ALTER TABLE ${name}_a ADD note text`);
    await migration.query('COMMIT');
    if (begin === BEGIN_REPORT) await untilServerHas(REPLAY_WAITS);
    return await value(report, `SELECT count(*) FROM ${name}_b`);
  }

  test('continues at READ COMMITTED', async () => {
    expect(await readBoth('BEGIN READ ONLY', 'moving')).toBe('20000');
  });

  test('gets an error instead of waiting for ever, if its snapshot binds it to the replica', async () => {
    await expect(readBoth(BEGIN_REPORT, 'bound')).rejects.toMatchObject({ code: '40001' });
  });
});

test('a replica that is set aside for a role serves that role and no other', async () => {
  const application = await setUp('', { roleReplicas: { analyst: 'n2' } });
  const analyst = await connect({ user: 'analyst', password: 'analyst' });
  const ports = async (client: pg.Client): Promise<Set<unknown>> => {
    const seen = new Set();
    for (let i = 0; i < 30; i++)
      seen.add(await value(client, '/* understudy:consistency=eventual */ SELECT inet_server_port()'));
    return seen;
  };
  expect([await ports(analyst), await ports(application)]).toEqual([new Set([portOf(0)]), new Set([portOf(1)])]);
});

describe('a slow read stops on its server', () => {
  const PAIRS = 'SELECT count(*) AS pairs FROM generate_series(1, $1::int) AS a, generate_series(1, $1::int) AS b';
  const RUNNING = "state = 'active' AND query LIKE 'SELECT count(*) AS pairs%'";

  test.each([
    ['on', 'cancel'],
    ['on', 'disconnect'],
    ['off', 'disconnect'],
  ] as const)('with lanes %s, after a %s', async (lanes, ending) => {
    const client = await setUp('', { lanes });
    const before = fixture.proxy.stats().laneReads;
    if (lanes === 'on')
      await until('a lane', async () => (await client.query(PAIRS, [1])) && fixture.proxy.stats().laneReads > before);
    const outcome = client.query(PAIRS, [1_000_000]).catch((error: pg.DatabaseError) => error.code);
    await untilServerHas(RUNNING);
    if (ending === 'disconnect') client.connection.stream.destroy();
    else cancelQuery(client);
    expect(await outcome).toBe(ending === 'cancel' ? '57014' : undefined);
    await until('the read has stopped', async () => (await findOnServers(RUNNING)).length === 0);
  });
});

test('G14: reads that hang on one replica finish on another, and that replica is reported', async () => {
  const first = await setUp('', { consistency: 'eventual' });
  const readers = [first, ...(await Promise.all(Array.from({ length: 7 }, () => connect())))];
  const readAll = () => Promise.all(readers.map(each => value(each, 'SELECT inet_server_port()')));
  const frozen = new Set<number>();
  onTestFinished(() => signalAll([...frozen], 'SIGCONT'));
  const reported = await until('the replica is reported', async () => {
    await readAll();
    const idle = "SELECT pid FROM pg_stat_activity WHERE state = 'idle' AND query = 'SELECT inet_server_port()'";
    for (const { pid } of await sql(cluster.replicas[0]!, idle)) frozen.add(Number(pid));
    signalAll([...frozen], 'SIGSTOP');
    return fixture.proxy.stats().stallingReplicas;
  });
  expect(reported).toEqual(['n2']);
});

test('G14: a new statement leaves a replica that answers nothing, which gets reads again when it is back', async () => {
  const client = await setUp('', { consistency: 'eventual', lanes: 'off', connectTimeoutMs: 3_600_000 });
  const answers: Promise<unknown>[] = [];
  await until('a read runs on the first replica', async () => {
    const nap = `pg_sleep(600 * (inet_server_port() = ${portOf(0)})::int)`;
    answers.push(value(await connect(), `SELECT inet_server_port() AS run${answers.length} FROM other, ${nap}`));
    return (await findOnServers("wait_event = 'PgSleep'")).length > 0;
  });
  const backends = await sql(
    cluster.replicas[0]!,
    "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend'",
  );
  const pids = backends.map(({ pid }) => Number(pid));
  signalAll(pids, 'SIGSTOP');
  try {
    expect(await Promise.all(answers)).not.toContain(portOf(0));
  } finally {
    signalAll(pids, 'SIGCONT');
  }
  await until('the replica reads', async () => (await value(client, 'SELECT inet_server_port()')) === portOf(0));
});

test('a replica that was slow gets a trial read, also if a lane must first be opened for that read', async () => {
  const start = vi.spyOn(PositionTracker.prototype, 'start');
  onTestFinished(() => start.mockRestore());
  const client = await setUp('', { consistency: 'eventual' });
  const { candidates } = (start.mock.contexts[0] as PositionTracker).view;
  const slow = candidates.find(({ server }) => server.id === 'n2')!;

  await until('the read uses lanes', async () => {
    const before = fixture.proxy.stats().laneReads;
    await client.query('TABLE other');
    return fixture.proxy.stats().laneReads > before;
  });
  // No lane has this setting yet. Only the slow replica is due for a trial.
  const tenant = await connect({ options: '-c work_mem=7MB' });
  for (const replica of candidates) {
    replica.admittedAtMs = Number.NEGATIVE_INFINITY;
    replica.busySinceMs = replica.lastChosenAtMs = replica === slow ? 0 : Number.POSITIVE_INFINITY;
  }
  recordOverdueRead(slow, 1e9, performance.now() - 1_000);
  await tenant.query('TABLE other');
  expect(await serverOf(tenant)).toBe('n2');
});

test('a read whose settings a frozen backend does not take runs on another server', async () => {
  await setUp('', { lanes: 'off', roleReplicas: { nobody: 'n3' } });
  const backends = await sql(
    cluster.replicas[0]!,
    "SELECT pid FROM pg_stat_activity WHERE usename = 'postgres' AND state = 'idle'",
  );
  const pids = backends.map(({ pid }) => Number(pid));
  const tenant = await connect({ options: '-c work_mem=7MB' });
  signalAll(pids, 'SIGSTOP');
  try {
    await tenant.query('TABLE other');
    expect(await serverOf(tenant)).toBe('n1');
  } finally {
    signalAll(pids, 'SIGCONT');
  }
});

test('a read that was cancelled on a frozen backend does not run on another server', async () => {
  const client = await setUp('', { lanes: 'off', roleReplicas: { nobody: 'n3' } });
  const nap = 'SELECT pg_sleep($1 * pg_is_in_recovery()::int) FROM other';
  await client.query(nap, [0]);
  const outcome = client.query(nap, [600]).catch((error: pg.DatabaseError) => error.code);
  const { pid } = await until(
    'the read runs',
    async () => (await sql(cluster.replicas[0]!, "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))[0],
  );
  signalAll([Number(pid)], 'SIGSTOP');
  try {
    cancelQuery(client);
    expect(await outcome).toBe('57014');
  } finally {
    signalAll([Number(pid)], 'SIGCONT');
  }
});

test('a read that is unusually slow on a healthy replica runs once', async () => {
  const client = await setUp('', { lanes: 'off' });
  for (const seconds of [0, 0, 1.6]) await client.query('SELECT pg_sleep($1) FROM other', [seconds]);
  expect(fixture.proxy.stats().retries).not.toHaveProperty('overdue');
});

test('a read that runs again gets only the rest of its statement_timeout', { tags: 'slow' }, async () => {
  // The client has one replica, so the second run is on the primary.
  const client = await setUp('', { lanes: 'off', roleReplicas: { analyst: 'n3' } });
  const read = 'SELECT pg_sleep($1) AS timed FROM other';
  await client.query("SET statement_timeout = '8s'");
  for (let i = 0; i < 10; i++) await client.query(read, [0.2]);
  const idle = "SELECT pid FROM pg_stat_activity WHERE state = 'idle' AND usename = 'postgres'";
  const frozen = (await sql(cluster.replicas[0]!, idle)).map(({ pid }) => Number(pid));
  onTestFinished(() => signalAll(frozen, 'SIGCONT'));
  signalAll(frozen, 'SIGSTOP');
  // The server's own timeout would come seconds later, with another message.
  await expect(client.query(read, [600])).rejects.toThrow('canceling statement due to user request');
  signalAll(frozen, 'SIGCONT');
});

test('a pinned session does not wait for a second connection to the primary', async () => {
  const client = await setUp('', { roleConnections: { '*': 1 }, queueTimeoutMs: 600_000 });
  await client.query('SELECT pg_advisory_lock(1)');
  await client.query(BEGIN_REPORT);
  expect(await value(client, 'TABLE other')).toBe(1);
});

test('a report that follows a write at once does not wait for the connection of that write', async () => {
  await setUp('', { roleConnections: { '*': 1 }, queueTimeoutMs: 600_000 });
  const client = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  const texts = ["DO $$ BEGIN EXECUTE 'SELECT'; END $$", BEGIN_REPORT, 'TABLE other', 'COMMIT'];
  client.send(...texts.map(text => frontend.encodeQuery(text)));
  expect((await client.untilReady(4)).map(({ type }) => type).join('')).toBe('CZCZTDCZCZ');
  await client.end();
});
