// What a client has read on a replica agrees with what it then does on the primary, and with what a primary would show.

import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, connect, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';

let fixture: ProxyFixture;
let replica: TestMember;

const value = async (c: pg.Client, text: string, values?: unknown[]): Promise<unknown> =>
  Object.values((await c.query(text, values)).rows[0])[0];
const outcomeOf = (c: pg.Client, text: string): Promise<unknown> =>
  c.query(text).then(
    ({ rowCount }) => rowCount,
    ({ code }) => code,
  );

async function run(c: pg.Client, ...texts: readonly string[]): Promise<pg.Client> {
  for (const text of texts) await c.query(text);
  return c;
}

async function open(on = fixture): Promise<pg.Client> {
  const c = await connectClient(on);
  onTestFinished(() => c.end());
  await until('a read goes to the replica', () => value(c, 'SELECT pg_is_in_recovery() FROM one'));
  return c;
}

const hasBackend = async (member: TestMember, condition: string): Promise<boolean> =>
  (await sql(member, `SELECT FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND ${condition}`)).length > 0;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  replica = fixture.replicas[0]!;
  await sql(
    fixture.primary,
    `CREATE TABLE one AS SELECT 1 AS i; CREATE TABLE orders (id serial); CREATE TABLE jobs (id int, done bool);
    CREATE TABLE plain (at timestamptz); CREATE TABLE by_default (at timestamptz DEFAULT now());
    CREATE DOMAIN mark AS timestamptz DEFAULT CURRENT_TIMESTAMP; CREATE TABLE by_domain (at mark);
    CREATE TABLE by_trigger (at timestamptz); CREATE VIEW by_view AS TABLE by_default;
    CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.at = now(); RETURN NEW; END';
    CREATE TRIGGER stamp BEFORE INSERT ON by_trigger FOR EACH ROW EXECUTE FUNCTION stamp();
    CREATE FUNCTION log_run() RETURNS void LANGUAGE sql AS 'INSERT INTO by_default DEFAULT VALUES'`,
  );
  await waitForReplicaCatchUp(fixture);
});

afterAll(() => fixture?.close());

