import type { Topology } from '@understudy/core/routing';
import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1, { readsInTransactions: 'all' });
  await sql(fixture.primary, 'CREATE TABLE t (i int)');
});

afterAll(() => fixture?.close());

const count = async (c: pg.Client): Promise<number> => (await c.query('SELECT count(*)::int AS n FROM t')).rows[0]?.n;

/** Runs the statements, rolls back, and returns the ID of the member that served the last one. */
async function servingMember(c: pg.Client, ...statements: readonly string[]): Promise<string> {
  for (const statement of statements) await c.query(statement);
  const member = (await lastRoute(c)).slice(0, 2);
  await c.query('ROLLBACK');
  return member;
}

describe('a read-only transaction', () => {
  test('runs entirely on a replica, and sees all earlier acknowledged writes', async () => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    for (const begin of ['BEGIN READ ONLY', 'START TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY']) {
      await writer.query('INSERT INTO t VALUES (1)');
      const before = await count(writer);
      await reader.query(begin);
      expect(await count(reader)).toBe(before);
      expect(
        (await reader.query('SELECT pg_is_in_recovery() AS r, $1::int AS n FROM pg_am LIMIT 1', [7])).rows,
      ).toEqual([{ r: true, n: 7 }]);
      await writer.query('INSERT INTO t VALUES (2)');
      await reader.query('COMMIT');
      expect(await count(reader)).toBe(before + 1);
    }
  });

  test('ends the session if a hinted function takes a session lock on the replica', async () => {
    const client = await connectClient(fixture);
    const closed = new Promise<Error>(resolve => client.on('error', resolve));
    await client.query('CREATE FUNCTION take() RETURNS bool LANGUAGE sql AS $$ SELECT pg_try_advisory_lock(7) $$');
    await until('the catalog', async () => (await servingMember(client, 'BEGIN READ ONLY', 'TABLE t')) === 'n2');
    for (const text of ['BEGIN READ ONLY', '/* understudy:replica */ SELECT take()', 'COMMIT'])
      await client.query(text);
    expect(await closed).toMatchObject({ severity: 'FATAL', message: expect.stringContaining('lock on a replica') });
  });

  test('keeps its snapshot at repeatable read', async () => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
    const before = await count(reader);
    await writer.query('INSERT INTO t VALUES (3)');
    expect(await count(writer)).toBe(before + 1);
    expect(await count(reader)).toBe(before);
    await reader.query('COMMIT');
  });

  test('at repeatable read delays a switchover, during which no other one begins', async () => {
    const [early, late] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    for (const c of [early, late]) await c.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
    const before = await count(early);
    expect(await lastRoute(early)).toMatch(/^n2/);
    expect(fixture.proxy.busyOnPrimaryCount).toBe(1);
    const open = fixture.topology.current();
    fixture.topology.set({
      ...open,
      primary: { kind: 'draining', server: toRoutableServer(fixture.primary), drainUntilMs: Infinity },
    });
    const held = count(late);
    await until('the new transaction waits', async () => fixture.proxy.stats().held === 1);
    expect(await count(early)).toBe(before);
    await early.query('COMMIT');
    expect(fixture.proxy.busyOnPrimaryCount).toBe(0);
    fixture.topology.set(open);
    expect(await held).toBe(before);
    await late.query('COMMIT');
  });

  test('keeps its snapshot for a statement that is too large to be sent at once', async () => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
    const before = await count(reader);
    await writer.query('INSERT INTO t VALUES (3)');
    const { rows } = await reader.query('SELECT count(*)::int AS n FROM t WHERE $1 <> i::text', ['x'.repeat(300_000)]);
    expect(rows).toEqual([{ n: before }]);
    await reader.query('COMMIT');
  });

  const REPEATABLE = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY';

  test('at repeatable read moves to the primary only with the same snapshot, and its retry starts there', async () => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    const report = async (c: pg.Client, name: string, write: string): Promise<void> => {
      for (const statement of [REPEATABLE, `SELECT 1 AS ${name}`]) await c.query(statement);
      await writer.query(write);
      await c.query('SELECT pg_backend_pid(), count(*) FROM t').finally(() => c.query('ROLLBACK'));
    };
    await until('a replica answers', async () => (await servingMember(reader, REPEATABLE, 'SELECT 1')) === 'n2');
    await report(reader, 'a', '');
    await expect(report(reader, 'b', 'INSERT INTO t VALUES (5)')).rejects.toMatchObject({ code: '40001' });
    await report(reader, 'c', 'INSERT INTO t VALUES (6)');
    const reconnected = await connectClient(fixture);
    await report(reconnected, 'b', 'INSERT INTO t VALUES (7)');
    expect(await servingMember(reconnected, REPEATABLE, 'SELECT 1')).toBe('n2');
    const dump = await connectClient(fixture, { application_name: 'pg_dump' });
    expect(await servingMember(dump, REPEATABLE, 'SELECT 1')).toBe('n1');
  });

  test.each([
    ['TABLE missing', '42P01'],
    ['SELECT missing()', '42883'],
    ['SELECT FROM FROM', '42601'],
    ['FETCH missing', '34000'],
    ['INSERT INTO t VALUES (1)', '25006'],
    ['DROP TABLE t', '25006'],
    ['SELECT FROM t FOR UPDATE', '25006'],
  ])('at repeatable read keeps its snapshot when %s fails with %s', async (text, code) => {
    const [writer, reader] = await Promise.all([connectClient(fixture), connectClient(fixture)]);
    await until('a replica answers', async () => (await servingMember(reader, REPEATABLE, 'TABLE t')) === 'n2');
    await reader.query(REPEATABLE);
    const before = await count(reader);
    await writer.query('INSERT INTO t VALUES (3)');
    await reader.query('LOCK t IN ACCESS SHARE MODE');
    await reader.query('SAVEPOINT s');
    for (const query of [{ text }, { text, name: 'prepared' }]) {
      await expect(reader.query(query)).rejects.toMatchObject({ code });
      await reader.query('ROLLBACK TO s');
    }
    expect(await count(reader)).toBe(before);
    expect(await servingMember(reader)).toBe('n2');
  });

  test('at repeatable read reports an Execute of a missing portal', async () => {
    const reader = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    reader.send(frontend.encodeQuery(REPEATABLE), frontend.encodeQuery('TABLE t'));
    await reader.untilReady(2);
    await sql(fixture.primary, 'INSERT INTO t VALUES (3)');
    reader.send(frontend.encodeExecute('missing'), frontend.SYNC);
    expect((await reader.untilReady()).map(formatWireMessage)).toEqual([expect.stringContaining('34000'), 'Z E']);
    await reader.end();
  });

  test('that must move to the primary fails instead of getting a different now() from a view', async () => {
    await sql(fixture.primary, 'CREATE VIEW moment AS SELECT now()::text AS at; CREATE SEQUENCE counter');
    const reader = await connectClient(fixture);
    await until(
      'a replica answers',
      async () => (await servingMember(reader, 'BEGIN READ ONLY', 'TABLE moment')) === 'n2',
    );
    for (const statement of ['BEGIN READ ONLY', 'TABLE moment']) await reader.query(statement);
    await expect(reader.query('TABLE counter')).rejects.toMatchObject({ code: '40001' });
    await reader.query('ROLLBACK');
  });

  test.each([
    ['its last', []],
    ['an earlier', ['SELECT now()']],
  ])('of a listener keeps the LISTEN if %s answer differs on the primary', async (_name, later) => {
    const listener = await connectClient(fixture);
    for (const statement of ['LISTEN moved', 'BEGIN READ ONLY', 'SELECT now()', ...later])
      await listener.query(statement);
    await expect(listener.query('SELECT pg_backend_pid()')).rejects.toMatchObject({ code: '40001' });
    await listener.query('ROLLBACK');
    expect((await listener.query('SELECT pg_listening_channels() AS c')).rows).toEqual([{ c: 'moved' }]);
  });

  test('rejects writes as PostgreSQL does, and stays aborted until it ends', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN READ ONLY');
    await expect(c.query('INSERT INTO t VALUES (4)')).rejects.toMatchObject({ code: '25006' });
    await expect(c.query('SELECT 1')).rejects.toMatchObject({ code: '25P02' });
    await expect(c.query('SHOW understudy.route')).rejects.toMatchObject({ code: '25P02' });
    await c.query('ROLLBACK');
    await c.query('INSERT INTO t VALUES (4)');
    expect(await count(c)).toBeGreaterThan(0);
  });

  test('is recognized by its own modes and by the session defaults', async () => {
    const c = await connectClient(fixture);
    // Any transaction can run a plain read on a replica, but only a read-only one can ask for its start time there.
    expect(await servingMember(c, 'BEGIN READ ONLY', 'SELECT now()')).toBe('n2');
    expect(await servingMember(c, 'BEGIN', 'SELECT now()')).toBe('n1');
    expect(await servingMember(c, 'BEGIN', 'SET TRANSACTION READ ONLY', 'SELECT now()')).toBe('n2');
    expect(await servingMember(c, 'BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE', 'SELECT 1')).toBe('n1');
    expect(await servingMember(c, '/* understudy:primary */ BEGIN READ ONLY', 'SELECT 1')).toBe('n1');
    await c.query('SET default_transaction_read_only = on');
    expect(await servingMember(c, 'BEGIN', 'SELECT now()')).toBe('n2');
    expect(await servingMember(c, 'BEGIN READ WRITE', 'SELECT now()')).toBe('n1');
    await c.query("SET understudy.route = 'primary'");
    expect(await servingMember(c, 'BEGIN', 'SELECT 1')).toBe('n1');
  });

  test('keeps its session settings on commit, and reverts them on rollback', async () => {
    const c = await connectClient(fixture);
    const workMem = async (): Promise<unknown> => (await c.query('SHOW work_mem')).rows[0]?.work_mem;
    await c.query('BEGIN READ ONLY');
    await c.query("SET work_mem = '7MB'");
    await c.query('COMMIT');
    expect(await workMem()).toBe('7MB');
    await c.query('BEGIN READ ONLY');
    await c.query("SET work_mem = '8MB'");
    await c.query("SET LOCAL work_mem = '9MB'");
    await c.query('ROLLBACK');
    expect(await workMem()).toBe('7MB');
  });

  test('continues elsewhere when its replica is removed', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN READ ONLY');
    await c.query('SELECT 1');
    const fullTopology = fixture.topology.current();
    fixture.topology.set({ ...fullTopology, replicas: [] });
    await c.query('COMMIT');
    await c.query('SELECT 1');
    fixture.topology.set(fullTopology);
    expect(await servingMember(c, 'BEGIN READ ONLY', 'SELECT 1')).toMatch(/^n[12]$/);
  });
});

