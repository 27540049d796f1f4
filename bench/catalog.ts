// Measures what it costs the router to load the catalog of a very large database and to keep it up to date.
//
//     npm run bench -- catalog --url postgres://postgres:PASSWORD@HOST:PORT [--tenants 1000]
//
// The URL names any PostgreSQL server and a superuser. The database `bench_catalog` is created there, with 100
// relations and 20 functions for each tenant. It is kept for the next run, because creating it takes minutes.

import { monitorEventLoopDelay, performance } from 'node:perf_hooks';
import { setTimeout as pause } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { CatalogCache } from '../packages/router/src/catalog/catalog-cache.ts';
import { CatalogPoller } from '../packages/router/src/catalog/catalog-poller.ts';
import { connectAsRouterRole } from '../packages/router/src/pool/internal-connection.ts';
import { buildTenantSql } from '../test/support/large-catalog.ts';
import { median } from './lib/stats.ts';

const DATABASE = 'bench_catalog';
const ROUNDS = 5;
/** Longer than the poller pauses between two polls on demand. */
const PAUSE_MS = 1_000;

const { values } = parseArgs({ options: { url: { type: 'string' }, tenants: { type: 'string', default: '1000' } } });
if (values.url === undefined) throw new Error('give --url, the address of a PostgreSQL server');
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
  const existing = (await client.query("SELECT FROM pg_namespace WHERE nspname LIKE 'tenant%'")).rowCount ?? 0;
  for (let tenant = existing; tenant < Number(values.tenants); tenant++) await client.query(buildTenantSql(tenant));
  return client;
}

const client = await prepareDatabase();
const poller = new CatalogPoller({
  servers: () => [address],
  open: () =>
    connectAsRouterRole(address, {
      router: { ...login, database: DATABASE },
      serverTls: null,
      connectTimeoutMs: 5_000,
    }),
  mayPoll: () => true,
  idleMs: () => 60_000,
  onUpdate: () => cache.renewSnapshot(),
  onReadability: failure => {
    throw failure;
  },
});
const cache: CatalogCache = new CatalogCache(poller, login.user);

/** Runs `sql` as if through a router, and measures until a read of a table with a policy can be routed again. */
async function measure(sql: string): Promise<readonly [staleMs: number, cpuMs: number, stallMs: number]> {
  await client.query(sql);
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
  return [staleMs, (user + system) / 1000, delay.max / 1e6];
}

async function report(title: string, rounds: number, buildSql: (round: number) => string): Promise<void> {
  const results: Awaited<ReturnType<typeof measure>>[] = [];
  for (let round = 0; round < rounds; round++) {
    results.push(await measure(buildSql(round)));
    await pause(PAUSE_MS);
  }
  const cells = ([0, 1, 2] as const).map(column => `${Math.round(median(results.map(row => row[column])))} ms`);
  process.stdout.write(`| ${title} | ${cells.join(' | ')} |\n`);
}

process.stdout.write(
  '| | Until reads use replicas | CPU time of the router | Longest stall |\n| --- | ---: | ---: | ---: |\n',
);
await client.query('DROP SCHEMA IF EXISTS scratch CASCADE; CREATE SCHEMA scratch');
await report('first load', 1, () => 'SELECT');
await report('nothing was written', ROUNDS, () => 'SELECT');
await report('temporary table created and dropped', ROUNDS, () => 'CREATE TEMP TABLE t (i int); DROP TABLE t');
await report('`CREATE TABLE`', ROUNDS, round => `CREATE TABLE scratch.t${round} (i int)`);
await report('`ALTER FUNCTION`', ROUNDS, round => `ALTER FUNCTION tenant_0.ledger_total_0 COST ${round + 1}`);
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