describe('G10: a transaction whose BEGIN has not preceded its reads', () => {
  let readCount = 0;
  const addOrder = () => sql(fixture.primary, 'INSERT INTO orders DEFAULT VALUES');

  /** Returns a read that has so far occurred only in transactions that did not write. */
  async function learnRead(c: pg.Client, condition = 'true'): Promise<string> {
    const read = `SELECT count(*) AS read_${++readCount} FROM orders WHERE ${condition}`;
    for (let i = 0; i < 5; i++) await run(c, 'BEGIN', read, 'COMMIT');
    return read;
  }

  test.each([
    'INSERT INTO by_default DEFAULT VALUES',
    'INSERT INTO by_domain DEFAULT VALUES',
    'INSERT INTO by_trigger DEFAULT VALUES',
    'INSERT INTO by_view DEFAULT VALUES',
    "INSERT INTO plain VALUES ('now')",
    'SELECT log_run()',
    'SELECT now()',
  ])('fails at %s if a read has changed, and its next run does not', async write => {
    const c = await open();
    const read = await learnRead(c);
    for (const expected of ['40001', 1]) {
      await run(c, 'BEGIN', read);
      await addOrder();
      expect(await outcomeOf(c, write)).toBe(expected);
      await c.query('ROLLBACK');
    }
  });

  test('does not occur in a job with a new text for each read, even if the pool is busy', async () => {
    const busy = await startExtraProxy(fixture, { poolSize: 2 });
    const [c, other] = [await open(busy), await open(busy)];
    await run(other, 'BEGIN', 'INSERT INTO plain DEFAULT VALUES');
    for (let i = 0; i < 3; i++) {
      await run(c, 'BEGIN', `SELECT count(*) AS read_${++readCount} FROM orders`);
      await addOrder();
      expect(await outcomeOf(c, 'INSERT INTO by_default DEFAULT VALUES')).toBe(1);
      await c.query('COMMIT');
    }
  });

  test('reads on a replica if it is read-only, even if its read is new and the pool is busy', async () => {
    const busy = await startExtraProxy(fixture, { poolSize: 2 });
    const [c, other] = [await open(busy), await open(busy)];
    await run(other, 'BEGIN', 'INSERT INTO plain DEFAULT VALUES');
    await c.query('BEGIN READ ONLY');
    expect(await value(c, `SELECT pg_is_in_recovery() AS read_${++readCount} FROM one`)).toBe(true);
  });

  test('does not occur when many jobs begin with the same new read at once', async () => {
    const read = `SELECT count(*) AS read_${++readCount} FROM orders`;
    const clients: pg.Client[] = [];
    while (clients.length < 6) clients.push(await run(await open(), 'BEGIN', read));
    await addOrder();
    for (const c of clients) expect(await outcomeOf(c, 'INSERT INTO by_default DEFAULT VALUES')).toBe(1);
  });

  test('fails only at the use of the time, also for a default that is new', async () => {
    const c = await open();
    await sql(fixture.primary, 'CREATE TABLE later (at timestamptz)');
    await until('the router knows it', async () =>
      (await lastRoute(await run(c, 'TABLE later'))).startsWith(replica.id),
    );
    const read = await learnRead(c);
    await sql(fixture.primary, 'ALTER TABLE later ALTER at SET DEFAULT now()');
    await run(c, 'BEGIN', read);
    await addOrder();
    expect(await outcomeOf(c, 'INSERT INTO plain DEFAULT VALUES')).toBe(1);
    expect(await outcomeOf(c, 'INSERT INTO later DEFAULT VALUES')).toBe('40001');
  });

  test.each([
    ['nothing', []],
    ['its own write to the same table', ['INSERT INTO orders DEFAULT VALUES']],
    ['a change of a setting that the read uses', ["SET LOCAL app.min = '1000000'"]],
    [
      'a read on the primary and such a change',
      ['/* understudy:primary */ TABLE one', "SET LOCAL app.min = '1000000'"],
    ],
    ['a savepoint', ['SAVEPOINT s', 'TABLE one']],
  ])('goes on if its reads are the same, after %s', async (_, between) => {
    const c = await run(await open(), "SET app.min = '0'");
    await addOrder();
    await run(c, 'BEGIN', await learnRead(c, "id > current_setting('app.min')::int"), ...between);
    expect(await outcomeOf(c, 'INSERT INTO by_default DEFAULT VALUES')).toBe(1);
    const isSet = between.some(text => text.startsWith('SET'));
    expect(await value(c, "SELECT current_setting('app.min')")).toBe(isSet ? '1000000' : '0');
    expect((await c.query('COMMIT')).command).toBe('COMMIT');
  });

  test('does not occur in a job that always writes', async () => {
    const c = await open();
    for (let i = 0; i < 8; i++) {
      await run(c, 'BEGIN', 'SELECT count(*) AS job FROM orders');
      await addOrder();
      const [{ at }] = (await sql(fixture.primary, 'SELECT now()::text AS at')) as [{ at: string }];
      expect(await value(c, 'INSERT INTO by_default DEFAULT VALUES RETURNING at < $1', [at])).toBe(true);
      await c.query('COMMIT');
    }
  });
});

describe('G10: a row that only a replica shows so far', () => {
  let lastId = 0;

  /** Returns the ID of the row, and the function that makes the primary show it too. */
  async function commitHiddenJob(): Promise<[number, () => Promise<void>]> {
    const id = ++lastId;
    const requireStandby = (kind: 'blocked' | 'none') => fixture.primary.server.setSynchronousNames({ kind }, 20_000);
    await requireStandby('blocked');
    const writer = await connect(fixture.primary);
    await until('the standby is required', async () => (await value(writer, 'SHOW synchronous_standby_names')) !== '');
    const committing = writer.query(`INSERT INTO jobs VALUES (${id})`);
    await until('the replica shows it', async () => (await sql(replica, `SELECT FROM jobs WHERE id = ${id}`)).length);
    return [id, () => requireStandby('none').then(async () => void (await committing, await writer.end()))];
  }

  const UPDATE = 'UPDATE jobs SET done = true WHERE id = ID';

  test.each([
    ['in autocommit', [], [], UPDATE],
    ['before a transaction', [], ['BEGIN'], UPDATE],
    ['in an earlier transaction', ['BEGIN'], ['COMMIT'], UPDATE],
    ['before a read on the primary', [], [], '/* understudy:primary */ SELECT FROM jobs WHERE id = ID'],
  ])('is found there by a session that has read it %s', async (_, before, after, next) => {
    const c = await open();
    const [id, reveal] = await commitHiddenJob();
    await run(c, ...before);
    expect(await outcomeOf(c, `SELECT FROM jobs WHERE id = ${id}`)).toBe(1);
    await run(c, ...after);
    let hasEnded = false;
    const outcome = outcomeOf(c, next.replace('ID', String(id))).finally(() => (hasEnded = true));
    const [now] = await sql(fixture.primary, 'SELECT now()::text AS at');
    const hasAsked = `query LIKE '%pg_visible_in_snapshot%' AND query_start > '${now!['at']}'`;
    await until('the router waits', async () => hasEnded || (await hasBackend(fixture.primary, hasAsked)));
    await reveal();
    expect(await outcome).toBe(1);
  });
});

