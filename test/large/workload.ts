// The clients of the check: a writer with a steady rate of WAL, and a slow export.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { acknowledgeFailedWrite } from '../support/ledger.ts';

/** Seven rows fill a page. */
export const ROWS_PER_MB: number = 7 * 128;
const WAL_POSITION = "(pg_current_wal_insert_lsn() - '0/0')::float8 as bytes";
/** The errors with which the router reports a transaction that a failover has interrupted. */
const FAILOVER_ERRORS: ReadonlySet<unknown> = new Set(['57P01', '40001', '08007']);

export async function connect(url: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: url });
  client.on('error', () => undefined);
  await client.connect();
  return client;
}

/** Runs the statements on a new connection, and returns the first value of the last one. */
export async function queryValue(url: string, ...statements: readonly string[]): Promise<string> {
  const client = await connect(url);
  try {
    let value: unknown;
    for (const text of statements) value = (await client.query({ text, rowMode: 'array' })).rows?.[0]?.[0];
    return String(value);
  } finally {
    await client.end();
  }
}

export const readWalBytes = async (url: string): Promise<number> =>
  Number(await queryValue(url, `select ${WAL_POSITION}`));

/** Returns a digest of all rows, which does not depend on their order. */
export const readDigest = (url: string): Promise<string> =>
  queryValue(
    url,
    `select (select count(*) || '/' || sum(hashtextextended(note, id * 1000::int8 + version)) from orders)
    || '/' || (select count(*) || '/' || sum(id) from ledger)`,
  );

export async function createTables(url: string, rows: number): Promise<void> {
  await queryValue(
    url,
    // Frozen rows spare the index build and the vacuum from writing the whole table again.
    `create table orders (id int, version int default 0, note text default repeat(md5(random()::text), 32));
      copy orders (id) from program 'seq ${rows}' (freeze)`,
    'alter table orders add primary key (id)',
    'create table ledger (id bigserial primary key)',
    'create table jobs (id int)',
    'vacuum analyze',
    'checkpoint',
  );
}

/**
 * Updates rows all over the table until the signal aborts, so that the cluster writes `bytesPerSecond` of WAL. Returns
 * the ledger IDs of the acknowledged transactions.
 */
export async function write(url: string, rows: number, bytesPerSecond: number, signal: AbortSignal): Promise<string[]> {
  const client = await connect(url);
  const acknowledged: string[] = [];
  const [startBytes, startMs] = [await readWalBytes(url), performance.now()];
  while (!signal.aborted) {
    try {
      const {
        rows: [row],
      } = await client.query(
        `with changed as (update orders set version = version + 1 where id between $1 and $1 + 100)
          insert into ledger default values returning id, ${WAL_POSITION}`,
        [Math.floor(Math.random() * rows)],
      );
      acknowledged.push(row.id);
      // The writer never pauses for long, even while autovacuum alone exceeds the rate.
      const aheadMs = startMs + ((row.bytes - startBytes) / bytesPerSecond) * 1000 - performance.now();
      await sleep(Math.max(0, Math.min(100, aheadMs)));
    } catch (error) {
      if (!FAILOVER_ERRORS.has((error as pg.DatabaseError).code)) throw error;
      await acknowledgeFailedWrite(client);
    }
  }
  await client.end();
  return acknowledged;
}

/**
 * Exports all orders evenly over `seconds`, with a lock on `jobs`. Returns the number of rows and the sum of their IDs.
 */
export async function exportOrders(
  url: string,
  rows: number,
  seconds: number,
  onFirstRow: () => void,
): Promise<[number, number]> {
  const client = await connect(url);
  const { stream } = client.connection;
  const startMs = performance.now();
  let [count, sum] = [0, 0];
  client.connection.on('copyData', ({ chunk }: { chunk: Buffer }) => {
    if (count++ === 0) onFirstRow();
    sum += Number.parseInt(chunk.toString('latin1', 0, 12), 10);
    if (count % 1000 !== 0) return;
    stream.pause();
    setTimeout(() => stream.resume(), Math.max(0, startMs + (count / rows) * seconds * 1000 - performance.now()));
  });
  try {
    await client.query('copy (select * from orders where (select count(*) from jobs) >= 0) to stdout');
    return [count, sum];
  } finally {
    stream.destroy();
  }
}
