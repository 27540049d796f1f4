// Reads that are sent before their replica is known to be fresh. The replica replays no commits while they first run.

import { backend, frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';
import { PositionTracker } from '../../../src/freshness/position-tracker.ts';
import { PrimaryProber } from '../../../src/freshness/primary-probe.ts';
import { SpeculativeReads } from '../../../src/speculation/speculative-reads.ts';
import { connectDirectly } from '../support/statement-results.ts';

let fixture: ProxyFixture;
let writers: Record<'the router' | 'another route', pg.Client>;
let replica: pg.Client;
let positions: PositionTracker;

beforeAll(async () => {
  const start = vi.spyOn(PositionTracker.prototype, 'start');
  fixture = await startProxyFixture(1, { readsInTransactions: 'all', freshWaitMs: 600_000 });
  positions = start.mock.contexts[0] as PositionTracker;
  await sql(fixture.primary, 'CREATE TABLE t AS SELECT 0 AS n');
  writers = { 'the router': await connectClient(fixture), 'another route': await connectDirectly(fixture) };
  replica = await connectClient(fixture, { port: fixture.replicas[0]!.spec.settings.port });
});

afterAll(() => fixture?.close());

const { plan } = SpeculativeReads.prototype;

/** Plans each read as a quick one, which it may not be on a busy machine, and without the misses of earlier tests. */
function planWithoutHistory(): void {
  vi.spyOn(SpeculativeReads.prototype, 'plan').mockImplementation((options, wait, session, _, onlyId) =>
    plan.call(new SpeculativeReads(positions), options, wait, session, 0, onlyId),
  );
}

beforeEach(planWithoutHistory);

afterEach(async () => {
  vi.restoreAllMocks();
  await delayReplay('0');
});

async function delayReplay(by: string): Promise<void> {
  await replica.query(`ALTER SYSTEM SET recovery_min_apply_delay = '${by}'`);
  await replica.query('SELECT pg_reload_conf()');
  const show = async () => (await replica.query('SHOW recovery_min_apply_delay')).rows[0].recovery_min_apply_delay;
  await until(`a delay of ${by}`, async () => (await show()) === by);
  // The postmaster accepts a connection only after it has signalled all processes, including the one that replays.
  if (by !== '0') await sql(fixture.replicas[0]!, 'SELECT 1');
}

const increment = async (writer: pg.Client): Promise<number> =>
  (await writer.query('UPDATE t SET n = n + 1 RETURNING n')).rows[0].n;

/** Returns when the router knows that the replica has caught up. */
async function settle(): Promise<void> {
  const client = writers['the router'];
  await until(
    'the replica answers',
    async () => (await client.query('SELECT n FROM t')) && (await lastRoute(client)).startsWith('n2'),
  );
  await until(
    'its position is known',
    async () => positions.serverStates.get('n2')!.position.lsn >= positions.consistencyState.floor.lsn,
  );
}

/** Commits a new value, and starts the read. The replica gets that value only after a response has been rejected. */
async function readAfterMiss<T>(writer: pg.Client, read: (n: number) => Promise<T>): Promise<[T, number]> {
  await settle();
  await delayReplay('1h');
  const n = await increment(writer);
  const validate = vi.spyOn(SpeculativeReads.prototype, 'validate');
  const missed = until('a response is rejected', async () => validate.mock.results.some(({ value }) => !value));
  const [result] = await Promise.all([read(n), missed.then(() => delayReplay('0'))]);
  return [result, n];
}

describe.each(['the router', 'another route'] as const)('G4: a read sees a commit by %s', route => {
  test.each([
    ['on a lane', [], 'SELECT n FROM t'],
    ['with a response that is larger than the buffer', [], "SELECT n, repeat('x', 2000000) FROM t"],
    ['with settings', ["SET statement_timeout = '1min'"], 'SELECT n FROM t AS a'],
    ['in a deferred transaction', ['BEGIN'], 'SELECT n FROM t AS b'],
    ['in a transaction that it opens', ['BEGIN READ ONLY'], 'SELECT n, now() FROM t'],
    ['at REPEATABLE READ', ['BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY'], 'SELECT n FROM t'],
    ['although it fails on the old data', [], 'SELECT n, 1 / (n = #)::int FROM t'],
    [
      'although it does not end on the old data',
      [],
      'SELECT n, (SELECT count(*) FROM (SELECT generate_series(1, (# - n) * 1e12)) s) FROM t',
    ],
  ])('%s', async (_, setup, text) => {
    const reader = await connectClient(fixture);
    for (const statement of setup) await reader.query(statement);
    const [{ rows }, n] = await readAfterMiss(writers[route], next => reader.query(text.replace('#', `${next}`)));
    expect(rows.map(row => row.n)).toEqual([n]);
    expect(await lastRoute(reader)).toMatch(/^n2/);
    await reader.end();
  });

  test.each(['1', '1 / (n = #)::int'])('in a transaction with a setting, if it selects %s', async column => {
    const wire = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, {
      'understudy.consistency': 'eventual',
    });
    onTestFinished(() => wire.end());
    const [messages, n] = await readAfterMiss(writers[route], next => {
      const read = `/* understudy:consistency=strong */ SELECT n, current_setting('app.a'), ${column.replace('#', `${next}`)} FROM t`;
      const texts = ['BEGIN', "SET LOCAL app.a = 'x'", 'SELECT FROM t LIMIT 0', read, 'COMMIT'];
      // The transaction would leave its replica during a pause.
      wire.send(Buffer.concat(texts.map(text => frontend.encodeQuery(text))));
      return wire.untilReady(texts.length);
    });
    expect(messages.filter(({ type }) => type === 'D').map(({ frame }) => backend.readDataRow(frame))).toEqual([
      [`${n}`, 'x', '1'],
    ]);
    expect(formatWireMessage(messages.at(-2)!)).toContain('COMMIT');
  });

  test('in a pipeline', async () => {
    const wire = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    onTestFinished(() => wire.end());
    const [messages, n] = await readAfterMiss(writers[route], () => {
      wire.send(Buffer.concat([0, 1, 2].map(i => frontend.encodeQuery(`SELECT n + ${i}, repeat('x', 20000) FROM t`))));
      return wire.untilReady(3);
    });
    const values = messages
      .filter(({ type }) => type === 'D')
      .map(({ frame }) => Number(backend.readDataRow(frame)[0]));
    expect(values).toEqual([n, n + 1, n + 2]);
  });
});

