// Runs applications with many tenants through the router and through PgBouncer, with the router's default limits.
//
//     npm run bench -- tenants [--only databases,roles,schemas,rows] [--scale 1] [--requests 1000] [--data DIR]
//     npm run bench -- tenants --minutes 30 [--rate 15]
//
// The first form counts the processes that each server starts after a warm-up. The second sends the whole mix through
// the router at `--rate` requests per second, and watches its memory and connections. Both fail on any error or wrong
// row. `--data` keeps the cluster for another run at the same scale.

import { resolve } from 'node:path';
import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { DEFAULT_ROUTER_OPTIONS } from '../../packages/router/src/options.ts';
import { freePort } from '../../test/support/free-port.ts';
import { seededRandom } from '../fleet/random.ts';
import { BenchCluster } from '../lib/cluster.ts';
import { memoryBytes } from '../lib/process-times.ts';
import { detectVersion } from '../lib/servers.ts';
import { median } from '../lib/stats.ts';
import { runPgbouncer } from '../peers/pgbouncer.ts';
import { Application, CLIENT_KINDS, createTenants, type Design, listDesigns, range } from './designs.ts';

const CONCURRENCY = 8;
const WRITE_SHARE = 0.2;
const SETTLING_MINUTES = 5;
const SAMPLE_INTERVAL_MS = 10_000;
/** Garbage collection and the random choice of tenants move the medians by up to this factor. */
const NOISE_FACTOR = 1.1;
const { poolSize, maxServerConnections } = DEFAULT_ROUTER_OPTIONS;

const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    scale: { type: 'string', default: '1' },
    requests: { type: 'string', default: '1000' },
    minutes: { type: 'string' },
    rate: { type: 'string', default: '15' },
    data: { type: 'string' },
  },
});

const print = (line: string): void => void process.stdout.write(`${line}\n`);
const printRow = (...cells: readonly (string | number)[]): void => print(`| ${cells.join(' | ')} |`);

function printHeader(...titles: readonly string[]): void {
  printRow(...titles);
  printRow(...titles.map(() => '---'));
}

function readNumber(name: 'scale' | 'requests' | 'minutes' | 'rate', above = 0): number {
  const number = Number(values[name]);
  if (!(number > above)) throw new Error(`--${name} must be a number above ${above}`);
  return number;
}

/** Returns the column `n` of a query on each server, the primary first. */
const countOnServers = (cluster: BenchCluster, sql: string): Promise<number[]> =>
  Promise.all(
    [cluster.primary, ...cluster.replicas].map(async server => Number((await cluster.query(server, sql))[0]?.['n'])),
  );

/** Sends one request for each entry of `tenants`. */
async function sendAll(application: Application, tenants: readonly number[], random: () => number): Promise<void> {
  const pending = tenants.values();
  const work = async (): Promise<void> => {
    for (const tenant of pending) await application.request(tenant, random() < WRITE_SHARE);
  };
  await Promise.all(range(CONCURRENCY).map(work));
}

interface Result {
  /** The processes that each server has started, the primary first. */
  readonly started: readonly number[];
  readonly perSecond: number;
}

/** Returns a result for each of the `CLIENT_KINDS`. Every call sends the same requests. */
async function measure(cluster: BenchCluster, design: Design, port: number, requests: number): Promise<Result[]> {
  const random = seededRandom(1);
  const pick = (count: number): number[] => range(count).map(() => Math.floor(random() * design.tenants));
  const countSessions = (): Promise<number[]> =>
    countOnServers(cluster, 'SELECT sum(sessions) AS n FROM pg_stat_database');
  const results: Result[] = [];
  for (const clients of CLIENT_KINDS) {
    const application = new Application(design, clients, port);
    await sendAll(application, [...(results.length === 0 ? range(design.tenants) : []), ...pick(requests / 4)], random);
    const before = await countSessions();
    const beganAtMs = performance.now();
    await sendAll(application, pick(requests), random);
    const perSecond = Math.round((requests * 1000) / (performance.now() - beganAtMs));
    // Counting takes a session too.
    results.push({ perSecond, started: (await countSessions()).map((count, index) => count - before[index]! - 1) });
    await application.end();
  }
  return results;
}

