import { Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { setImmediate } from 'node:timers/promises';
import { frontend } from '@understudy/wire';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { Crowd } from '../../../../../test/consistency/crowd.ts';
import { WorkloadStats } from '../../../../../test/consistency/tally.ts';
import { CREDENTIALS } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  ManualTopology,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { type SharedRead, SharedReads } from '../../../src/lanes/shared-reads.ts';
import { SharedReader } from '../../../src/session/shared-read.ts';

const CLIENT_COUNT = 8;
const SLOW = '(SELECT count(*) FROM generate_series(1, 50000))';

let fixture: ProxyFixture;
let clients: pg.Client[];

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  clients = await Promise.all(Array.from({ length: CLIENT_COUNT }, () => connectClient(fixture)));
  await clients[0]!.query(`
    CREATE TABLE post AS SELECT id FROM generate_series(1, 1000) id;
    CREATE TABLE gate AS SELECT 1 AS id;
    CREATE VIEW lucky AS SELECT random() AS value;
    CREATE VIEW sample AS SELECT sum(id * id) AS value FROM post TABLESAMPLE bernoulli (50);
    CREATE FUNCTION token() RETURNS uuid LANGUAGE sql AS 'SELECT gen_random_uuid()'`);
  await untilShared(client =>
    client
      .query(`SELECT ${SLOW} FROM lucky, sample, token() WHERE false`)
      .then(() => client.query(`SELECT ${SLOW} FROM gate`)),
  );
});

afterEach(() => vi.restoreAllMocks());
afterAll(() => fixture?.close());

const sharedReads = (): number => fixture.proxy.stats().sharedReads ?? 0;
const executedReads = (): number => Object.values(fixture.proxy.stats().reads).reduce((sum, n) => sum + n, 0);

/** Runs `work` on all clients at once, until the router has shared a read. Returns the number of rounds. */
async function untilShared(work: (client: pg.Client, index: number) => Promise<unknown>): Promise<number> {
  const before = sharedReads();
  let rounds = 0;
  await until('a read is shared', async () => {
    rounds += 1;
    await Promise.all(clients.map(work));
    return sharedReads() > before;
  });
  return rounds;
}

test.each([
  ['a simple query', () => ({ text: `SELECT 7 AS id, ${SLOW}` })],
  ['an unnamed statement', () => ({ text: `SELECT id, ${SLOW} FROM post WHERE id = $1`, values: [7] })],
  [
    'statements with different names',
    (i: number) => ({ name: `s${i}`, text: `SELECT $1::int AS id, ${SLOW}`, values: [7] }),
  ],
])('clients share %s, and each read is counted once', async (_, queryOf) => {
  const read = async (client: pg.Client, i: number): Promise<void> =>
    expect((await client.query(queryOf(i))).rows).toEqual([{ id: 7, count: '50000' }]);
  const before = sharedReads() + executedReads();
  const rounds = (await untilShared(read)) + (await untilShared(read));
  expect(sharedReads() + executedReads() - before).toBe(rounds * CLIENT_COUNT);
});

test('reads with different parameters get their own results', async () => {
  await untilShared(async (client, i) => {
    const { rows } = await client.query(`SELECT id, ${SLOW} FROM post WHERE id = $1`, [1 + (i % 2)]);
    expect(rows[0].id).toBe(1 + (i % 2));
  });
});

test('a transaction goes on after a shared read', async () => {
  await untilShared(async (client, i) => {
    await client.query('BEGIN');
    await client.query(`SELECT ${SLOW} FROM post WHERE id = 1`);
    await client.query('INSERT INTO post VALUES ($1)', [-1 - i]);
    await client.query('ROLLBACK');
    expect((await client.query('SELECT FROM post WHERE id = $1', [-1 - i])).rowCount).toBe(0);
  });
});

test.each([
  `SELECT random(), ${SLOW}`,
  `SELECT value, ${SLOW} FROM lucky`,
  `SELECT value, ${SLOW} FROM sample`,
  `SELECT token(), ${SLOW}`,
  `SELECT inet_client_port(), ${SLOW}`,
  `SELECT repeat('x', 300000), ${SLOW}`,
])('each client runs %s itself', async sql => {
  const before = sharedReads();
  for (let round = 0; round < 2; round++) await Promise.all(clients.map(client => client.query(sql)));
  expect(sharedReads()).toBe(before);
});

test('each client gets the error of a failing read', async () => {
  const results = await Promise.allSettled(clients.map(client => client.query(`SELECT 1 / (${SLOW} - 50000)`)));
  expect(results).toMatchObject(clients.map(() => ({ reason: { code: '22012' } })));
});

