// Measures the CPU time of the statements that ORMs and job queues send. Unlike pgbench's, their texts keep changing.

import { randomInt, randomUUID } from 'node:crypto';
import pg from 'pg';
import type { BenchCluster } from '../lib/cluster.ts';
import { cpuMicroseconds, mainThreadCpuMicroseconds, readProcessTable } from '../lib/process-times.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import { median } from '../lib/stats.ts';
import { warmUpRouter } from '../lib/warm-up.ts';
import type { Endpoint } from '../peers/peer.ts';

export interface OrmResult {
  readonly title: string;
  /** The primary's CPU time for one operation on a direct connection, in microseconds. */
  readonly directUs: number;
  /** The CPU time of the router, and of the primary behind it, as multiples of `directUs`. */
  readonly router: number;
  readonly primary: number;
}

/** A simple Query, or an unnamed statement with its parameters. */
type Statement = string | readonly [sql: string, parameters: unknown[]];

const CLIENTS = 8;
const ROWS = 5_000;
const DEADLOCK_DETECTED = '40P01';

const list = <T>(length: number, create: (i: number) => T): T[] => Array.from({ length }, (_, i) => create(i));
const COLUMNS = list(30, i => `column_${i}`);

const SCHEMA = `
  CREATE TABLE wide (id int PRIMARY KEY, key uuid UNIQUE DEFAULT gen_random_uuid(), ${COLUMNS.map(name => `${name} text`)});
  CREATE TABLE counters (id int PRIMARY KEY, n int);
  CREATE TABLE log (n int, note text, at timestamptz, ok bool);
  INSERT INTO wide (id) SELECT generate_series(1, ${ROWS});
  INSERT INTO counters SELECT id FROM wide;
  ANALYZE wide, counters`;

const anyId = (): number => randomInt(1, ROWS + 1);
const anyKey = (): number => randomInt(1e9);
const textOrNull = (): string => (randomInt(3) === 0 ? 'NULL' : `'v${randomInt(1000)}'`);
const allColumns = (table: string): string => COLUMNS.map(name => `"${table}"."${name}"`).join(', ');
const read = (): Statement => ['SELECT column_1 FROM wide WHERE id = $1', [anyId()]];
const write = (): Statement => ['UPDATE wide SET column_2 = $2 WHERE id = $1', [anyId(), 'x']];

/** For each title, a function that returns the statements of one operation. */
const PATTERNS: Readonly<Record<string, () => readonly Statement[]>> = {
  'Wide read with a literal': () => [
    `SELECT ${allColumns('a')}, ${allColumns('b')} FROM wide a JOIN wide b USING (id) WHERE id = ${anyId()} LIMIT 21`,
  ],
  'IN with cast literals': () => [
    `SELECT ${allColumns('a')} FROM wide a WHERE key IN (${list(randomInt(1, 201), () => `'${randomUUID()}'::uuid`)})`,
  ],
  'IN with parameters': () => {
    const ids = list(randomInt(1, 501), () => randomInt(100_000));
    return [[`SELECT ${allColumns('a')} FROM wide a WHERE id IN (${ids.map((_, i) => `$${i + 1}`)})`, ids]];
  },
  'Read of chosen columns': () => [
    [`SELECT ${['id', ...COLUMNS.filter(() => randomInt(2) === 0)]} FROM wide WHERE id = $1`, [anyId()]],
  ],
  'Save of a row with NULLs': () => [
    `UPDATE wide SET ${COLUMNS.map(name => `"${name}" = ${textOrNull()}`)} WHERE id = ${anyId()}`,
  ],
  'Bulk INSERT with literals': () => {
    const row = (): string =>
      `(${anyId()}, ${textOrNull()}, '2026-01-01T00:00:00Z'::timestamptz, ${anyId() % 2 === 0})`;
    return [`INSERT INTO log VALUES ${list(randomInt(200, 501), row)}`];
  },
  'Bulk UPDATE with CASE': () => {
    const first = randomInt(1, ROWS - 150);
    const ids = list(randomInt(50, 151), i => first + i);
    const cases = ids.map(id => `WHEN id = ${id} THEN ${randomInt(100)}`).join(' ');
    return [`UPDATE counters SET n = CASE ${cases} END WHERE id IN (${ids})`];
  },
  'Savepoint with a new name': () => {
    const name = `"s${anyKey()}_x1"`;
    return ['BEGIN', `SAVEPOINT ${name}`, write(), `RELEASE SAVEPOINT ${name}`, 'COMMIT'];
  },
  'Claim of a job': () => [
    'BEGIN',
    ['SELECT id FROM wide WHERE id = $1 FOR UPDATE SKIP LOCKED', [anyId()]],
    ['INSERT INTO log VALUES ($1)', [1]],
    'COMMIT',
  ],
  'Poll of an empty queue': () => [['UPDATE counters SET n = 0 WHERE id = $1 RETURNING id', [-1]]],
  'Advisory lock around a read': () => {
    const key = [anyKey()];
    return [['SELECT pg_advisory_lock($1)', key], read(), ['SELECT pg_advisory_unlock($1)', key]];
  },
  'Cursor WITH HOLD': () => {
    const name = `"c_${anyKey()}"`;
    const query = 'SELECT id FROM wide WHERE id < 20';
    return [`DECLARE ${name} NO SCROLL CURSOR WITH HOLD FOR ${query}`, `FETCH 100 FROM ${name}`, `CLOSE ${name}`];
  },
  'SET, write, RESET': () => [`SET app.user_id = '${anyKey()}'`, write(), 'RESET app.user_id'],
};

