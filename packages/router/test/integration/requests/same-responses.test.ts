import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { connect } from 'node:net';
import { encodeStartupMessage, frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyOn,
  startTestCluster,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { define } from '../catalog/extensions/routes.ts';
import { DRIVER_SCHEMA, DRIVER_SESSIONS, type DriverSession, RELATED_SESSIONS } from '../support/driver-sessions.ts';

const { encodeBind, encodeExecute, encodeParse, encodeQuery, SYNC } = frontend;

/**
 * These tests do the same through the router and directly on the server. The client must receive the same messages both
 * ways.
 */
let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyOn(await startTestCluster(1, { superuser_reserved_connections: '2' }), {});
  await sql(fixture.primary, "CREATE FUNCTION one() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'");
});

afterAll(() => fixture?.close());

async function expectSameAsDirect(run: (port: number) => Promise<unknown>): Promise<void> {
  const direct = await run(fixture.primary.spec.settings.port);
  expect(await run(fixture.port)).toEqual(direct);
}

/** Returns the messages that a client receives for each exchange, with durations masked. */
async function collectResponses(
  port: number,
  exchanges: readonly (readonly Buffer[])[],
  before: readonly string[] = [],
): Promise<readonly string[][]> {
  const c = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
  for (const text of before) {
    c.send(encodeQuery(text));
    await c.untilReady();
  }
  const all: string[][] = [];
  for (const exchange of exchanges) {
    c.send(...exchange);
    all.push((await c.untilReady()).map(message => formatWireMessage(message).replace(/\d+\.\d+ ms/, 'so many ms')));
  }
  await c.end();
  return all;
}

const simple = (...texts: readonly string[]): Buffer[][] => texts.map(text => [encodeQuery(text)]);
const extended = (text: string, name = ''): Buffer[] => [
  encodeParse(name, text),
  encodeBind('', name),
  encodeExecute(),
  SYNC,
];

describe('the statements that drivers send', () => {
  beforeAll(() => sql(fixture.primary, DRIVER_SCHEMA));

  async function run(port: number, session: DriverSession): Promise<readonly string[][]> {
    const c = await WireClient.login(port, 'driver', 'secret', { application_name: 'driver' });
    const responses: string[][] = [];
    for (const messages of session) {
      c.send(...messages);
      responses.push((await c.untilReady()).map(formatWireMessage));
    }
    await c.end();
    return responses;
  }

  const countLinesOnPrimary = async (text = ' driver@'): Promise<number> =>
    (await readFile(fixture.primary.spec.paths.logFile, 'utf8')).split(text).length;

  test.each(Object.entries(DRIVER_SESSIONS))('%s does not use the primary', async (_name, session) => {
    const before = await countLinesOnPrimary();
    const direct = await run(fixture.primary.spec.settings.port, session);
    expect(await countLinesOnPrimary()).toBeGreaterThan(before);
    // The router uses the primary for the first login of a role, and until it has read the catalog.
    await until('a session adds nothing to the log of the primary', async () => {
      const lines = await countLinesOnPrimary();
      await run(fixture.port, session);
      return (await countLinesOnPrimary()) === lines;
    });
    expect(await run(fixture.port, session)).toEqual(direct);
  });

  test.each(Object.entries(RELATED_SESSIONS))('%s is as on a server', (_name, session) =>
    expectSameAsDirect(port => run(port, session)),
  );

  const waitForPinned = (count: number): Promise<unknown> =>
    until(`${count} clients are pinned`, async () => fixture.proxy.stats().sessions.pinned === count);

  test.each([
    ['DECLARE c CURSOR WITH HOLD FOR SELECT 1', 'CLOSE c'],
    ['SELECT pg_advisory_lock(7)', 'SELECT pg_advisory_unlock(7)'],
    ['LISTEN news', 'UNLISTEN news'],
    ['PREPARE q AS SELECT 1', 'DEALLOCATE q'],
  ])('after %s, reads use a replica, and %s ends the pin', async (pin, release) => {
    const c = await connectClient(fixture);
    await c.query(pin);
    await until(
      'a read runs on the replica',
      async () => (await c.query('SELECT count(*) FROM driven')) && (await lastRoute(c)).startsWith('n2'),
    );
    await waitForPinned(1);
    await c.query(release);
    await waitForPinned(0);
    await c.end();
  });

  test('the backend of a pinned session does not stay idle while its client reads on a replica', async () => {
    const c = await connectClient(fixture);
    const [{ pid }] = (await c.query('SELECT pg_backend_pid() AS pid, pg_advisory_lock(8) FROM pg_am LIMIT 1')).rows;
    await until('it reads there', async () => (await c.query('SELECT 1')) && (await lastRoute(c)).startsWith('n2'));
    const idleSince = async (): Promise<unknown> =>
      (await sql(fixture.primary, `SELECT state_change::text FROM pg_stat_activity WHERE pid = ${pid}`))[0]?.[
        'state_change'
      ];
    const before = await idleSince();
    await until('the backend is woken', async () => (await c.query('SELECT 1')) && (await idleSince()) !== before);
    await c.end();
  });
});

