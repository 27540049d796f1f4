// The router's counts of reads, compared with what the clients sent and with the servers' statement logs.

import { readFileSync } from 'node:fs';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';

const { encodeQuery: query, encodeParse, encodeBind, encodeExecute, SYNC, FLUSH } = frontend;
const READ = 'SELECT i FROM items';
/** The read of the requests that run several reads on a replica. Its text differs, so that the logs show them. */
const GROUPED_READ = `${READ} AS grouped`;
const WRITE = 'UPDATE items SET i = i WHERE i = 1';
const run = (sql: string): Buffer[] => [encodeParse('', sql), encodeBind('', ''), encodeExecute()];
const repeat = (times: number, value: string[] = []): Buffer[] =>
  Array.from({ length: times }, () => [encodeBind('', '', value), encodeExecute()]).flat();

let fixture: ProxyFixture;
let admin: pg.Client;
const login = (): Promise<WireClient> => WireClient.login(fixture.port, 'app', 'secret');

beforeAll(async () => {
  fixture = await startProxyFixture(2);
  admin = await connectClient(fixture);
  await admin.query(`CREATE TABLE items AS SELECT generate_series(1, 3) AS i;
    CREATE TABLE visits (i int);
    CREATE FUNCTION visit() RETURNS int LANGUAGE sql AS 'INSERT INTO visits VALUES (1) RETURNING i';
    CREATE UNLOGGED TABLE cache (key text);
    CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE ROLE other LOGIN PASSWORD 'secret';
    GRANT ALL ON items, visits, cache TO app;
    ALTER ROLE app SET log_statement = 'all'`);
  const app = await connectClient(fixture, { user: 'app', password: 'secret' });
  await until('a replica reads', async () => (await app.query(READ)) && !(await lastRoute(app)).startsWith('n1'));
});
afterAll(() => fixture.close());

/** Runs `work`, and returns by how much each counter has grown. */
async function growthOf(
  counters: () => Readonly<Record<string, number | undefined>>,
  work: () => Promise<unknown>,
): Promise<Record<string, number>> {
  const before = counters();
  await work();
  const growth = Object.entries(counters()).map(([key, count = 0]) => [key, count - (before[key] ?? 0)] as const);
  return Object.fromEntries(growth.filter(([, count]) => count > 0));
}
const byReason = () => fixture.proxy.stats().readRoutes!.total;
const sum = (counts: Record<string, number>): number => Object.values(counts).reduce((a, b) => a + b, 0);

/** Each step is sent at once. A step that ends in Flush waits for a CommandComplete, any other for ReadyForQuery. */
type Steps = readonly (string | readonly Buffer[])[];

async function play(client: WireClient, steps: Steps): Promise<void> {
  for (const step of steps) {
    const messages = typeof step === 'string' ? [query(step)] : step;
    client.send(...messages);
    await (messages.at(-1) === FLUSH ? client.until('C') : client.untilReady());
  }
}

async function playInNewSession(steps: Steps): Promise<void> {
  const client = await login();
  await play(client, steps).finally(() => client.end());
}

/** A title, the steps, the number of reads, and how many of them are in write transactions. */
const CASES: readonly (readonly [string, Steps, number, number])[] = [
  ['a simple query', [READ], 1, 0],
  ['an extended query', [[...run(READ), SYNC]], 1, 0],
  ['several statements in a query', [`${GROUPED_READ}; ${GROUPED_READ}; ${GROUPED_READ}`], 3, 0],
  ['a batch that repeats a statement', [[encodeParse('', GROUPED_READ), ...repeat(100), SYNC]], 100, 0],
  ['a statement that is only prepared', [[encodeParse('', READ), SYNC]], 0, 0],
  [
    'rows fetched in parts',
    [[encodeParse('', READ), encodeBind('', ''), encodeExecute('', 1), encodeExecute(), SYNC]],
    1,
    0,
  ],
  ['a cursor', [`DECLARE c CURSOR WITH HOLD FOR ${READ}`, 'FETCH c', 'FETCH c', 'CLOSE c'], 1, 0],
  ['a transaction that only reads', ['BEGIN', READ, READ, 'COMMIT'], 2, 0],
  ['a read-only transaction', ['BEGIN READ ONLY', READ, READ, 'COMMIT'], 2, 0],
  ['BEGIN in a group with a read', [[...run('BEGIN'), ...run(READ), SYNC], READ, 'COMMIT'], 2, 0],
  ['reads around a write', ['BEGIN', READ, WRITE, READ, READ, 'COMMIT', 'BEGIN', READ, 'COMMIT'], 4, 2],
  ['transactions in one query', [`BEGIN; ${READ}; ${WRITE}; ${READ}; COMMIT; ${READ}`], 3, 1],
  ['a read after a row lock', ['BEGIN', `${READ} WHERE i = 2 FOR UPDATE`, READ, 'ROLLBACK'], 2, 2],
  ['a function that writes', ['SELECT visit() FROM items'], 1, 1],
  [
    'a group that moves from a replica to the primary',
    [
      [...run(READ), FLUSH],
      [...run(WRITE), ...run(READ), SYNC],
    ],
    2,
    1,
  ],
];

