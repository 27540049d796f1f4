// Stores the results of the benchmark `poolers`, and formats them as Markdown tables.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { PEERS, type PeerName } from '../peers/peer.ts';
import type { Machine } from './machine.ts';
import { publishResults } from './publish.ts';
import { formatNumber, medianValue, ratioToPeer, type ScenarioResult } from './scenario.ts';
import { median } from './stats.ts';

/** The accumulated results of several runs. A scenario that is measured again replaces its older result. */
export interface Report {
  readonly schema: 1;
  readonly machine: Machine;
  readonly postgres: string;
  readonly versions: Partial<Record<PeerName, string>>;
  readonly cells: Readonly<Record<string, ScenarioResult>>;
}

const RESULTS_FILE = 'results.json';

export function readReport(directory: string): Report | null {
  const path = join(directory, RESULTS_FILE);
  return existsSync(path) ? (JSON.parse(readFileSync(path, 'utf8')) as Report) : null;
}

/** Writes the JSON results and the Markdown table. */
export function writeReport(directory: string, report: Report): void {
  publishResults(directory, 'results', report, formatReport(report));
}

/** Returns the median of one detail field, or null if no round has it. */
function medianDetail(result: ScenarioResult, peer: PeerName, detail: string): number | null {
  const values = (result.peers[peer]?.rounds ?? []).flatMap(round => round?.[detail] ?? []);
  return values.length === 0 ? null : median(values);
}

/** Formats the report as Markdown. */
export function formatReport({ machine, postgres, versions, cells }: Report): string {
  const presentPeers = PEERS.filter(peer => Object.values(cells).some(scenario => scenario.peers[peer] !== undefined));
  const lines = [
    `Machine: ${machine.cpu}, ${machine.cores} cores, ${machine.memoryGiB} GiB, ${machine.distribution}, Linux ${machine.kernel}, Node.js ${machine.node}.`,
    `PostgreSQL ${postgres}. ${presentPeers.map(peer => `${peer} ${versions[peer] ?? ''}`.trim()).join(', ')}.`,
    '',
    `| | unit | ${presentPeers.join(' | ')} | ${others(presentPeers)
      .map(peer => `× ${peer}`)
      .join(' | ')} |`,
    `| --- | --- | ${presentPeers.map(() => '---:').join(' | ')} | ${others(presentPeers)
      .map(() => '---:')
      .join(' | ')} |`,
  ];
  for (const scenario of Object.values(cells)) {
    const values = presentPeers.map(peer => valueText(scenario, peer));
    const ratios = others(presentPeers).map(peer => ratioText(scenario, peer));
    lines.push(`| ${scenario.title} | ${scenario.unit} | ${values.join(' | ')} | ${ratios.join(' | ')} |`);
  }
  return `${[...lines, '', ...cpuTable(cells, presentPeers)].join('\n')}\n`;
}

const others = (peers: readonly PeerName[]): readonly PeerName[] => peers.filter(peer => peer !== 'understudy');

function valueText(scenario: ScenarioResult, peer: PeerName): string {
  const value = medianValue(scenario, peer);
  return value === null ? '–' : formatNumber(value);
}

function ratioText(scenario: ScenarioResult, peer: PeerName): string {
  const ratio = ratioToPeer(scenario, peer);
  return ratio === null ? '–' : `${ratio.median.toFixed(2)} (${ratio.least.toFixed(2)}–${ratio.greatest.toFixed(2)})`;
}

/** Formats the CPU time per transaction of router and servers, in microseconds, and the p50 and p99 latency. */
function cpuTable(cells: Report['cells'], presentPeers: readonly PeerName[]): string[] {
  const measured = Object.values(cells).filter(scenario =>
    presentPeers.some(peer => medianDetail(scenario, peer, 'routerUs') !== null),
  );
  if (measured.length === 0) return [];
  return [
    `| router + servers, µs of CPU; p50 / p99, ms | ${presentPeers.join(' | ')} |`,
    `| --- | ${presentPeers.map(() => '---:').join(' | ')} |`,
    ...measured.map(
      scenario => `| ${scenario.title} | ${presentPeers.map(peer => cpuText(scenario, peer)).join(' | ')} |`,
    ),
  ];
}

function cpuText(scenario: ScenarioResult, peer: PeerName): string {
  const [router, servers, p50, p99] = ['routerUs', 'serverUs', 'p50Ms', 'p99Ms'].map(detail =>
    medianDetail(scenario, peer, detail),
  );
  if (router == null || servers == null || p50 == null || p99 == null) return '–';
  return `${router.toFixed(0)} + ${servers.toFixed(0)}; ${p50.toFixed(2)} / ${p99.toFixed(2)}`;
}