describe('G4: index-only scans on a replica', () => {
  const READ = "SELECT current_setting('enable_indexonlyscan'), repeat('x', $1), pg_sleep($2) FROM one";

  test('are kept for a short read, and not for a large or a long one', async () => {
    const c = await open();
    expect(await value(c, READ, [1, 0])).toBe('on');
    expect(await value(c, READ, [500_000, 0])).toBe('on');
    expect(await value(c, READ, [1_100_000, 0])).toBe('off');
    expect(await value(c, `${READ} long`, [1, 1])).toBe('off');
    expect(await value(c, `${READ} short`, [1, 0])).toBe('on');
    expect(await lastRoute(c)).toMatch(new RegExp(`^${replica.id}`));
  });

  /** Waits until the replica keeps no row from VACUUM that is dead now. */
  async function waitForFeedback(): Promise<void> {
    const [{ xid }] = (await sql(fixture.primary, 'SELECT pg_current_xact_id()::text AS xid')) as [{ xid: string }];
    const holders = `SELECT FROM pg_replication_slots WHERE xmin::text::int <= ${xid}`;
    await waitForReplicaCatchUp(fixture);
    await until('the feedback', async () => {
      // A reload makes the replica report at once.
      await sql(replica, 'SELECT pg_reload_conf()');
      return (await sql(fixture.primary, holders)).length === 0;
    });
  }

  const SCAN = "SELECT id, repeat('x', $1) FROM scanned ORDER BY id";
  const bind = (width: number) => [frontend.encodeBind('', 's', [String(width)]), frontend.encodeExecute()];

  test.each([
    ['a query', () => [frontend.encodeQuery(SCAN.replace('$1', '200000'))]],
    ['a cached plan', () => [...bind(200_000), frontend.SYNC]],
    ['a request without its Sync', () => [...bind(200_000), frontend.FLUSH]],
  ])('give a slow client no deleted rows, with %s', async (_, encode) => {
    await sql(
      fixture.primary,
      `DROP TABLE IF EXISTS scanned; CREATE TABLE scanned (id int PRIMARY KEY, name text DEFAULT repeat('x', 200))
        WITH (autovacuum_enabled = false); INSERT INTO scanned SELECT generate_series(1, 9999, 10)`,
    );
    // The sockets' buffers hold about 100 rows. Replay would wait for a scan that has got to a page with deleted ones.
    for (const text of ['VACUUM ANALYZE scanned', 'DELETE FROM scanned WHERE id BETWEEN 2400 AND 3400']) {
      await waitForFeedback();
      await sql(fixture.primary, text);
    }
    await waitForFeedback();
    const own = await startExtraProxy(fixture, { lanes: 'off' });
    const other = await open(own);
    await until('it knows the table', async () =>
      (await lastRoute(await run(other, 'TABLE scanned'))).startsWith(replica.id),
    );
    const c = await WireClient.login(own.port, 'postgres', CREDENTIALS.superuser);
    onTestFinished(() => c.end());
    for (const messages of [
      [frontend.encodeQuery('SET plan_cache_mode = force_generic_plan')],
      [frontend.encodeParse('s', SCAN), ...bind(1), frontend.SYNC],
    ]) {
      c.send(...messages);
      await c.untilReady();
    }

    c.socket.pause();
    const messages = encode();
    c.send(...messages);
    await until('the first rows have arrived', () => c.socket.readableLength > 1000);
    await until('the scan waits for the client', () => hasBackend(replica, "wait_event = 'ClientWrite'"));
    for (const text of [
      "UPDATE scanned SET name = '' WHERE id BETWEEN 2400 AND 3400",
      'INSERT INTO scanned SELECT generate_series(2, 600, 10)',
      'VACUUM scanned',
    ])
      await sql(fixture.primary, text);
    await waitForReplicaCatchUp(fixture);
    if (messages.includes(frontend.FLUSH)) c.send(frontend.SYNC);
    c.socket.resume();
    const rows = (await c.untilReady()).filter(({ type }) => type === 'D');
    expect(rows).toHaveLength(900);
  });
});
