import { createHash } from 'node:crypto';
import { connect } from 'node:net';
import { encodeCancelRequest, frontend, readErrorFields } from '@understudy/wire';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  ManualTopology,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { type ReceivedMessage, WireClient } from '../../../../../test/support/wire-client.ts';

const ROWS = 400;
/**
 * Returns the text of a row. Sizes range from a few bytes to several kilobytes, so that the response for another row
 * can never look correct.
 */
const textOf = (id: number): string =>
  `${id}:${createHash('md5')
    .update(String(id))
    .digest('hex')
    .repeat((id * 7) % 90)}`;
const READ = 'SELECT id, text FROM carried WHERE id = $1';

/** Returns a seeded pseudo-random number generator (mulberry32). */
function randomFrom(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let t = Math.imul(state ^ (state >>> 15), 1 | state);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4294967296;
  };
}

/** Returns the messages up to ReadyForQuery or a FATAL error. Rejects if the connection closes without either. */
async function readResponse(c: WireClient): Promise<ReceivedMessage[]> {
  const received: ReceivedMessage[] = [];
  for (;;) {
    const message = await c.next();
    received.push(message);
    const isFatal = message.type === 'E' && readErrorFields(message.frame).severity === 'FATAL';
    if (isFatal || message.type === 'Z') return received;
  }
}