describe('router settings in a transaction', () => {
  test('follow the rules of SET', async () => {
    const c = await connectClient(fixture);
    const level = async (): Promise<unknown> =>
      (await c.query('SHOW understudy.consistency')).rows[0]?.['understudy.consistency'];
    await c.query('BEGIN');
    await c.query("SET understudy.consistency = 'session'");
    await c.query('SAVEPOINT a');
    await c.query("SET LOCAL understudy.consistency = 'eventual'");
    expect(await level()).toBe('eventual');
    await c.query('ROLLBACK TO a');
    expect(await level()).toBe('session');
    await c.query('ROLLBACK');
    expect(await level()).toBe('strong');
    await c.query('BEGIN');
    await c.query("SET understudy.consistency = 'session'");
    await c.query('COMMIT');
    expect(await level()).toBe('session');
  });

  test('SET … FROM CURRENT keeps the value in effect, even one of SET LOCAL', async () => {
    const c = await connectClient(fixture);
    await c.query('BEGIN');
    await c.query("SET LOCAL understudy.consistency = 'eventual'");
    await c.query('SET understudy.consistency FROM CURRENT');
    await c.query('COMMIT');
    expect((await c.query('SHOW understudy.consistency')).rows).toEqual([{ 'understudy.consistency': 'eventual' }]);
  });

  test('a token is also accepted at login, and rejected if it is from another cluster', async () => {
    const writer = await connectClient(fixture);
    await writer.query('INSERT INTO t VALUES (5)');
    const token = String((await writer.query('SHOW understudy.token')).rows[0]?.['understudy.token']);
    const reader = await connectClient(fixture, {
      options: `-c understudy.consistency=session -c understudy.token=${token}`,
    });
    expect(await count(reader)).toBe(await count(writer));
    await expect(connectClient(fixture, { options: '-c understudy.token=u1:1:1:0/10' })).rejects.toMatchObject({
      code: '22023',
    });
  });
});

