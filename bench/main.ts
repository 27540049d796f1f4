// Compares Understudy's proxy with direct connections and other poolers on single statements, large results and
// logins, on one cluster and in interleaved rounds.
//
//     npm run bench -- poolers [--only points-extended,writes] [--peers understudy,pgbouncer] [--rounds 5]
//       [--seconds 4] [--data DIR] [--out DIR]
//
// `--data` keeps the cluster for the next run. `--out` receives results.json and results.md, merged with
// earlier results there. `--against CHECKOUT` and `--runtime PROGRAM` define the peer `other`.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { BENCH_SETTINGS, BenchCluster } from './lib/cluster.ts';
import { describeMachine } from './lib/machine.ts';
import { formatReport, readReport, writeReport } from './lib/report.ts';
import { runScenario, type Scenario, type ScenarioResult } from './lib/scenario.ts';
import { PEER_STARTERS } from './peers/index.ts';
import { PEERS, type Peer, type PeerConfig, type PeerName } from './peers/peer.ts';
import { selectScenarios } from './scenarios/index.ts';

const { values } = parseArgs({
  options: {
    only: { type: 'string', default: '' },
    peers: { type: 'string', default: PEERS.join(',') },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '4' },
    against: { type: 'string' },
    runtime: { type: 'string' },
    data: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const log = (line: string): void => void process.stderr.write(`${line}\n`);
const splitList = (list: string): string[] => list.split(',').filter(word => word !== '');

function parsePeerNames(list: string): readonly PeerName[] {
  return splitList(list).map(word => {
    const name = PEERS.find(peer => peer === word);
    if (name === undefined) throw new Error(`no peer is called ${word}; there are ${PEERS.join(', ')}`);
    return name;
  });
}

async function startPeers(names: readonly PeerName[], setting: PeerConfig): Promise<Peer[]> {
  const peers: Peer[] = [];
  for (const name of names) {
    const started = await PEER_STARTERS[name](setting).catch((error: Error) => ({ name, missing: error.message }));
    if ('missing' in started) log(`without ${name}: ${started.missing}`);
    else peers.push(started);
  }
  return peers;
}

async function measureAll(
  cluster: BenchCluster,
  scenarios: readonly Scenario[],
  directory: string,
): Promise<ScenarioResult[]> {
  const setting: PeerConfig = {
    directory,
    primary: cluster.primary,
    replicas: cluster.replicas,
    router: cluster.router,
    routerPid: cluster.routerPid,
    other:
      (values.against ?? values.runtime) === undefined
        ? null
        : [values.runtime ?? process.execPath, resolve(values.against ?? '.', 'packages/server/bin/understudy.mjs')],
    maxClients: Math.max(...scenarios.map(scenario => scenario.clients)),
  };
  const peers = await startPeers(parsePeerNames(values.peers), setting);
  const environment = { setting, postmasters: cluster.postmasterPids, seconds: Number(values.seconds) };
  const results: ScenarioResult[] = [];
  try {
    await cluster.warmUp();
    for (const scenario of scenarios) {
      log(scenario.title);
      results.push(await runScenario(scenario, peers, environment, Number(values.rounds), log));
    }
  } finally {
    for (const peer of peers) await peer.stop();
  }
  return results;
}

async function main(): Promise<void> {
  const cells = selectScenarios(splitList(values.only));
  const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-peers-'));
  chmodSync(directory, 0o755);
  const keptDirectory = values.data === undefined ? null : resolve(values.data);
  const cluster = await BenchCluster.start({ keptDirectory, replicas: 2, postgres: BENCH_SETTINGS });
  try {
    const [server] = await cluster.query(cluster.primary, 'SHOW server_version');
    const measured = await measureAll(cluster, cells, directory);
    const before = readReport(values.out);
    const versions = Object.fromEntries(
      measured.flatMap(scenario => Object.entries(scenario.peers).map(([name, peer]) => [name, peer.version])),
    );
    const report = {
      schema: 1,
      machine: describeMachine(),
      postgres: String(server?.['server_version']),
      versions: { ...before?.versions, ...versions },
      cells: { ...before?.cells, ...Object.fromEntries(measured.map(scenario => [scenario.id, scenario])) },
    } as const;
    writeReport(values.out, report);
    process.stdout.write(
      formatReport({ ...report, cells: Object.fromEntries(measured.map(scenario => [scenario.id, scenario])) }),
    );
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

main().catch((error: Error) => {
  log(error.message);
  process.exit(1);
});