/** Runs each pattern through the router and directly on the primary, in alternating rounds. */
export async function measureOrmStatements(
  cluster: BenchCluster,
  { seconds }: BenchEnvironment,
  rounds: number,
): Promise<OrmResult[]> {
  await cluster.query(cluster.router, SCHEMA);
  const results: OrmResult[] = [];
  for (const [title, createStatements] of Object.entries(PATTERNS)) {
    const samples: Omit<OrmResult, 'title'>[] = [];
    await withClients(cluster.router, routed =>
      withClients(cluster.primary, async direct => {
        await warmUpRouter(cluster.router, forSeconds => measure(cluster, routed, createStatements, forSeconds));
        await measure(cluster, direct, createStatements, 0.5);
        while (samples.length < rounds) {
          const { routerUs, primaryUs } = await measure(cluster, routed, createStatements, seconds);
          const directUs = (await measure(cluster, direct, createStatements, seconds / 2)).primaryUs;
          samples.push({ directUs, router: routerUs / directUs, primary: primaryUs / directUs });
        }
      }),
    );
    const medianOf = (field: keyof (typeof samples)[number]): number => median(samples.map(each => each[field]));
    results.push({ title, directUs: medianOf('directUs'), router: medianOf('router'), primary: medianOf('primary') });
  }
  await cluster.query(cluster.router, 'DROP TABLE wide, counters, log');
  return results;
}

async function withClients(server: Endpoint, use: (clients: readonly pg.Client[]) => Promise<void>): Promise<void> {
  // A lost connection fails the next query.
  const clients = list(CLIENTS, () => new pg.Client(server).on('error', () => undefined));
  try {
    await Promise.all(clients.map(client => client.connect()));
    await use(clients);
  } finally {
    await Promise.all(clients.map(client => client.end()));
  }
}

/** Returns the CPU time for one operation, in microseconds. */
async function measure(
  { routerPid, primaryPid }: BenchCluster,
  clients: readonly pg.Client[],
  createStatements: () => readonly Statement[],
  seconds: number,
): Promise<{ readonly routerUs: number; readonly primaryUs: number }> {
  const readTimes = () => {
    const table = readProcessTable();
    return { router: cpuMicroseconds(table, [routerPid]), primary: mainThreadCpuMicroseconds(table, [primaryPid]) };
  };
  const before = readTimes();
  const deadline = performance.now() + seconds * 1000;
  let operations = 0;
  await Promise.all(
    clients.map(async client => {
      for (; performance.now() < deadline; operations++)
        for (const statement of createStatements())
          await (typeof statement === 'string' ? client.query(statement) : client.query(...statement)).catch(error => {
            if ((error as pg.DatabaseError).code !== DEADLOCK_DETECTED) throw error;
          });
    }),
  );
  const after = readTimes();
  return {
    routerUs: (after.router - before.router) / operations,
    primaryUs: (after.primary - before.primary) / operations,
  };
}
