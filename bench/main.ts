// The main benchmark: compares Understudy's proxy with direct connections and other poolers on one cluster, in interleaved rounds.
//
//     npm run bench -- [--only points-extended,writes] [--peers understudy,pgbouncer] [--rounds 5] [--seconds 4] [--data DIR] [--out DIR]
//
// `--data` keeps the cluster for the next run. `--out` receives results.json, results.md and the chart, merged with earlier results there. `--against CHECKOUT` and `--runtime PROGRAM` define the peer `other`.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { type Cell, type CellResult, runCell } from './lib/cell.ts';
import { BENCH_SETTINGS, BenchCluster } from './lib/cluster.ts';
import { thisMachine } from './lib/machine.ts';
import { readReport, tableOf, writeReport } from './lib/report.ts';
import { cellsFor } from './parts/index.ts';
import { STARTERS } from './peers/index.ts';
import { PEERS, type Peer, type PeerName, type PeerSetting } from './peers/peer.ts';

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

const say = (line: string): void => void process.stderr.write(`${line}\n`);
const words = (list: string): string[] => list.split(',').filter(word => word !== '');

function peersNamed(list: string): readonly PeerName[] {
  return words(list).map(word => {
    const name = PEERS.find(peer => peer === word);
    if (name === undefined) throw new Error(`no peer is called ${word}; there are ${PEERS.join(', ')}`);
    return name;
  });
}

async function startPeers(names: readonly PeerName[], setting: PeerSetting): Promise<Peer[]> {
  const peers: Peer[] = [];
  for (const name of names) {
    const started = await STARTERS[name](setting).catch((error: Error) => ({ name, missing: error.message }));
    if ('missing' in started) say(`without ${name}: ${started.missing}`);
    else peers.push(started);
  }
  return peers;
}

async function measureAll(cluster: BenchCluster, cells: readonly Cell[], directory: string): Promise<CellResult[]> {
  const setting: PeerSetting = {
    directory,
    primary: cluster.primary,
    replicas: cluster.replicas,
    router: cluster.router,
    routerPid: cluster.routerPid,
    other:
      (values.against ?? values.runtime) === undefined
        ? null
        : [values.runtime ?? process.execPath, resolve(values.against ?? '.', 'packages/server/bin/understudy.mjs')],
    maxClients: Math.max(...cells.map(cell => cell.clients)),
  };
  const peers = await startPeers(peersNamed(values.peers), setting);
  const world = { setting, postmasters: cluster.postmasterPids, seconds: Number(values.seconds) };
  const results: CellResult[] = [];
  try {
    await cluster.warmUp();
    for (const cell of cells) {
      say(cell.title);
      results.push(await runCell(cell, peers, world, Number(values.rounds), say));
    }
  } finally {
    for (const peer of peers) await peer.stop();
  }
  return results;
}

async function main(): Promise<void> {
  const cells = cellsFor(words(values.only));
  const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-peers-'));
  chmodSync(directory, 0o755);
  const kept = values.data === undefined ? null : resolve(values.data);
  const cluster = await BenchCluster.start({ kept, replicas: 2, postgres: BENCH_SETTINGS });
  try {
    const [server] = await cluster.query(cluster.primary, 'SHOW server_version');
    const measured = await measureAll(cluster, cells, directory);
    const before = readReport(values.out);
    const versions = Object.fromEntries(measured.flatMap(cell => Object.entries(cell.peers).map(([name, peer]) => [name, peer.version])));
    const report = {
      schema: 1,
      machine: thisMachine(),
      postgres: String(server?.['server_version']),
      versions: { ...before?.versions, ...versions },
      cells: { ...before?.cells, ...Object.fromEntries(measured.map(cell => [cell.id, cell])) },
    } as const;
    writeReport(values.out, report);
    process.stdout.write(tableOf({ ...report, cells: Object.fromEntries(measured.map(cell => [cell.id, cell])) }));
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

main().catch((error: Error) => {
  say(error.message);
  process.exit(1);
});