test('a retry on the same connection does not continue the transaction of the rejected run', async () => {
  const reader = await connectClient(fixture);
  await reader.query('BEGIN');
  const [{ rows }] = await readAfterMiss(writers['another route'], () =>
    reader.query("SELECT set_config('app.runs', concat(current_setting('app.runs', true), 'x'), true)"),
  );
  expect(rows).toEqual([{ set_config: 'x' }]);
  await reader.end();
});

test('G4: a read at the level `session` sees the write before it', async () => {
  const client = await connectClient(fixture, { options: '-c understudy.consistency=session' });
  const [{ rows }, n] = await readAfterMiss(client, () => client.query('SELECT n FROM t'));
  expect(rows).toEqual([{ n }]);
});

test('SET LOCAL ROLE finds a role that the replica lacks at first', async () => {
  const [reader, writer] = [await connectClient(fixture), writers['another route']];
  await reader.query('BEGIN');
  await readAfterMiss(writer, () => writer.query('CREATE ROLE late').then(() => reader.query('SET LOCAL ROLE late')));
  expect((await reader.query('SELECT current_user')).rows).toEqual([{ current_user: 'late' }]);
  await reader.end();
});

test('G16: a role that the replica refuses in a preamble does not leave the read to the login role', async () => {
  const [reader, writer] = [await connectClient(fixture), writers['another route']];
  await settle();
  await delayReplay('1h');
  await writer.query('CREATE ROLE unknown_there; GRANT SELECT ON t TO unknown_there');
  await reader.query("/* understudy:primary */ SELECT set_config('role', 'unknown_there', false)");
  const report = vi.spyOn(SpeculativeReads.prototype, 'requestReport');
  const reading = reader.query('SELECT current_user, pg_is_in_recovery() FROM t');
  await until('the read is sent', () => report.mock.calls.length > 0);
  await delayReplay('0');
  expect((await reading).rows[0].current_user).toBe('unknown_there');
  await reader.end();
});

test('SET TRANSACTION still works after settings that follow a commit', async () => {
  const reader = await connectClient(fixture);
  await settle();
  for (const statement of ['BEGIN', 'SET LOCAL ROLE postgres']) await reader.query(statement);
  await increment(writers['the router']);
  await reader.query('SET LOCAL ROLE postgres');
  await reader.query('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY');
  expect((await reader.query('COMMIT')).command).toBe('COMMIT');
});

