import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { type ClientBench, openClientBench, type RoutedPool } from './fixture.ts';

let bench: ClientBench;
let pool: RoutedPool;

beforeAll(async () => {
  bench = await openClientBench(1);
  pool = bench.pool({ max: 20 });
  await pool.query('CREATE TABLE item (id int primary key, label text)');
  await pool.query("INSERT INTO item SELECT g, 'item ' || g FROM generate_series(1, 1000) g");
});

afterAll(async () => bench?.close());

const READ = 'SELECT id, label FROM item WHERE id = $1';

/** Repeats the statement until the router classifies it as fast and multiplexes it. */
async function untilShared(on: RoutedPool, text: string, values: unknown[]): Promise<void> {
  const { shared } = on.routes;
  const deadline = performance.now() + 20_000;
  while (on.routes.shared === shared) {
    if (performance.now() > deadline) throw new Error(`${text} never shared a connection`);
    // Run many at once, because a single timing on a busy machine is unreliable.
    await Promise.allSettled(Array.from({ length: 20 }, () => on.query(text, values)));
  }
}

describe('shared connections', () => {
  it('multiplex many reads and return the right rows to each', async () => {
    await untilShared(pool, READ, [1]);
    const many = Array.from({ length: 200 }, (_, i) => i + 1);
    // If the machine stalls, some or all reads move to dedicated connections.
    const results = await until('answers from a shared connection', async () => {
      const before = pool.routes.shared;
      const all = await Promise.all(many.map(id => pool.query(READ, [id])));
      return pool.routes.shared > before ? all : null;
    });
    results.forEach((result, i) => {
      expect(result).toBeInstanceOf(pg.Result);
      expect(result).toMatchObject({ command: 'SELECT', rowCount: 1, rows: [{ id: i + 1, label: `item ${i + 1}` }] });
      expect(result.fields.map(({ name, dataTypeID }) => [name, dataTypeID])).toEqual([
        ['id', 23],
        ['label', 25],
      ]);
    });
    expect(pool.last?.role).toBe('replica');
  });

  it('support every kind of parameter and result that pg does', async () => {
    const text =
      'SELECT $1::int[] AS list, $2::bytea AS bytes, $3::timestamptz AS at, $4::jsonb AS doc, $5::text AS nothing, $6::bool AS yes';
    const values = [[1, 2], Buffer.from([0, 255]), new Date(0), { a: ['ü'] }, null, true];
    await untilShared(pool, text, values);
    // After a slow response, the next reads use dedicated connections.
    const { rows } = await until('an answer from a shared connection', async () => {
      const before = pool.routes.shared;
      const result = await pool.query(text, values);
      return pool.routes.shared === before + 1 ? result : null;
    });
    expect(rows).toEqual([
      { list: [1, 2], bytes: Buffer.from([0, 255]), at: new Date(0), doc: { a: ['ü'] }, nothing: null, yes: true },
    ]);
    const asArrays = await pool.query({ text, values, rowMode: 'array' } as pg.QueryArrayConfig);
    expect(asArrays.rows[0]).toHaveLength(6);
    const own = { getTypeParser: () => (raw: string) => `raw ${raw}` };
    const parsed = await pool.query({ text: READ, values: [7], types: own as pg.CustomTypesConfig });
    expect(parsed.rows).toEqual([{ id: 'raw 7', label: 'raw item 7' }]);
  });

  it('isolate the error of one read from the others', async () => {
    const text = 'SELECT 100 / (id - $1::int) AS x FROM item WHERE id = $2';
    await untilShared(pool, text, [1, 2]);
    const outcomes = await Promise.allSettled(Array.from({ length: 30 }, (_, i) => pool.query(text, [i, 15])));
    outcomes.forEach((outcome, i) => {
      if (i === 15)
        expect(outcome).toMatchObject({ status: 'rejected', reason: { code: '22012', message: 'division by zero' } });
      else expect(outcome).toMatchObject({ status: 'fulfilled', value: { rowCount: 1 } });
    });
    await expect(pool.query(text, ['no number', 1])).rejects.toMatchObject({ code: '22P02' });
    await expect(pool.query(text, [1, 2])).resolves.toMatchObject({ rowCount: 1 });
  });

  it('pick up a change to the columns of a table', async () => {
    const text = 'SELECT * FROM item WHERE id = $1';
    await untilShared(pool, text, [1]);
    await pool.query('ALTER TABLE item ADD COLUMN colour text');
    const { rows } = await pool.query(text, [1]);
    expect(rows).toEqual([{ id: 1, label: 'item 1', colour: null }]);
  });

  it('move reads elsewhere when a slow read blocks them', async () => {
    // The duration depends on the parameters, so the router cannot predict it.
    const text = 'SELECT count(*)::int AS n FROM generate_series(1, $1::int) a, generate_series(1, $2::int) b';
    await untilShared(pool, text, [1, 1]);
    // This would run for hours.
    let slowIsOver = false;
    const slow = pool
      .query(text, [500_000, 500_000])
      .catch((error: unknown) => error)
      .finally(() => {
        slowIsOver = true;
      });
    const { rows } = await pool.query(READ, [3]);
    expect(rows[0]).toMatchObject({ id: 3 });
    expect(slowIsOver).toBe(false);
    const cancel =
      "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT count(*)::int AS n %'";
    await until('the end of the slow query', async () => {
      for (const member of [...bench.replicas, bench.primary]) await sql(member, cancel);
      return slowIsOver;
    });
    expect(await slow).toMatchObject({ code: '57014' });
  });

  it('are shared only by clients with the same settings, and not used once a transaction is on a server', async () => {
    await untilShared(pool, READ, [1]);
    const client = await pool.connect();
    try {
      const readSetting = "SELECT current_setting('search_path') AS path";
      await client.query('SET search_path TO pg_catalog, public');
      for (let i = 0; i < 10; i++) {
        const [own, others] = await Promise.all([client.query(readSetting), pool.query(readSetting)]);
        expect([own.rows[0].path, others.rows[0].path]).toEqual(['pg_catalog, public', '"$user", public']);
      }
      await client.query('RESET search_path');
      const before = pool.routes.shared;
      await client.query('BEGIN');
      await client.query('SELECT now()');
      await client.query(READ, [1]);
      await client.query('COMMIT');
      expect(pool.routes.shared).toBe(before);
    } finally {
      client.release(true);
    }
  });

  it('lose no read when they are terminated', async () => {
    await untilShared(pool, READ, [1]);
    const killer = new pg.Client(bench.url.replace(/@[^/]*\//, `@127.0.0.1:${bench.replicas[0]?.spec.settings.port}/`));
    await killer.connect();
    const reads = Array.from({ length: 100 }, (_, i) => pool.query(READ, [i + 1]));
    await killer.query(
      'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND backend_type = $1',
      ['client backend'],
    );
    const results = await Promise.all(reads);
    results.forEach(({ rows }, i) => expect(rows[0].id).toBe(i + 1));
    await killer.end();
  });

  it('can be switched off', async () => {
    const alone = bench.pool({ lanes: false, max: 3 });
    for (let i = 0; i < 20; i++) await alone.query(READ, [i]);
    expect(alone.routes.shared).toBe(0);
  });
});
