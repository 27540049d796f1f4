// Checks backpressure: a client that stops reading a large result must not make the proxy buffer it.

import pg from 'pg';

const ROW_BYTES = 1_000_000;
const ROWS = 1_000;
/** How long the client stops reading. */
const STOPPED_MS = 10_000;

export interface SlowReaderResult {
  readonly resultBytes: number;
  /** The proxy's peak memory growth while the client was not reading. */
  readonly costBytes: number;
  readonly complete: boolean;
}

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));

/** Queries a large result, reads nothing for a while, and then reads all of it. */
export async function runSlowReader(url: string, memory: () => number): Promise<SlowReaderResult> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  await client.query('SELECT 1');
  const before = memory();
  const { stream } = (client as unknown as { connection: { stream: NodeJS.ReadStream } }).connection;
  let bytes = 0;
  const query = new pg.Query(`SELECT repeat('x', ${ROW_BYTES}) AS t FROM generate_series(1, ${ROWS})`);
  const done = new Promise<void>((resolve, reject) => {
    // Count the rows and discard them. Without a row listener, pg would keep them all.
    query.on('row', row => {
      bytes += (row.t as string).length;
    });
    query.on('end', () => resolve());
    query.on('error', reject);
  });
  // Rows that the client had read first would count too, as garbage that the proxy has not collected yet.
  stream.pause();
  client.query(query);
  let peak = before;
  for (let waited = 0; waited < STOPPED_MS; waited += 250) {
    await pause(250);
    peak = Math.max(peak, memory());
  }
  stream.resume();
  await done;
  await client.end();
  return { resultBytes: ROW_BYTES * ROWS, costBytes: peak - before, complete: bytes === ROW_BYTES * ROWS };
}
