// Measures DDL through the router in alternating rounds: the operations of tests and migrations beside PgBouncer, and
// longer work beside a direct connection to the primary.
//
//     npm run bench -- migrations [--rounds 3] [--only operations|series] [--data DIR]
//     npm run bench -- migrations --only operations [--name 'rolled back'] [--tables 500] [--warm-up 20]
//
// It needs PgBouncer, pgbench, and either the server's version of pg_dump or micromamba. `--data` keeps the cluster
// for the next run. Statements are counted in the primary's log, where a query string counts once.

import { readFileSync, statSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { performance } from 'node:perf_hooks';
import { parseArgs } from 'node:util';
import { ensureCondaBinaries } from '@understudy/postgres/install';
import { expectSuccess, run } from '../test/support/program.ts';
import { until } from '../test/support/wait.ts';
import { BenchCluster } from './lib/cluster.ts';
import { cpuMicroseconds, readProcessTable } from './lib/process-times.ts';
import { median, ratioOfRounds, rotate } from './lib/stats.ts';
import type { Endpoint } from './peers/peer.ts';
import { compareChangingSchema } from './scenarios/changing-schema.ts';

const ALTERATIONS = 40;
const READERS = 4;
const TABLES = 200;
/** A series of this many migrations runs in a database that already has this many tables. */
const SERIES = { migrations: 100, tables: 1_000 };
/** A migration takes milliseconds, so it needs more rounds than a restore. */
const MIGRATIONS_PER_ROUND = 3;

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '3' },
    data: { type: 'string' },
    only: { type: 'string' },
    name: { type: 'string', default: '' },
    tables: { type: 'string', default: '500' },
    'warm-up': { type: 'string', default: '20' },
  },
});
function readCount(option: 'rounds' | 'tables' | 'warm-up', least: number): number {
  const count = Number(values[option]);
  if (!Number.isInteger(count) || count < least) throw new Error(`--${option} must be an integer of at least ${least}`);
  return count;
}
const rounds = readCount('rounds', 1);
const operations = { rounds, name: values.name, tables: readCount('tables', 10), warmUp: readCount('warm-up', 1) };

if (![undefined, 'operations', 'series'].includes(values.only)) throw new Error('--only takes operations or series');

const keptDirectory = values.data === undefined ? null : resolve(values.data);
const cluster = await BenchCluster.start({ keptDirectory, replicas: 2, postgres: {} });
const dumpFile = join(cluster.directory, 'tables.dump');
let migrationCount = 0;
let toolDirectory = '';

async function countLockWaiters(): Promise<number> {
  let count = 0;
  for (const server of [cluster.primary, ...cluster.replicas])
    count += (await cluster.query(server, 'SELECT FROM pg_locks WHERE NOT granted')).length;
  return count;
}

/** Returns the milliseconds for the statements and their commit, while readers wait for the table. */
function migrate(server: Endpoint): Promise<readonly number[]> {
  // A real migration's statements are new to the router.
  const table = `orders_${migrationCount++}`;
  return cluster.withClient(server, async client => {
    await client.query(`CREATE TABLE ${table} AS SELECT 1 AS id`);
    await client.query(`TABLE ${table}`);
    await client.query('BEGIN');
    await client.query(`LOCK ${table}`);
    // Another commit flushes the lock's WAL record, so that the replicas take the lock too.
    await cluster.query(cluster.primary, "SELECT pg_logical_emit_message(true, 'bench', '')");
    await cluster.waitForReplicas();
    const reads = Array.from({ length: READERS }, (_, i) => cluster.query(server, `SELECT id AS c${i} FROM ${table}`));
    await until('waiting readers', async () => (await countLockWaiters()) >= READERS);
    const beganAtMs = performance.now();
    for (let i = 0; i < ALTERATIONS; i++) await client.query(`ALTER TABLE ${table} ADD c${i} int`);
    await client.query('COMMIT');
    const ms = performance.now() - beganAtMs;
    await Promise.all(reads);
    await client.query(`DROP TABLE ${table}`);
    return [ms];
  });
}

const createTable = (name: string): string =>
  `CREATE TABLE ${name} (id bigserial PRIMARY KEY, name text NOT NULL, created timestamptz DEFAULT now())`;

/** Returns the milliseconds for a series of migrations, each of which first reads the list of those applied. */
function migrateSeries(server: Endpoint, inserts: 'list' | 'new table'): Promise<readonly number[]> {
  const tables = Array.from({ length: SERIES.migrations }, () => `step_${migrationCount++}`);
  return cluster.withClient(server, async client => {
    await client.query('SELECT name FROM applied');
    const beganAtMs = performance.now();
    for (const table of tables) {
      await client.query('SELECT name FROM applied');
      await client.query('BEGIN');
      await client.query(createTable(table));
      await client.query(`CREATE INDEX ON ${table} (name)`);
      await client.query(`INSERT INTO ${inserts === 'list' ? 'applied' : table} (name) VALUES ($1)`, [table]);
      await client.query('COMMIT');
    }
    const ms = performance.now() - beganAtMs;
    await client.query(`DELETE FROM applied; DROP TABLE ${tables.join()}`);
    await cluster.waitForReplicas();
    return [ms];
  });
}

async function compareSeries(database: string): Promise<void> {
  await cluster.withClient({ ...cluster.primary, database }, async client => {
    for (let i = 0; i < SERIES.tables; i++) await client.query(createTable(i === 0 ? 'applied' : `t${i}`));
    await client.query('VACUUM ANALYZE');
  });
  await cluster.warmUp();
  for (const inserts of ['list', 'new table'] as const) {
    await migrateSeries({ ...cluster.router, database }, inserts);
    const title = `${SERIES.migrations} migrations beside ${SERIES.tables} tables, with an INSERT into the ${inserts}, ms`;
    await compare([title], rounds, server => migrateSeries({ ...server, database }, inserts));
  }
}