test.each(['leader', 'follower'] as const)('a cancel fails only the read of its own client, a %s', async role => {
  // The reads run on the primary and wait for this lock.
  const locker = await connectClient(fixture);
  const proxy = await startExtraProxy(
    { ...fixture, topology: new ManualTopology(topologyWithPrimary(1, fixture.primary, [])) },
    {},
  );
  const login = () => WireClient.login(proxy.port, 'postgres', CREDENTIALS.superuser);
  const readers = [await login()];
  const read = frontend.encodeQuery('SELECT id FROM gate');
  const enter = vi.spyOn(SharedReads.prototype, 'enter');
  await until('the router knows the table', async () => {
    readers[0]!.send(read);
    await readers[0]!.untilReady();
    return enter.mock.calls.length > 0;
  });
  enter.mockClear();
  await locker.query('BEGIN; LOCK gate');
  readers[0]!.send(read);
  while (enter.mock.calls.length === 0) await setImmediate();
  // Readers are added until one of them follows another. The calls of `enter` are in the order of `readers`.
  const findLeader = (): number => enter.mock.calls.findIndex(([{ followers }]) => followers.length > 0);
  while (findLeader() < 0) {
    const next = [await login(), await login()];
    for (const reader of next) {
      readers.push(reader);
      reader.send(read);
      while (enter.mock.calls.length < readers.length) await setImmediate();
    }
    await until('the waiting reads start', async () => enter.mock.calls.at(-1)![0].group?.waiting === null);
  }
  const [cancelled] = readers.splice(findLeader() + (role === 'leader' ? 0 : 1), 1);
  // A server ignores a cancel that arrives before the statement has started.
  await until('the read is cancelled', async () => {
    await cancelled!.cancel();
    return cancelled!.pending !== '';
  });
  expect((await cancelled!.untilReady()).map(formatWireMessage).join()).toContain('57014');
  await locker.query('ROLLBACK');
  for (const reader of readers) expect((await reader.untilReady()).map(({ type }) => type).join('')).toBe('TDCZ');
  await Promise.all([cancelled!, ...readers].map(reader => reader.end()));
});

test('a leader whose client has stopped reading does not hold up its followers', async () => {
  // The router's socket to the first leader with followers reports a full buffer.
  let slowPort: number | undefined;
  const fullSockets = new Set<Socket>();
  const { lead } = SharedReader.prototype;
  vi.spyOn(SharedReader.prototype, 'lead').mockImplementation(function (this: SharedReader, read) {
    if (read.followers.length > 0) slowPort ??= Number(read.request.messages[0]!.statement!.clientName);
    lead.call(this, read);
  });
  Object.defineProperty(Socket.prototype, 'writableNeedDrain', {
    configurable: true,
    get(this: Socket): boolean {
      if (slowPort !== undefined && this.remotePort === slowPort) fullSockets.add(this);
      return fullSockets.has(this) || Reflect.get(Duplex.prototype, 'writableNeedDrain', this);
    },
  });
  let finishedCount = 0;
  const reading = clients.map(async client => {
    const name = String((client.connection.stream as Socket).localPort);
    while (slowPort === undefined) await client.query({ name, text: `SELECT 8, ${SLOW}` });
    finishedCount += 1;
  });
  onTestFinished(async () => {
    Reflect.deleteProperty(Socket.prototype, 'writableNeedDrain');
    for (const socket of fullSockets) socket.emit('drain');
    await Promise.all(reading);
  });
  await until('the other clients have their answers', async () => finishedCount === CLIENT_COUNT - 1);
});

/** Runs the consistency checker's crowd until `isDone`, and returns what it has found. */
async function runCrowd(
  table: string,
  isDone: (stats: WorkloadStats) => boolean,
  countedRows = 30_000,
): Promise<WorkloadStats> {
  const stats = new WorkloadStats();
  const config = { host: '127.0.0.1', port: fixture.port, user: 'postgres', password: CREDENTIALS.superuser };
  const crowd = new Crowd(table, () => new pg.Client(config), stats, countedRows);
  await crowd.prepare();
  const deadlineMs = performance.now() + 60_000;
  await crowd.run(() => isDone(stats) || performance.now() > deadlineMs);
  expect([isDone(stats), stats.unexpectedErrors]).toEqual([true, []]);
  return stats;
}

test("shared reads are fresh, and have their own client's role and settings", async () => {
  const before = sharedReads();
  expect((await runCrowd('sound', () => sharedReads() > before + 40)).anomalies.broken).toEqual([]);
});

/** Replaces `SharedReads.enter` with a faulty version, which can call the real one. */
function injectFault(faulty: (read: SharedRead, enter: () => 'run' | 'wait') => 'run' | 'wait'): void {
  const { enter } = SharedReads.prototype;
  vi.spyOn(SharedReads.prototype, 'enter').mockImplementation(function (this: SharedReads, read) {
    return faulty(read, () => enter.call(this, read));
  });
}

test('the checker detects a read that joins an execution that has started', async () => {
  injectFault((read, enter) => {
    const outcome = enter();
    const { leader, state, waiting } = read.group!;
    if (state === 'running' && leader.followers.length > 0 && waiting?.delete(read))
      leader.followers = [...leader.followers, read];
    return outcome;
  });
  // A commit must begin and end while a read runs, so the reads are long.
  await runCrowd('late', ({ anomalies }) => anomalies.counts.strong.stale > 0, 300_000);
});

test('the checker detects a group that ignores the role', async () => {
  injectFault((read, enter) => {
    Object.assign(read, { settings: read.settings.replace(/\["role( oid)?",".*?"\]/g, '') });
    return enter();
  });
  await runCrowd('roleless', ({ anomalies }) => anomalies.counts.strong.foreign > 0);
});
