// Measures a blog's workloads through Understudy, direct connections and the PgBouncer on the PATH, and rewrites the
// results in docs/performance.md, its chart and the README.
//
//     npm run bench -- [--only mixed,orm,round-trips,scaling] [--rounds 3] [--seconds 5] [--minutes 45] [--out DIR]
//
// The page is written after each part, so a failure loses only that part. No part starts after `--minutes`. With
// `--only`, the page goes to bench-results instead of docs, unless `--out` names another directory.

import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { parseArgs } from 'node:util';
import { BenchCluster } from '../lib/cluster.ts';
import { describeMachine } from '../lib/machine.ts';
import { type BenchEnvironment, runScenario } from '../lib/scenario.ts';
import { MAX_WARM_UP_SECONDS, WARM_UP_STATEMENTS, warmUpRouter } from '../lib/warm-up.ts';
import { PEER_STARTERS } from '../peers/index.ts';
import type { Peer } from '../peers/peer.ts';
import { supportsPreparedStatements } from '../peers/pgbouncer.ts';
import { requireEndpoint } from '../scenarios/pgbench-scenario.ts';
import { BLOG_SCHEMA } from './blog.ts';
import { measureOrmStatements } from './orm-statements.ts';
import {
  CHART_PATH,
  drawResults,
  formatResults,
  formatSummary,
  PAGE_PEERS,
  type Results,
  replaceResults,
} from './page.ts';
import { measureAllRoundTrips } from './round-trips.ts';
import { measureProxyScaling, measureScaling } from './scaling.ts';
import { createWorkloads } from './scenarios.ts';
import { measureSizing } from './sizing.ts';
import { measureVisit, VISITS } from './visitor.ts';

const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    rounds: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '5' },
    minutes: { type: 'string', default: '45' },
    out: { type: 'string' },
  },
});

const PAGE = 'performance.md';
const MAX_CLIENTS = 128;
/** Each direct client needs a connection, beside the pools of the others. */
const MAX_CONNECTIONS = 400;
/** From statfs(2). */
const TMPFS_MAGIC = 0x01021994;

const [rounds, seconds, minutes] = [Number(values.rounds), Number(values.seconds), Number(values.minutes)];
const out = values.out ?? (values.only === undefined ? 'docs' : 'bench-results');
const log = (line: string): void => void process.stderr.write(`${line}\n`);

// A signal skips the remaining parts, so that the servers are stopped and their CPU caps removed.
let isInterrupted = false;
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => (isInterrupted = true));

/** One step of the run, which adds to the results. */
interface Part {
  readonly id: string;
  readonly title: string;
  run(): Promise<unknown>;
}

function writePage(results: Results): void {
  const page = replaceResults(readFileSync(join('docs', PAGE), 'utf8'), formatResults(results));
  mkdirSync(dirname(join(out, CHART_PATH)), { recursive: true });
  writeFileSync(join(out, PAGE), page);
  writeFileSync(join(out, CHART_PATH), drawResults(results));
  const summary = formatSummary(results);
  if (out === 'docs' && summary !== null)
    writeFileSync('README.md', replaceResults(readFileSync('README.md', 'utf8'), summary));
}

async function describeSetup(cluster: BenchCluster, peers: readonly Peer[]): Promise<string> {
  const { cores, cpu, node } = describeMachine();
  const [server] = await cluster.query(cluster.primary, 'SHOW server_version');
  const pgbouncer = peers.find(({ name }) => name === 'pgbouncer')?.version;
  const mode = pgbouncer && !supportsPreparedStatements(pgbouncer) ? ' (session mode for prepared statements)' : '';
  const storage = statfsSync(cluster.directory).type === TMPFS_MAGIC ? 'in memory' : 'on disk';
  return (
    `Measured on ${cores} cores (${cpu}), data ${storage}: PostgreSQL ${String(server?.['server_version'])}, ` +
    `Node.js ${node.slice(1)}, PgBouncer ${pgbouncer ?? 'missing'}${mode}. ` +
    `Medians of ${rounds} alternating ${seconds}-second rounds, with ranges. Before each row of throughput or CPU time, ` +
    `Understudy serves ${WARM_UP_STATEMENTS.toLocaleString('en-US')} of its statements, or as many as take ${MAX_WARM_UP_SECONDS} s.`
  );
}