/** PgBouncer uses only the primary, so its count there is the measure for every server. Returns the failures. */
async function compare(
  cluster: BenchCluster,
  designs: readonly Design[],
  secrets: Record<string, string>,
  requests: number,
): Promise<string[]> {
  // PgBouncer has no limit for a server. Each design has one user or one database, so these two limits stand for it.
  const configuration = [
    '[databases]',
    `* = host=${cluster.primary.host} port=${cluster.primary.port}`,
    '[pgbouncer]',
    `default_pool_size = ${poolSize}`,
    `max_user_connections = ${maxServerConnections}`,
    `max_db_connections = ${maxServerConnections}`,
    'max_client_conn = 2000',
  ];
  // PgBouncer runs first, because max_connections has no room for it beside the router's idle connections.
  const baselines = new Map<Design, Result[]>();
  for (const design of designs) {
    const port = await freePort();
    const pgbouncer = await runPgbouncer(cluster.directory, port, secrets, configuration);
    baselines.set(design, await measure(cluster, design, port, requests).finally(pgbouncer.stop));
  }
  print(`Server processes started for ${requests} requests, beside PgBouncer ${detectVersion('pgbouncer')}:\n`);
  printHeader(
    'tenants',
    'clients',
    'PgBouncer',
    'allowed',
    'router: primary, replicas',
    'requests/s: PgBouncer, router',
  );
  const failures: string[] = [];
  for (const design of designs) {
    for (const [index, own] of (await measure(cluster, design, cluster.router.port, requests)).entries()) {
      const {
        started: [baseline = 0],
        perSecond,
      } = baselines.get(design)![index]!;
      const allowed = Math.floor(1.2 * baseline + requests / 100);
      const [name, clients] = [`${design.tenants} ${design.name}`, CLIENT_KINDS[index]!];
      printRow(name, clients, baseline, allowed, own.started.join(', '), `${perSecond}, ${own.perSecond}`);
      if (Math.max(...own.started) > allowed) failures.push(`${name}, ${clients}: a server started too many processes`);
    }
  }
  return failures;
}

/** Compares the first and the last third of the time after `SETTLING_MINUTES`. Returns the failures. */
async function watchGrowth(
  cluster: BenchCluster,
  designs: readonly Design[],
  minutes: number,
  rate: number,
): Promise<string[]> {
  const random = seededRandom(1);
  const applications = designs.flatMap(design =>
    CLIENT_KINDS.map(clients => new Application(design, clients, cluster.router.port)),
  );
  // At a low rate, new tenants would otherwise keep appearing for the whole run.
  for (const application of applications) await sendAll(application, range(application.design.tenants), random);
  const beganAtMs = performance.now();
  const sleepUntil = (ms: number): Promise<void> => sleep(Math.max(0, beganAtMs + ms - performance.now()));
  const send = async (application: Application, first: number): Promise<void> => {
    for (let count = first; count < minutes * 60 * rate; count += applications.length) {
      await sleepUntil((count * 1000) / rate);
      await application.request(Math.floor(random() * application.design.tenants), random() < WRITE_SHARE);
    }
  };
  const settled = { 'memory (MB)': [] as number[], connections: [] as number[] };
  const failures: string[] = [];
  const sample = async (): Promise<void> => {
    printHeader('minute', "router's memory (MB)", 'connections: primary, replicas');
    for (let ms = 0; ms <= minutes * 60_000; ms += SAMPLE_INTERVAL_MS) {
      await sleepUntil(ms);
      const megabytes = Math.round(memoryBytes([cluster.routerPid]) / 1e6);
      const counts = await countOnServers(
        cluster,
        "SELECT count(*) AS n FROM pg_stat_activity WHERE usename ~ '^(app|t[0-9]+|understudy_router)$'",
      );
      if (ms % 60_000 === 0) printRow(ms / 60_000, megabytes, counts.join(', '));
      if (Math.max(...counts) > maxServerConnections)
        failures.push(`${counts.join(', ')} connections after ${ms / 1000} s`);
      if (ms < SETTLING_MINUTES * 60_000) continue;
      settled['memory (MB)'].push(megabytes);
      settled.connections.push(counts.reduce((sum, count) => sum + count));
    }
  };
  await Promise.all([sample(), ...applications.map(send)]);
  for (const application of applications) await application.end();
  for (const [name, samples] of Object.entries(settled)) {
    const third = Math.ceil(samples.length / 3);
    const [early, late] = [median(samples.slice(0, third)), median(samples.slice(-third))];
    print(`Median ${name} after minute ${SETTLING_MINUTES}: ${early} in the first third, ${late} in the last.`);
    if (late > early * NOISE_FACTOR) failures.push(`${name} grew from ${early} to ${late}`);
  }
  return failures;
}

async function main(): Promise<void> {
  const all = listDesigns(readNumber('scale'));
  const designs = (values.only?.split(',') ?? all.map(({ name }) => name)).map(word => {
    const design = all.find(({ name }) => name === word);
    if (design === undefined)
      throw new Error(`no design is called ${word}; there are ${all.map(({ name }) => name).join(', ')}`);
    return design;
  });
  const [requests, rate] = [readNumber('requests'), readNumber('rate')];
  const minutes = values.minutes === undefined ? null : readNumber('minutes', SETTLING_MINUTES);
  if (minutes === null && detectVersion('pgbouncer') === null)
    throw new Error('PgBouncer is missing: apt-get install pgbouncer');
  const keptDirectory = values.data === undefined ? null : resolve(values.data);
  const cluster = await BenchCluster.start({ keptDirectory, replicas: 2, postgres: {} });
  try {
    const secrets = await createTenants(cluster, designs);
    const failures = await (minutes === null
      ? compare(cluster, designs, secrets, requests)
      : watchGrowth(cluster, designs, minutes, rate));
    print('\nThere was no error, and no row of another tenant.');
    if (failures.length > 0) throw new Error(failures.join('\n'));
  } finally {
    await cluster.stop();
  }
}

main().catch((error: Error) => {
  process.stderr.write(`${error.message}\n`);
  process.exit(1);
});
