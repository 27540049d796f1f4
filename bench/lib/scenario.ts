// Defines a benchmark scenario, and runs it against all peers in interleaved rounds.

import type { Peer, PeerConfig, PeerName } from '../peers/peer.ts';
import { median, type Ratio, ratioOfRounds, rotate } from './stats.ts';

/** The result of one run against one peer. `value` is the headline number, and the other fields help to explain it. */
export interface Measurement {
  readonly value: number;
  readonly [detail: string]: number;
}

/** One row of the report: the same workload for every peer. */
export interface Scenario {
  readonly id: string;
  readonly title: string;
  /** Unit of `value`: `tps`, `ms`, `MB/s`, `logins/s` or `KiB`. */
  readonly unit: string;
  readonly better: 'more' | 'less';
  /** Maximum number of clients that the scenario connects. */
  readonly clients: number;
  /** Limit for scenarios where more rounds add no information. */
  readonly maxRounds?: number;
  measure(peer: Peer, environment: BenchEnvironment): Promise<Measurement>;
}

export interface BenchEnvironment {
  readonly setting: PeerConfig;
  /** The processes whose CPU time counts as the servers'. */
  readonly postmasters: readonly number[];
  readonly seconds: number;
}

export interface PeerResult {
  readonly version: string;
  /** One entry per round. Null means that the round failed. */
  readonly rounds: readonly (Measurement | null)[];
  /** Why the peer has no measurements, or too few. */
  readonly error: string | null;
}

export interface ScenarioResult {
  readonly id: string;
  readonly title: string;
  readonly unit: string;
  readonly better: 'more' | 'less';
  readonly takenAt: string;
  readonly peers: Partial<Record<PeerName, PeerResult>>;
}

/** After this many failures a peer is left out of the scenario's remaining rounds. */
const MAX_FAILURES = 2;

/** Runs a scenario. Each round measures all peers in turn, starting with a different one. */
export async function runScenario(
  scenario: Scenario,
  peers: readonly Peer[],
  environment: BenchEnvironment,
  rounds: number,
  log: (line: string) => void,
): Promise<ScenarioResult> {
  const peerStates = new Map<PeerName, { rounds: (Measurement | null)[]; error: string | null; failures: number }>();
  for (const { name } of peers) peerStates.set(name, { rounds: [], error: null, failures: 0 });
  for (let round = 0; round < Math.min(rounds, scenario.maxRounds ?? rounds); round++) {
    for (const peer of rotate(peers, round)) {
      const peerState = peerStates.get(peer.name);
      if (peerState === undefined || peerState.failures >= MAX_FAILURES) continue;
      try {
        const measured = await scenario.measure(peer, environment);
        peerState.rounds.push(measured);
        log(
          `  ${round + 1} ${peer.name.padEnd(11)}${formatNumber(measured.value).padStart(9)} ${scenario.unit}  ${formatDetails(measured)}`,
        );
      } catch (error) {
        peerState.failures += 1;
        peerState.rounds.push(null);
        peerState.error = (error as Error).message;
        log(`  ${round + 1} ${peer.name.padEnd(11)} ${peerState.error}`);
      }
    }
  }
  const results: Partial<Record<PeerName, PeerResult>> = {};
  for (const peer of peers) {
    const { rounds: all, error } = peerStates.get(peer.name) ?? { rounds: [], error: null };
    results[peer.name] = { version: peer.version, rounds: all, error };
  }
  const { id, title, unit, better } = scenario;
  return { id, title, unit, better, takenAt: new Date().toISOString(), peers: results };
}

/** Returns a peer's median value in a scenario, or that of a detail. Null if it has none. */
export function medianValue(result: ScenarioResult, peer: PeerName, field = 'value'): number | null {
  const values = (result.peers[peer]?.rounds ?? []).flatMap(round => round?.[field] ?? []);
  return values.length === 0 ? null : median(values);
}

/** Returns the ratio of Understudy's value to the peer's, computed per round. */
export function ratioToPeer(result: ScenarioResult, peer: PeerName): Ratio | null {
  const values = (name: PeerName): (number | null)[] =>
    (result.peers[name]?.rounds ?? []).map(round => round?.value ?? null);
  return ratioOfRounds(values('understudy'), values(peer));
}

export function formatNumber(value: number): string {
  return value >= 100 ? value.toFixed(0) : value >= 10 ? value.toFixed(1) : value.toFixed(2);
}

function formatDetails(measured: Measurement): string {
  return Object.entries(measured)
    .filter(([name]) => name !== 'value')
    .map(([name, value]) => `${name} ${formatNumber(value)}`)
    .join('  ');
}