function listParts(cluster: BenchCluster, peers: Peer[], environment: BenchEnvironment, results: Results): Part[] {
  return [
    ...createWorkloads(cluster).map(workload => ({
      id: workload.id,
      title: workload.title,
      run: async () => {
        const load = (forSeconds: number) => workload.measure(peers[0]!, { ...environment, seconds: forSeconds });
        // The rows of latency send a few point reads, for which the cluster is already warm.
        await (workload.better === 'more' ? warmUpRouter(cluster.router, load) : load(seconds));
        const result = await runScenario(workload, peers, environment, rounds, log);
        results.workloads.push(result);
        for (const [name, { error }] of Object.entries(result.peers))
          if (error !== null) results.problems.push(`${workload.title}, some rounds of ${name}: ${error}`);
      },
    })),
    {
      id: 'visitor',
      title: 'One visitor',
      run: async () => {
        const peer = peers.find(({ name }) => name === 'pgbouncer');
        if (peer === undefined) throw new Error('PgBouncer is missing');
        const pgbouncer = requireEndpoint(peer, 'mixed', 'extended');
        for (const visit of VISITS)
          results.visits.push(
            await measureVisit(visit, cluster, pgbouncer, { ...environment, seconds: rounds * seconds }),
          );
      },
    },
    {
      id: 'orm',
      title: "ORMs' statements",
      run: async () => results.orm.push(...(await measureOrmStatements(cluster, environment, rounds))),
    },
    {
      id: 'round-trips',
      title: 'Round trips',
      run: async () => results.roundTrips.push(...(await measureAllRoundTrips())),
    },
    {
      id: 'sizing',
      title: 'Sizing',
      run: async () => results.sizing.push(...(await measureSizing(cluster, environment, rounds))),
    },
    {
      id: 'proxies',
      title: 'More proxies',
      run: async () => results.proxies.push(...(await measureProxyScaling(cluster, environment, rounds))),
    },
    {
      id: 'scaling',
      title: 'More replicas',
      run: async () => results.scaling.push(...(await measureScaling(cluster, peers, environment, rounds))),
    },
  ];
}

function selectParts(parts: readonly Part[]): readonly Part[] {
  const ids = parts.map(({ id }) => id);
  const selected = values.only?.split(',') ?? ids;
  const unknown = selected.find(id => !ids.includes(id));
  if (unknown !== undefined) throw new Error(`no part is called ${unknown}; there are ${ids.join(', ')}`);
  return parts.filter(({ id }) => selected.includes(id));
}

async function measure(cluster: BenchCluster, peers: Peer[], directory: string): Promise<Results> {
  await cluster.query(cluster.primary, BLOG_SCHEMA);
  for (const sql of ['VACUUM ANALYZE', 'CHECKPOINT']) await cluster.query(cluster.primary, sql);
  await cluster.waitForReplicas();
  const { primary, replicas, router, routerPid } = cluster;
  const setting = { directory, primary, replicas, router, routerPid, other: null, maxClients: MAX_CLIENTS };
  const problems: string[] = [];
  for (const { name, label } of PAGE_PEERS) {
    const peer = await PEER_STARTERS[name](setting).catch((error: Error) => ({ missing: error.message }));
    if ('missing' in peer) problems.push(`${label}: ${peer.missing}`);
    else peers.push(peer);
  }
  const environment = { setting, postmasters: cluster.postmasterPids, seconds };
  const setup = await describeSetup(cluster, peers);
  const results: Results = {
    setup,
    workloads: [],
    visits: [],
    orm: [],
    scaling: [],
    proxies: [],
    sizing: [],
    roundTrips: [],
    problems,
  };
  const parts = selectParts(listParts(cluster, peers, environment, results));
  await cluster.warmUp();
  for (const part of parts) {
    log(`${part.title} (at ${process.uptime().toFixed(0)} s)`);
    try {
      if (isInterrupted) throw new Error('the run was interrupted');
      if (process.uptime() > minutes * 60) throw new Error(`the limit of ${minutes} minutes was reached`);
      // Few clusters have the router as their only client, so another connection stays open on the primary.
      await cluster.withClient(cluster.primary, part.run);
    } catch (error) {
      problems.push(`${part.title}: ${(error as Error).message}`);
    }
    writePage(results);
  }
  return results;
}

if (![rounds, seconds].every(value => Number.isInteger(value) && value > 0) || !(minutes > 0))
  throw new Error('--rounds and --seconds take whole numbers above 0, and --minutes a number above 0');
const cluster = await BenchCluster.start({
  keptDirectory: null,
  replicas: 2,
  postgres: { max_connections: MAX_CONNECTIONS },
});
const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-peers-'));
const peers: Peer[] = [];
try {
  // PgBouncer's system account must be able to traverse the directory.
  chmodSync(directory, 0o755);
  const results = await measure(cluster, peers, directory);
  process.stdout.write(`${formatResults(results)}\n`);
  if (results.problems.length > 0) process.exitCode = 1;
} finally {
  for (const peer of peers) await peer.stop();
  await cluster.stop();
  rmSync(directory, { recursive: true, force: true });
}