/** Returns '' if the programs on the PATH will do. */
async function findToolDirectory(): Promise<string> {
  const [shown] = await cluster.query(cluster.primary, 'SHOW server_version');
  const major = Number.parseInt(String(shown?.['server_version']), 10);
  const { stdout } = await run('pg_dump', ['--version']);
  return stdout.includes(`) ${major}.`) ? '' : await ensureCondaBinaries(major, null);
}

async function runTool(program: string, { host, port, user, password }: Endpoint, ...args: string[]): Promise<void> {
  const env = { PGHOST: host, PGPORT: String(port), PGUSER: user, PGPASSWORD: password };
  expectSuccess(await run(join(toolDirectory, program), args, { env }));
}

/** Runs `use` with the name of a new database. */
async function withDatabase<T>(use: (database: string) => Promise<T>): Promise<T> {
  const database = `restored_${Date.now()}`;
  await cluster.query(cluster.primary, `CREATE DATABASE ${database}`);
  await cluster.waitForReplicas();
  return await use(database).finally(() => cluster.query(cluster.router, `DROP DATABASE ${database} (FORCE)`));
}

async function createDump(database: string): Promise<void> {
  await cluster.withClient({ ...cluster.primary, database }, async client => {
    for (let i = 0; i < TABLES; i++)
      await client.query(`CREATE TABLE t${i} (id serial PRIMARY KEY, parent int REFERENCES t${Math.max(0, i - 1)},
          name text NOT NULL CHECK (name <> ''), created timestamptz DEFAULT now());
        CREATE INDEX ON t${i} (parent);
        INSERT INTO t${i} (parent, name) SELECT n, md5(n::text) FROM generate_series(1, 50) n`);
  });
  await runTool('pg_dump', cluster.primary, '--format=custom', '--file', dumpFile, database);
}

const readCpuMs = (): number =>
  cpuMicroseconds(readProcessTable(), [cluster.routerPid, ...cluster.postmasterPids]) / 1000;

/** Returns the milliseconds, the statements of the client and the router on the primary, and the CPU time. */
async function restore(server: Endpoint, database: string): Promise<readonly number[]> {
  const [shown] = await cluster.query(cluster.primary, 'SHOW data_directory');
  const logFile = join(dirname(String(shown?.['data_directory'])), 'postgres.log');
  const [logStart, cpuBeforeMs, beganAtMs] = [statSync(logFile).size, readCpuMs(), performance.now()];
  await runTool('pg_restore', server, '--exit-on-error', '--dbname', database, dumpFile);
  const ms = performance.now() - beganAtMs;
  const log = readFileSync(logFile).toString('utf8', logStart);
  const roles = server.port === cluster.router.port ? 'postgres|understudy_router' : 'postgres';
  const statements = log.match(new RegExp(` (${roles})@\\w+ LOG: +(statement|execute)`, 'g'))?.length ?? 0;
  if (statements < TABLES) throw new Error(`${logFile} lacks the statements of the restore`);
  return [ms, statements, readCpuMs() - cpuBeforeMs];
}

/** Prints one row for each of the values that `measure` returns. */
async function compare(
  titles: readonly string[],
  roundCount: number,
  measure: (server: Endpoint) => Promise<readonly number[]>,
): Promise<void> {
  const results: Record<'primary' | 'router', (readonly number[])[]> = { primary: [], router: [] };
  for (let round = 0; round < roundCount; round++)
    for (const side of rotate(['primary', 'router'] as const, round)) results[side].push(await measure(cluster[side]));
  for (const [i, title] of titles.entries()) {
    const [direct, routed] = [results.primary.map(row => row[i]!), results.router.map(row => row[i]!)];
    const ratio = ratioOfRounds(routed, direct)!;
    const range = `${ratio.median.toFixed(2)} (${ratio.least.toFixed(2)}–${ratio.greatest.toFixed(2)})`;
    process.stdout.write(`| ${title} | ${median(direct).toFixed(0)} | ${median(routed).toFixed(0)} | ${range} |\n`);
  }
}

async function compareRestoreAndAlterations(): Promise<void> {
  toolDirectory = await findToolDirectory();
  await withDatabase(createDump);
  for (const sql of ["ALTER SYSTEM SET log_statement = 'all'", 'SELECT pg_reload_conf()'])
    await cluster.query(cluster.primary, sql);
  const restoreTitles = [
    `\`pg_restore\` of ${TABLES} tables, ms`,
    'its statements on the primary',
    'CPU time of servers and router, ms',
  ];
  await compare(restoreTitles, rounds, server => withDatabase(database => restore(server, database)));
  const migrationTitle = `${ALTERATIONS} \`ALTER TABLE\` with ${READERS} waiting readers, ms`;
  await compare([migrationTitle], rounds * MIGRATIONS_PER_ROUND, migrate);
  await cluster.query(cluster.primary, 'ALTER SYSTEM RESET log_statement');
}

try {
  if (values.only !== 'series')
    await withDatabase(ours =>
      withDatabase(theirs => compareChangingSchema(cluster, { ...operations, databases: [ours, theirs] })),
    );
  if (values.only !== 'operations') {
    process.stdout.write('\n| | Direct | Router | Ratio (range) |\n| --- | ---: | ---: | ---: |\n');
    await withDatabase(compareSeries);
  }
  if (values.only === undefined) await compareRestoreAndAlterations();
} finally {
  await cluster.stop();
}