test("G4: a read needs no WAL of an unfinished transaction, but does need an asynchronous commit's", async () => {
  const [reader, writer] = [await connectClient(fixture), writers['another route']];
  // A background process may flush the WAL, or a periodic probe may come between the two writes.
  await until('a replica answers from behind the floor', async () => {
    await writer.query('ROLLBACK');
    const n = await increment(writer);
    await writer.query('BEGIN; UPDATE t SET n = n + 1');
    await until('the commit is replayed', async () => (await replica.query('TABLE t')).rows[0].n === n);
    expect((await reader.query('SELECT n FROM t')).rows).toEqual([{ n }]);
    const isBehind = positions.serverStates.get('n2')!.position.lsn < positions.consistencyState.floor.lsn;
    return isBehind && (await lastRoute(reader)).startsWith('n2');
  });
  const { rows } = await writer.query('TABLE t');
  await writer.query('SET LOCAL synchronous_commit = off; COMMIT');
  expect((await reader.query('SELECT n FROM t')).rows).toEqual(rows);
});

/** Makes every speculative read miss, and returns the spy that counts them. */
function missAlways() {
  vi.spyOn(PrimaryProber.prototype, 'expectsCommits', 'get').mockReturnValue(true);
  const { validate } = SpeculativeReads.prototype;
  const reads = new SpeculativeReads(positions);
  vi.spyOn(SpeculativeReads.prototype, 'plan').mockImplementation((options, wait, session, _, onlyId) =>
    plan.call(reads, options, wait, session, 0, onlyId),
  );
  return vi.spyOn(SpeculativeReads.prototype, 'validate').mockImplementation(read => {
    return validate.call(reads, { ...read, sessionFloor: null, floor: { timeline: 1, lsn: 2n ** 60n } });
  });
}

test('most reads wait for their probe while speculation keeps missing', async () => {
  await settle();
  const missing = missAlways();
  for (let i = 0; i < 80; i++) await writers['the router'].query('SELECT n FROM t');
  expect(missing.mock.calls.length).toBeGreaterThan(4);
  expect(missing.mock.calls.length).toBeLessThan(30);
});

/** Keeps the answers to probes from the router until `release` is called. */
function holdProbes() {
  const { probePrimary } = WalPositionMonitor.prototype;
  let release = (): void => undefined;
  const released = new Promise<void>(resolve => (release = resolve));
  onTestFinished(release);
  vi.spyOn(WalPositionMonitor.prototype, 'probePrimary').mockImplementation(function (this: WalPositionMonitor) {
    return probePrimary.call(this).finally(() => released);
  });
  return release;
}

const findBackend = (text: string): Promise<number> =>
  until(
    'the replica has got the read',
    async () => (await replica.query('SELECT pid FROM pg_stat_activity WHERE query = $1', [text])).rows[0]?.pid,
  );

test('a large response that arrives before its probe is delivered whole', async () => {
  const reader = await connectClient(fixture);
  await settle();
  const release = holdProbes();
  const text = "SELECT i, repeat('x', 1000) FROM t, generate_series(1, 3000) i";
  const reading = reader.query(text);
  await findBackend(text);
  release();
  expect((await reading).rows.map(({ i }) => i)).toEqual(Array.from({ length: 3000 }, (_, i) => i + 1));
});

test('a cancel is not lost with a discarded response', async () => {
  const wire = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => wire.end());
  await settle();
  holdProbes();
  const text = 'SELECT n FROM t AS cancelled';
  wire.send(frontend.encodeQuery(text));
  await findBackend(text);
  await wire.cancel();
  expect((await wire.untilReady()).map(formatWireMessage).join()).toContain('57014');
});

test("a role that may not ask for the replica's position still reads there", async () => {
  await writers['another route'].query(`CREATE ROLE limited LOGIN PASSWORD 'x'; GRANT SELECT ON t TO limited;
    REVOKE EXECUTE ON FUNCTION pg_last_wal_replay_lsn FROM PUBLIC`);
  const reader = await connectClient(fixture, { user: 'limited', password: 'x' });
  await reader.query('SELECT n FROM t');
  const [{ rows }, n] = await readAfterMiss(writers['the router'], () => reader.query('SELECT n FROM t'));
  expect([rows, await lastRoute(reader)]).toEqual([[{ n }], expect.stringMatching(/^n2/)]);
});