describe('multiplexed reads of many clients', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1);
    const c = await connectClient(fixture);
    await c.query('CREATE TABLE carried (id int PRIMARY KEY, text text)');
    await c.query('INSERT INTO carried SELECT * FROM unnest($1::int[], $2::text[])', [
      Array.from({ length: ROWS }, (_, id) => id),
      Array.from({ length: ROWS }, (_, id) => textOf(id)),
    ]);
    await waitForLaneReads(fixture);
  });

  afterAll(() => fixture?.close());

  /** Repeats a read until the router has measured it as fast and sends it over a lane. */
  async function waitForLaneReads(sandbox: ProxyFixture): Promise<void> {
    const c = await connectClient(sandbox);
    while (sandbox.proxy.stats().laneReads === 0) expect((await c.query(READ, [1])).rows[0]?.text).toBe(textOf(1));
    await c.end();
  }

  const laneReads = (): number => fixture.proxy.stats().laneReads;

  test.each([
    ['a new type of its key', 'ALTER TABLE # ALTER day TYPE timestamp', []],
    ['a table that hides its own', "CREATE TABLE first.# AS SELECT date '2020-01-01' AS day, 7 AS n", [{ n: 7 }]],
  ])('a key lookup reuses its plan, but sees %s at once', async (_, change, rows) => {
    const table = `days${rows.length}`;
    await sql(
      fixture.primary,
      `CREATE SCHEMA IF NOT EXISTS first; CREATE TABLE ${table} (day date PRIMARY KEY, n int);
        INSERT INTO ${table} SELECT date '2020-01-01' + n, n FROM generate_series(0, 2000) n; ANALYZE ${table}`,
    );
    const clients = await Promise.all(
      [1, 2, 3, 4].map(() => connectClient(fixture, { options: '-c search_path=first,public' })),
    );
    const lookUp = () =>
      Promise.all(
        clients.map(
          async (c, i) => (await c.query(`SELECT n FROM ${table} WHERE day = $1`, [`2020-01-01 1${i}:00`])).rows,
        ),
      );
    const countReused = (): number => fixture.proxy.stats().prepared.reused;
    const before = countReused();
    await until('lookups share a Parse', async () => {
      expect(await lookUp()).toEqual(clients.map(() => [{ n: 0 }]));
      return countReused() > before + 10;
    });
    await sql(fixture.primary, change.replace('#', table));
    expect(await lookUp()).toEqual(clients.map(() => rows));
  });

  test('transactions that set a tenant share a lane, and each sees only its own setting', async () => {
    const TENANT = "SELECT current_setting('app.tenant', true) AS tenant, 1 / $1::int";
    const read = async (c: pg.Client): Promise<unknown> => (await c.query(TENANT, [1])).rows[0].tenant;
    const endings = [
      (c: pg.Client) => expect(c.query(TENANT, [0])).rejects.toThrow('division by zero'),
      (c: pg.Client) => c.query('UPDATE carried SET id = id WHERE false'),
      // The transaction moves with a comparison of its responses.
      (c: pg.Client) => c.query('SET TRANSACTION READ ONLY'),
      (c: pg.Client) => c.query('SAVEPOINT s'),
    ];
    const clients = await Promise.all(endings.map(() => connectClient(fixture)));
    const stranger = await connectClient(fixture);
    await until('all of the statements use a lane', async () => {
      const before = laneReads();
      await Promise.all(
        clients.map(async (c, i) => {
          await c.query('BEGIN');
          await c.query("SELECT set_config('app.tenant', $1::text, true)", [i]);
          expect(await read(c)).toBe(`${i}`);
        }),
      );
      const onLanes = laneReads() - before;
      expect(await read(stranger)).toBeNull();
      for (const [i, c] of clients.entries()) {
        await endings[i]!(c);
        if (i > 0) expect(await read(c)).toBe(`${i}`);
        expect((await c.query('COMMIT')).command).toBe(i > 0 ? 'COMMIT' : 'ROLLBACK');
        expect(await read(c)).toBe('');
      }
      return onLanes === 2 * clients.length;
    });
  });

  test('every client gets its own rows, errors and messages', async () => {
    const before = laneReads();
    const random = randomFrom(11);
    await Promise.all(
      Array.from({ length: 24 }, async (_, n) => {
        const c = await connectClient(fixture, { application_name: 'same' });
        for (let i = 0; i < 60; i++) {
          const id = Math.floor(random() * ROWS);
          const kind = random();
          if (kind < 0.1)
            await expect(c.query('SELECT id / (id - $1) AS x FROM carried WHERE id = $1', [id])).rejects.toMatchObject({
              code: '22012',
            });
          else if (kind < 0.2)
            await expect(
              c.query({ text: 'SELECT nothing FROM carried WHERE id = $1', values: [id] }),
            ).rejects.toMatchObject({
              code: '42703',
            });
          else if (kind < 0.5)
            expect((await c.query({ name: 'read', text: READ, values: [id] })).rows).toEqual([
              { id, text: textOf(id) },
            ]);
          else if (kind < 0.6)
            expect((await c.query(`SELECT id, text FROM carried WHERE id = ${id}`)).rows).toEqual([
              { id, text: textOf(id) },
            ]);
          else if (kind < 0.65)
            expect((await c.query('SELECT $1::int AS n FROM carried WHERE id < 100', [n])).rows).toEqual(
              Array.from({ length: 100 }, () => ({ n })),
            );
          else expect((await c.query(READ, [id])).rows).toEqual([{ id, text: textOf(id) }]);
        }
        await c.end();
      }),
    );
    expect(laneReads()).toBeGreaterThan(before);
  });

  test('no response reaches the wrong client while backends are killed and clients cancel, disconnect or send byte by byte', async () => {
    const before = laneReads();
    const random = randomFrom(12);
    let finished = false;
    const killing = (async () => {
      while (!finished) {
        await sql(
          fixture.replicas[0] as never,
          "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'postgres' AND application_name = 'rider' ORDER BY random() LIMIT 1",
        );
        await new Promise(resolve => setTimeout(resolve, 20));
      }
    })();
    const login = (): Promise<WireClient> =>
      WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, { application_name: 'rider' });
    const run = (id: number): Buffer =>
      Buffer.concat([
        frontend.encodeParse('', READ),
        frontend.encodeBind('', '', [String(id)]),
        frontend.encodeDescribe({ kind: 'portal', name: '' }),
        frontend.encodeExecute(),
        frontend.SYNC,
      ]);
    await Promise.all(
      Array.from({ length: 16 }, async (_, n) => {
        let c = await login();
        for (let i = 0; i < 40; i++) {
          const id = Math.floor(random() * ROWS);
          const bytes = run(id);
          if (n === 0) for (const byte of bytes) c.send(Buffer.of(byte));
          else if (n < 4) {
            const at = Math.floor(random() * bytes.length);
            c.send(bytes.subarray(0, at));
            await new Promise(setImmediate);
            c.send(bytes.subarray(at));
          } else c.send(bytes);
          const cancels = random() < 0.15;
          if (cancels && c.key !== null)
            connect({ host: '127.0.0.1', port: fixture.port })
              .on('error', () => undefined)
              .end(encodeCancelRequest(c.key));
          if (random() < 0.05) {
            // Disconnect without waiting for the response, and continue with a new client.
            await c.end();
            c = await login();
            continue;
          }
          const received = await readResponse(c);
          const error = received.find(m => m.type === 'E');
          if (error !== undefined) {
            // The read was cancelled by this client (now or just before), or its backend was killed while rows were
            // being sent. The kill of a read that a busy machine has made slow ends the session, as on a plain server.
            const { severity, code } = readErrorFields(error.frame);
            expect(['ERROR 57014', 'ERROR 57P01', 'FATAL 57P01']).toContain(`${severity} ${code}`);
            if (severity === 'FATAL') c = await login();
            continue;
          }
          expect(received.map(m => m.type).join('')).toBe('12TDCZ');
          const row = received.find(m => m.type === 'D')?.frame.toString() ?? '';
          expect(row.endsWith(textOf(id))).toBe(true);
        }
        await c.end();
      }),
    ).finally(() => {
      finished = true;
      return killing;
    });
    // On a busy machine no read may have been fast enough for a lane so far. Check that lanes are used again now.
    const c = await connectClient(fixture);
    while (laneReads() === before) expect((await c.query(READ, [1])).rows[0]?.text).toBe(textOf(1));
    await c.end();
  });

  test('a multiplexed read sees earlier writes', async () => {
    const [writer, reader] = [await connectClient(fixture), await connectClient(fixture)];
    for (let i = 1; i <= 40; i++) {
      await writer.query('UPDATE carried SET text = $1 WHERE id = 0', [`v${i}`]);
      expect((await reader.query(READ, [0])).rows[0]?.text).toBe(`v${i}`);
    }
  });

  test('clients with different settings use different lanes, and a client with a statement_timeout uses one too', async () => {
    const [a, b] = [await connectClient(fixture), await connectClient(fixture)];
    await b.query("SET timezone = 'Asia/Tokyo'");
    const zone = async (c: pg.Client): Promise<unknown> =>
      (
        await c.query(
          "SELECT extract(timezone_hour FROM '2020-01-01 00:00'::timestamptz)::int AS h FROM carried WHERE id = $1",
          [1],
        )
      ).rows[0]?.h;
    for (let i = 0; i < 10; i++) expect([await zone(a), await zone(b)]).toEqual([0, 9]);
    const before = laneReads();
    const c = await connectClient(fixture, { options: '-c statement_timeout=60000' });
    // On a busy machine, the router needs more reads to measure the statement as quick.
    await until('a read uses a lane', async () => (await c.query(READ, [1])) && laneReads() > before);
  });

  test('a lane does not inherit a setting that another client made with dynamic SQL', async () => {
    const primaryOnly = await startExtraProxy(
      { ...fixture, topology: new ManualTopology(topologyWithPrimary(1, fixture.primary, [])) },
      {},
    );
    const [a, b] = [await connectClient(primaryOnly), await connectClient(primaryOnly)];
    const read = async (): Promise<unknown> =>
      (await b.query("SELECT coalesce(current_setting('app.who', true), '') AS who")).rows[0]?.who;
    await a.query(
      'CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE command; END $$',
    );
    for (let round = 0; primaryOnly.proxy.stats().laneReads < 5; round++) {
      // New settings need a new lane, which takes the most recently released connection.
      await b.query(`SET application_name = 'round ${round}'`);
      await a.query('SELECT run($1)', ["SET app.who = 'a'"]);
      expect(await read()).toBe('');
    }
    await a.query('DROP FUNCTION run');
  });

  test('reads return the same results with lanes off', async () => {
    const off = await startExtraProxy(fixture, { lanes: 'off' });
    const c = await connectClient(off);
    for (let i = 0; i < 10; i++) expect((await c.query(READ, [5])).rows[0]?.text).toBe(textOf(5));
    expect(off.proxy.stats()).toMatchObject({ laneReads: 0, lanes: 0 });
  });
});