test('a report keeps its snapshot while its replica is out of the topology, as during a reload', async () => {
  const c = await connectClient(fixture);
  const begin = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY';
  await until('a snapshot on the replica', async () => {
    await c.query('ROLLBACK');
    await c.query(begin);
    await c.query('SELECT max(i) AS unlisted FROM t');
    return (await lastRoute(c)).startsWith('n2');
  });
  const before = await count(c);
  await sql(fixture.primary, 'INSERT INTO t VALUES (1)');
  const fullTopology = fixture.topology.current();
  fixture.topology.set({ ...fullTopology, replicas: [] });
  try {
    expect(await count(c)).toBe(before);
    await c.query('COMMIT');
    expect([await count(c), (await lastRoute(c)).slice(0, 2)]).toEqual([before + 1, 'n1']);
  } finally {
    fixture.topology.set(fullTopology);
  }
});

describe('after the primary has stopped for a switchover', () => {
  const SNAPSHOT = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY';
  const absent = { kind: 'absent', reason: 'it has stopped' } as const;
  let open: Topology;

  beforeAll(() => void (open = fixture.topology.current()));
  afterEach(() => fixture.topology.set(open));

  const stopPrimary = (): void => fixture.topology.set({ ...open, primary: absent, isStopPlanned: true });

  /** At this level, a replica can answer without a primary. */
  async function connectReader(): Promise<pg.Client> {
    const reader = await connectClient(fixture);
    await reader.query('SET understudy.consistency = eventual');
    return reader;
  }

  async function untilHeldOrAnswered(answer: Promise<unknown>): Promise<void> {
    let isAnswered = false;
    void Promise.allSettled([answer]).then(() => (isAnswered = true));
    await until('the read waits or is answered', async () => isAnswered || fixture.proxy.stats().held === 1);
  }

  test('a new snapshot waits, because the election would end it', async () => {
    const reader = await connectReader();
    stopPrimary();
    await reader.query(SNAPSHOT);
    const first = count(reader);
    await untilHeldOrAnswered(first);
    // No replica is listed until the next primary is established.
    fixture.topology.set({ ...open, primary: absent, replicas: [] });
    fixture.topology.set(open);
    expect(await count(reader)).toBe(await first);
    await reader.query('COMMIT');
  });

  test('COPY waits, because it could not begin again after a slow promotion', async () => {
    const reader = await connectReader();
    stopPrimary();
    const copied = reader.query('COPY t TO STDOUT');
    await untilHeldOrAnswered(copied);
    expect(fixture.proxy.stats().held).toBe(1);
    fixture.topology.set(open);
    expect((await copied).rowCount).toBe(await count(await connectClient(fixture)));
  });

  test('a plain read and an older snapshot go on', async () => {
    const [plain, early] = [await connectReader(), await connectReader()];
    await early.query(SNAPSHOT);
    const before = await count(early);
    stopPrimary();
    expect([await count(plain), await count(early)]).toEqual([before, before]);
    await early.query('COMMIT');
  });
});
