// Measures what it costs the router to load the catalog of a very large database and to keep it up to date.
//
//     npm run bench -- catalog --url postgres://postgres:PASSWORD@HOST:PORT [--tenants 1000 | --tables 500]
//
// The URL names any PostgreSQL server and a superuser. The database `bench_catalog` is created there, with 100
// relations and 20 functions for each tenant. It is kept for the next run, because creating it takes minutes. With
// `--tables N`, the database is `bench_catalog_N` and has N ordinary tables in one schema. The server's CPU time is
// known only on Linux.

import { monitorEventLoopDelay, performance } from 'node:perf_hooks';
import { setTimeout as pause } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { CatalogCache } from '../packages/router/src/catalog/catalog-cache.ts';
import { CatalogPoller } from '../packages/router/src/catalog/catalog-poller.ts';
import { connectAsRouterRole } from '../packages/router/src/pool/internal-connection.ts';
import { buildTenantSql } from '../test/support/large-catalog.ts';
import { fixedLookupServers } from '../test/support/lookup-servers.ts';
import { median } from './lib/stats.ts';

const ROUNDS = 15;

const { values } = parseArgs({
  options: { url: { type: 'string' }, tables: { type: 'string' }, tenants: { type: 'string', default: '1000' } },
});
if (values.url === undefined) throw new Error('give --url, the address of a PostgreSQL server');
const DATABASE = values.tables === undefined ? 'bench_catalog' : `bench_catalog_${Number(values.tables)}`;
const url = new URL(values.url);
const address = { host: url.hostname, port: Number(url.port || 5432) };
const login = { user: decodeURIComponent(url.username), password: decodeURIComponent(url.password) };

async function connect(database: string): Promise<pg.Client> {
  const client = new pg.Client({ ...address, ...login, database });
  await client.connect();
  return client;
}

async function prepareDatabase(): Promise<pg.Client> {
  const admin = await connect('postgres');
  if ((await admin.query('SELECT FROM pg_database WHERE datname = $1', [DATABASE])).rowCount === 0)
    await admin.query(`CREATE DATABASE ${DATABASE}`);
  await admin.end();
  const client = await connect(DATABASE);
  if (values.tables !== undefined) {
    for (let table = 0; table < Number(values.tables); table++)
      await client.query(`CREATE TABLE IF NOT EXISTS ledger_${table} (id serial PRIMARY KEY, name text)`);
    return client;
  }
  const existing = (await client.query("SELECT FROM pg_namespace WHERE nspname LIKE 'tenant%'")).rowCount ?? 0;
  for (let tenant = existing; tenant < Number(values.tenants); tenant++) await client.query(buildTenantSql(tenant));
  return client;
}

const client = await prepareDatabase();
const poller = new CatalogPoller({
  servers: fixedLookupServers(() => [address]),
  open: () =>
    connectAsRouterRole(address, {
      router: { ...login, database: DATABASE },
      serverTls: null,
      connectTimeoutMs: 5_000,
    }),
  mayPoll: () => true,
  idleMs: () => 60_000,
  onUpdate: () => cache.renewSnapshot(),
  onNewStatefulCode: () => undefined,
  onReadability: failure => {
    throw failure;
  },
});
const cache: CatalogCache = new CatalogCache(poller, login.user);

/** Returns the CPU time that the poller's backend has used so far. */
async function readServerCpuMs(): Promise<number> {
  const { rows } = await client.query(`SELECT pg_read_file('/proc/' || pid || '/schedstat', 0, 100, true) AS times
    FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'understudy router'`);
  return rows.length === 0 ? 0 : Number.parseInt(rows[0].times, 10) / 1e6;
}

/** Runs `sql` as if through a router, and measures until a read of a table can be routed again. */
async function measure(
  sql: string,
): Promise<readonly [staleMs: number, serverCpuMs: number, cpuMs: number, stallMs: number]> {
  await client.query(sql);
  const serverCpuBeforeMs = await readServerCpuMs();
  const delay = monitorEventLoopDelay({ resolution: 1 });
  delay.enable();
  await pause(5);
  const [beganAtMs, cpuBefore] = [performance.now(), process.cpuUsage()];
  poller.invalidate();
  poller.recordUse([]);
  while (poller.isStale) await poller.waitForLoad(1_000);
  const { snapshot } = cache.lookup;
  if (snapshot?.getRelationEffects(null, 'ledger_0')?.primaryReason !== null || snapshot.hasSessionDependentPlans)
    throw new Error('the read would not run on a replica');
  const [staleMs, { user, system }] = [performance.now() - beganAtMs, process.cpuUsage(cpuBefore)];
  await pause(5);
  delay.disable();
  const serverCpuMs = (await readServerCpuMs()) - serverCpuBeforeMs;
  // This is longer than the poller pauses between two polls on demand, and shorter than between periodic ones.
  await pause(2 * staleMs);
  return [staleMs, serverCpuMs, (user + system) / 1000, delay.max / 1e6];
}

async function report(title: string, rounds: number, buildSql: (round: number) => string): Promise<void> {
  const results: Awaited<ReturnType<typeof measure>>[] = [];
  for (let round = 0; round < rounds; round++) results.push(await measure(buildSql(round)));
  const cells = ([0, 1, 2, 3] as const).map(column => `${median(results.map(row => row[column])).toFixed(1)} ms`);
  process.stdout.write(`| ${title} | ${cells.join(' | ')} |\n`);
}

process.stdout.write(
  '| | Until reads use replicas | CPU time of the server | CPU time of the router | Longest stall |\n| --- | ---: | ---: | ---: | ---: |\n',
);
await client.query('DROP SCHEMA IF EXISTS scratch CASCADE; CREATE SCHEMA scratch');
await client.query("CREATE FUNCTION scratch.f() RETURNS int LANGUAGE sql AS 'SELECT 1'");
await report('first load', 1, () => 'SELECT');
await report('nothing was written', ROUNDS, () => 'SELECT');
await report('temporary table created and dropped', ROUNDS, () => 'CREATE TEMP TABLE t (i int); DROP TABLE t');
await report('`CREATE TABLE`', ROUNDS, round => `CREATE TABLE scratch.t${round} (i int)`);
await report('`ALTER FUNCTION`', ROUNDS, round => `ALTER FUNCTION scratch.f COST ${round + 1}`);
await report(
  '`ALTER TABLE` among many others',
  ROUNDS,
  round => `ALTER TABLE ${values.tables === undefined ? 'tenant_0' : 'public'}.ledger_1 ALTER id SET DEFAULT ${round}`,
);
await report(
  'a new schema with a table',
  ROUNDS,
  () => 'DROP SCHEMA scratch CASCADE; CREATE SCHEMA scratch CREATE TABLE t (id serial PRIMARY KEY)',
);
await report(
  'temporary function with side effects',
  ROUNDS,
  () => "CREATE OR REPLACE FUNCTION pg_temp.f() RETURNS date LANGUAGE sql AS $$ SELECT 'today'::date $$",
);
const counts = [poller.graph?.index.relations, poller.graph?.index.functions].map(
  all => [...(all?.values() ?? [])].length,
);
const residentMb = Math.round(process.memoryUsage().rss / 2 ** 20);
process.stdout.write(`\n${counts[0]} relations, ${counts[1]} functions, ${residentMb} MB resident\n`);
poller.stop();
await client.end();