describe('internal queries of the router are invisible', () => {
  const exchanges = [
    ...simple('SELECT 1', 'SET work_mem = 100', 'CREATE TEMP TABLE own (i int)', 'DROP TABLE own'),
    extended('SELECT 2'),
    extended('SELECT 2'),
    extended('SELECT 2'),
    extended('SELECT 3', 'named'),
    [encodeBind('', 'named'), encodeExecute(), SYNC],
    ...simple('SELECT 4', 'LISTEN news', 'UNLISTEN news', 'ROLLBACK'),
  ];

  test.each([
    ['statement durations', ['SET client_min_messages = log', 'SET log_duration = on']],
    ['statement texts', ['SET client_min_messages = log', 'SET log_min_duration_statement = 0']],
    ['debug messages', ['SET client_min_messages = debug2']],
    ['escape string warnings', ['SET standard_conforming_strings = off', "SET app.path = E'a\\\\b'"]],
  ])('to a client that asks for %s', async (_name, before) => {
    await expectSameAsDirect(port => collectResponses(port, exchanges, before));
  });

  test('as is the warning when a loaded library removes a setting of another client', async () => {
    await expectSameAsDirect(async port => {
      const all: unknown[] = [];
      for (let i = 0; i < 4; i++) {
        all.push(await collectResponses(port, simple(`SET plpgsql.nothing = ${i}`)).catch(() => 'reserved'));
        all.push(await collectResponses(port, simple('CREATE TEMP TABLE called AS SELECT one()')));
      }
      // Ignore the results of SET: another client may already have loaded the library on the backend.
      return all.filter((_, i) => i % 2 === 1);
    });
  });
});

describe('a read-only transaction on a replica ends as it does on a plain server', () => {
  test.each([
    ['with a function that may do anything', ['BEGIN READ ONLY', 'SELECT one()', 'COMMIT', 'SELECT 1', 'SELECT 2']],
    ['with a block of code', ['BEGIN READ ONLY', 'DO $$ BEGIN PERFORM 1; END $$', 'COMMIT', 'SELECT 1', 'SELECT 2']],
    ['with a syntax error', ['BEGIN READ ONLY', 'SELEC 1', 'ROLLBACK', 'SELECT 1']],
    [
      'with a text that fails before its COMMIT',
      ['BEGIN READ ONLY', 'SELECT 1 / 0; COMMIT', 'SELECT 1', 'ROLLBACK', 'SELECT 1'],
    ],
    [
      'with one that fails before its ROLLBACK',
      ['BEGIN READ ONLY', 'SELECT 1 / 0; ROLLBACK', 'ROLLBACK; SELECT 1', 'SELECT 1'],
    ],
    [
      'with one that would have begun the next',
      ['BEGIN READ ONLY', 'SELECT 1 / 0; COMMIT AND CHAIN', 'ROLLBACK AND CHAIN', 'COMMIT'],
    ],
    [
      'after a savepoint',
      ['BEGIN READ ONLY', 'SAVEPOINT a', 'SELECT 1 / 0', 'ROLLBACK TO a', 'SELECT one()', 'COMMIT', 'SELECT 1'],
    ],
  ])('%s', async (_name, texts) => {
    await expectSameAsDirect(port => collectResponses(port, simple(...texts)));
  });
});

