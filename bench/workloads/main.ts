// Measures a blog's workloads through Understudy, direct connections, PgBouncer and Pgpool-II, and rewrites the results
// in docs/performance.md and its chart.
//
//     npm run bench -- [--only page,viral,scaling,catalog] [--rounds 5] [--seconds 2] [--minutes 8.5] [--out DIR]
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
import { PEER_STARTERS } from '../peers/index.ts';
import type { Peer } from '../peers/peer.ts';
import { BLOG_SCHEMA } from './blog.ts';
import { measureCatalog, measureScaling } from './growth.ts';
import { runLoad } from './load.ts';
import { CHART_PATH, drawResults, formatResults, PAGE_PEERS, type Results, replaceResults } from './page.ts';
import { createWorkloads } from './scenarios.ts';

const { values } = parseArgs({
  options: {
    only: { type: 'string' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '2' },
    minutes: { type: 'string', default: '8.5' },
    out: { type: 'string' },
  },
});

const PAGE = 'performance.md';
const MAX_CLIENTS = 128;
/** Direct clients and Pgpool-II each need a connection per client, beside the pools of the others. */
const MAX_CONNECTIONS = 400;
const REPLICA_COUNTS = [1, 2, 4];
const RELATION_COUNTS = [0, 2_000, 10_000];
const MAX_GROWTH_ROUNDS = 3;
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
}

async function describeSetup(cluster: BenchCluster, peers: readonly Peer[]): Promise<string> {
  const { cores, cpu, node } = describeMachine();
  const [server] = await cluster.query(cluster.primary, 'SHOW server_version');
  const versions = PAGE_PEERS.slice(2).flatMap(({ name, label }) =>
    peers.filter(peer => peer.name === name).map(({ version }) => `, ${label} ${version}`),
  );
  const storage = statfsSync(cluster.directory).type === TMPFS_MAGIC ? 'in memory (tmpfs)' : 'on disk';
  return (
    `It ran on ${cores} cores (${cpu}) with the data ${storage}: ` +
    `PostgreSQL ${String(server?.['server_version'])}, Node.js ${node.slice(1)}${versions.join('')}. ` +
    `Each ratio is the median of ${rounds} rounds of about ${seconds} s, with the least and the greatest in parentheses.`
  );
}

function listParts(cluster: BenchCluster, peers: Peer[], environment: BenchEnvironment, results: Results): Part[] {
  const growth = { cluster, router: peers[0]!, environment, rounds: Math.min(rounds, MAX_GROWTH_ROUNDS) };
  // Pgpool-II cannot follow a change of the replicas.
  const stopPeers = (): Promise<unknown> => Promise.all(peers.map(peer => peer.stop()));
  return [
    ...createWorkloads(cluster).map(workload => ({
      id: workload.id,
      title: workload.title,
      run: async () => {
        // An unmeasured run lets the router's JIT compiler and prepared statements warm up.
        await workload.measure(growth.router, { ...environment, seconds: 1 });
        const result = await runScenario(workload, peers, environment, rounds, log);
        results.workloads.push({ ...result, target: workload.target });
        for (const [name, { error }] of Object.entries(result.peers))
          if (error !== null) results.problems.push(`${workload.title}, some rounds of ${name}: ${error}`);
      },
    })),
    ...REPLICA_COUNTS.map(replicas => ({
      id: 'scaling',
      title: `Capped replicas: ${replicas}`,
      run: () => stopPeers().then(async () => results.scaling.push(await measureScaling(growth, replicas))),
    })),
    ...RELATION_COUNTS.map(relations => ({
      id: 'catalog',
      title: `Other relations: ${relations}`,
      run: () => stopPeers().then(async () => results.catalog.push(await measureCatalog(growth, relations))),
    })),
  ];
}

function selectParts(parts: readonly Part[]): readonly Part[] {
  const ids = [...new Set(parts.map(({ id }) => id))];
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
  const results: Results = { setup, workloads: [], scaling: [], catalog: [], problems };
  const parts = selectParts(listParts(cluster, peers, environment, results));
  await runLoad({ script: 'page', clients: 32 }, peers[0]!, environment);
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