describe('each read counts once', () => {
  test.each([
    ...CASES,
    ['a read that fails, but not those after it', [`${READ}; SELECT 1 / (i - i) FROM items; ${READ}`], 2, 0],
    ['no read of a failed transaction', ['BEGIN', 'SELECT 1 / (i - i) FROM items', READ, 'ROLLBACK'], 1, 0],
    ['a read that a replica refuses', ['/* understudy:replica */ SELECT visit() + 1'], 1, 1],
    ['set_config is no write', ['BEGIN', "SELECT set_config('a.b', 'c', true)", READ, 'COMMIT'], 2, 0],
    [
      'a batch that is too large to keep',
      [
        [encodeParse('', `/* understudy:primary */ SELECT length($1::text)`), ...repeat(1, ['x']), FLUSH],
        [...repeat(30, ['x'.repeat(100_000)]), SYNC],
      ],
      31,
      0,
    ],
  ] as typeof CASES)('%s', async (_title, steps, reads, inWriteTransactions) => {
    const counts = await growthOf(byReason, () => playInNewSession(steps));
    expect([sum(counts), counts['write-transaction'] ?? 0]).toEqual([reads, inWriteTransactions]);
  });
});

test('a read on a lane counts once', async () => {
  const { laneReads } = fixture.proxy.stats();
  let sent = 0;
  const counts = await growthOf(byReason, async () => {
    const client = await login();
    for (; fixture.proxy.stats().laneReads < laneReads + 5; sent++) await play(client, [READ]);
    await client.end();
  });
  expect(sum(counts)).toBe(sent);
});

test("the counts of a mixed workload agree with the servers' logs", async () => {
  const [clients, rounds, pointReads, groupedReads] = [4, 5, 100, 103];
  const logged = (member: TestMember, pattern: RegExp): number =>
    readFileSync(member.spec.paths.logFile, 'utf8')
      .split('\n')
      .filter(line => /LOG: {2}(statement|execute (?!fetch from))/.test(line))
      .reduce((count, line) => count + (line.match(pattern)?.length ?? 0), 0);
  const logs = (pattern: RegExp) =>
    Object.fromEntries([fixture.primary, ...fixture.replicas].map(m => [m.id, logged(m, pattern)]));
  const measure = () => {
    const { sharedReads, retries } = fixture.proxy.stats();
    return { shared: sharedReads!, retries: sum(retries), grouped: sum(logs(/AS grouped/g)) };
  };
  const steps = [...CASES.flatMap(([, each]) => each), ...Array<string>(pointReads).fill(READ)];
  const workload = () =>
    Promise.all(
      Array.from({ length: clients }, () => playInNewSession(Array.from({ length: rounds }, () => steps).flat())),
    );
  const before = measure();
  let counted: Record<string, number> = {};
  const inLogs = await growthOf(
    () => logs(/SELECT (i|visit\(\)) FROM items/g),
    async () => {
      counted = await growthOf(() => fixture.proxy.stats().reads, workload);
    },
  );
  const after = measure();
  expect(sum(counted) + after.shared - before.shared).toBe(
    clients * rounds * (pointReads + CASES.reduce((total, [, , reads]) => total + reads, 0)),
  );
  for (const [member, count] of Object.entries(counted)) expect(inLogs[member]).toBeGreaterThanOrEqual(count);
  // The logs also have the reads whose responses the router discarded, mostly because a replica was stale. A retry
  // explains one such read, or one group of at most 100.
  const discardedInGroups = after.grouped - before.grouped - clients * rounds * groupedReads;
  const discardedAlone = sum(inLogs) - sum(counted) - discardedInGroups;
  expect(discardedAlone + Math.ceil(discardedInGroups / 100)).toBeLessThanOrEqual(after.retries - before.retries);
});

describe('the reason of a read on the primary', () => {
  test.each<readonly [string, Steps]>([
    ['relation-of-primary', ['BEGIN ISOLATION LEVEL SERIALIZABLE', 'TABLE cache', 'COMMIT']],
    ['asked-for-primary', ["SET understudy.route = 'primary'", 'BEGIN', READ, 'COMMIT']],
    ['hint-primary', [`/* understudy:primary */ ${READ}`]],
    ['sent-with-others', [`${READ}; ${WRITE}`]],
  ])('%s', async (reason, steps) => {
    expect(await growthOf(byReason, () => playInNewSession(steps))).toEqual({ [reason]: 1 });
  });

  test('has an example without values, which other roles cannot see', async () => {
    const sql = "SET app.pin = 4711; SELECT 4712, 'hunter2' FROM pg_locks; SET app.word = hunter3";
    await playInNewSession([sql]);
    const rowFor = async (client: pg.Client) =>
      (await client.query('SHOW understudy.reads')).rows.find(({ reason }) => reason === 'relation-of-server');
    const row = await rowFor(admin);
    expect(row).toMatchObject({ role: 'primary', last_minute: '1', user: 'app', detail: 'pg_locks' });
    expect(row.example).toMatch(/^select .* from pg_locks$/);
    expect(row.example).not.toMatch(/471|hunter/);
    const other = await connectClient(fixture, { user: 'other', password: 'secret' });
    expect(await rowFor(other)).toEqual({ ...row, example: null, detail: null, database: null, user: null });
  });
});