describe('an invalid startup packet gets the same response as from PostgreSQL', () => {
  const rawResponse = async (port: number, bytes: Buffer): Promise<string> => {
    const socket = connect(port, '127.0.0.1');
    const parts: Buffer[] = [];
    socket.on('data', (part: Buffer) => parts.push(part));
    socket.end(bytes);
    await once(socket, 'close');
    return Buffer.concat(parts)
      .toString('latin1')
      .replace(/F\w+\.c\0L\d+\0R\w+\0/, '')
      .slice(5);
  };

  test.each([
    ['the end of a session that never began', Buffer.from([0x58, 0, 0, 0, 4])],
    ['another protocol', Buffer.from('GET / HTTP/1.1\r\n\r\n')],
    ['a length that is too small', Buffer.from([0, 0, 0, 7, 0, 3, 0, 0])],
    ['a future protocol version', encodeStartupMessage(new Map([['user', 'postgres']])).fill(4, 5, 6)],
    [
      'an invalid replication mode',
      encodeStartupMessage(new Map(Object.entries({ user: 'postgres', replication: 'maybe' }))),
    ],
  ])('%s', async (_name, bytes) => {
    await expectSameAsDirect(port => rawResponse(port, bytes));
  });
});

describe('backend processes', () => {
  test('a client can tell its own notifications from others by the process ID that it got at login', async () => {
    const [one, other] = await Promise.all(
      [1, 2].map(() => WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser)),
    );
    const senders: number[] = [];
    for (const text of ['LISTEN news', 'NOTIFY news', "SELECT pg_notify('news', 'again')"]) {
      one?.send(encodeQuery(text));
      for (const { type, frame } of (await one?.untilReady()) ?? [])
        if (type === 'A') senders.push(frame.readInt32BE(5));
    }
    expect(senders).toEqual([one?.key?.processId, one?.key?.processId]);
    other?.send(encodeQuery('NOTIFY news'));
    const [notification] = ((await one?.until('A')) ?? []).slice(-1);
    expect(notification?.frame.readInt32BE(5)).not.toBe(one?.key?.processId);
    await Promise.all([one?.end(), other?.end()]);
  });

  /** Returns all messages that the client receives until its connection closes. */
  const readUntilClosed = async (c: WireClient): Promise<string[]> => {
    const all: string[] = [];
    for (;;) {
      const message = await c.next().catch(() => null);
      if (message === null) return all;
      all.push(formatWireMessage(message));
    }
  };
  const terminate = 'SELECT pg_terminate_backend(pg_backend_pid())';

  test.each([
    ['by itself', [terminate]],
    ['by itself, in a transaction', ['BEGIN', terminate]],
    ['by itself, in a transaction on a replica', ['BEGIN READ ONLY', terminate]],
    [
      'by the idle-in-transaction timeout',
      ["SET idle_in_transaction_session_timeout = '50ms'", 'BEGIN; CREATE TEMP TABLE left_open (i int)'],
    ],
    [
      'by the transaction timeout',
      ['BEGIN; SELECT 1', "SELECT set_config('transaction_timeout', '50ms', true), pg_sleep(10)"],
    ],
  ])('a session that is terminated %s disconnects its client', async (_name, texts) => {
    await expectSameAsDirect(async port => {
      const c = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
      for (const text of texts.slice(0, -1)) {
        c.send(encodeQuery(text));
        await c.untilReady();
      }
      c.send(encodeQuery(texts.at(-1) ?? ''));
      return await readUntilClosed(c);
    });
  });
});

test.each(['INSERT INTO announced SELECT announce()', 'INSERT INTO announced SELECT announce() + $1'])(
  'a notice of %s arrives while that statement is still running',
  async text => {
    const [holder, c] = [await connectClient(fixture), await connectClient(fixture)];
    await define(
      fixture,
      `CREATE OR REPLACE FUNCTION announce() RETURNS int LANGUAGE plpgsql AS
    $$ BEGIN RAISE NOTICE 'waiting'; PERFORM pg_advisory_xact_lock(7); RETURN 1; END $$; CREATE TABLE IF NOT EXISTS announced (i int)`,
    );
    await holder.query('SELECT pg_advisory_lock(7)');
    const running = c.query(text, text.includes('$') ? [1] : []);
    expect(await once(c, 'notice')).toMatchObject([{ message: 'waiting' }]);
    await holder.end();
    await running;
    await c.end();
  },
);

test('a part of a large row in a withheld response is not taken for a message', async () => {
  await define(fixture, '');
  const read = [encodeParse('', "SELECT repeat('S', 900000)"), encodeBind('p', ''), encodeExecute('p', 5), SYNC];
  await expectSameAsDirect(port => collectResponses(port, [[encodeQuery('BEGIN')], read]));
});

test("a read of a table includes the session's temporary child of that table", async () => {
  await define(fixture, 'CREATE TABLE parent (i int)');
  const c = await connectClient(fixture);
  await c.query('CREATE TEMP TABLE child () INHERITS (parent); INSERT INTO child VALUES (1)');
  expect((await c.query('TABLE parent')).rows).toEqual([{ i: 1 }]);
  await c.end();
});

test.each(['ROLE', 'SESSION AUTHORIZATION'])('SET %s means the role that has the name now', async command => {
  const c = await connectClient(fixture);
  for (const round of [1, 2]) {
    await sql(fixture.primary, 'DROP ROLE IF EXISTS again; CREATE ROLE again');
    await c.query(`SET ${command} again`);
    for (const hint of ['/* understudy:primary */', ''])
      expect((await c.query(`${hint} SELECT user`)).rows, `round ${round}`).toEqual([{ user: 'again' }]);
    await c.query(`RESET ${command}`);
  }
  await c.end();
});

test('only a superuser gets in when all server connections are in use', { tags: 'slow' }, async () => {
  // Four connections are set aside for the router's own queries.
  const busy = await startExtraProxy(fixture, { maxServerConnections: 6, maxClients: 4, queueTimeoutMs: 6_000 });
  await sql(fixture.primary, "CREATE ROLE plain LOGIN PASSWORD 'pw'");
  const plain = { user: 'plain', password: 'pw' };
  const lock = (c: pg.Client, key: number): Promise<pg.QueryResult> =>
    c.query('SELECT pg_advisory_lock($1), current_user::text AS u', [key]);
  const clients = await Promise.all([1, 2, 3, 4].map(() => connectClient(busy, plain)));
  await Promise.all(clients.slice(0, 2).map(lock));
  const refused = expect(lock(clients[2] as pg.Client, 2)).rejects.toMatchObject({ code: '53300' });
  await expect(connectClient(busy, plain)).rejects.toMatchObject({ code: '53300' });
  expect((await lock(await connectClient(busy), 3)).rows).toMatchObject([{ u: 'postgres' }]);
  await refused;
});

test('a connection past its lifetime is replaced when it is idle', async () => {
  const shortLived = await startExtraProxy(fixture, { serverLifetimeMs: 0 });
  const c = await connectClient(shortLived);
  const process = async (): Promise<unknown> =>
    (await c.query('SELECT pg_backend_pid() AS p FROM pg_am LIMIT 1')).rows[0]?.p;
  const first = await process();
  await until('another backend serves the client', async () => (await process()) !== first, 60_000);
});
