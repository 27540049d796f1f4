// Infers the topology of an externally managed cluster from the role and timeline that each server reports.

import type { PrimaryState, RoutableServer, Topology } from '../topology.ts';

/** A server's role and identity, as reported by the server itself. */
export interface ServerRoleReport {
  readonly role: 'primary' | 'replica';
  /** 0 if the server does not report its timeline. */
  readonly timeline: number;
  /** The system identifier from pg_control, or null if the server does not report it. */
  readonly systemIdentifier: string | null;
  /** The lowest transaction ID (xid8, in decimal) of which the server has no record, if it reports that. */
  readonly nextXid?: string | undefined;
}

/** A configured server and its latest report. `report` is null if the server is unreachable. */
export interface DiscoveredServer {
  readonly id: string;
  readonly host: string;
  readonly port: number;
  readonly report: ServerRoleReport | null;
}

/** The topology before any server has been queried. */
export const TOPOLOGY_BEFORE_DISCOVERY: Topology = {
  term: 0,
  primary: { kind: 'absent', reason: 'no server has answered yet' },
  replicas: [],
  history: [],
};

/**
 * Returns the topology of an externally managed cluster.
 *
 * Such a cluster has no stored state that names the primary. Among the servers that claim to be primary, the server on
 * the newest timeline is chosen. A claim is ignored if its timeline is older than the timeline of the last chosen
 * primary, because the claim comes from a former primary that has come back. The topology's `term` is a counter that
 * increases with each change of primary.
 */
export function inferTopology(servers: readonly DiscoveredServer[], previous: Topology): Topology {
  const lastPrimaryTimeline =
    previous.primary.kind === 'absent' ? lastKnownPrimaryTimeline(previous) : previous.primary.server.timeline;
  const primary = selectPrimary(servers, previous, lastPrimaryTimeline);
  const systemIdentifier = primary?.report?.systemIdentifier ?? null;
  const replicas = servers.filter(
    ({ report }) => report?.role === 'replica' && isSameCluster(report.systemIdentifier, systemIdentifier),
  );
  const previousPrimary = lastKnownPrimary(previous);
  const primaryChanged =
    primary !== null &&
    (previousPrimary === null ||
      previousPrimary.id !== primary.id ||
      previousPrimary.timeline !== (primary.report?.timeline ?? 0));
  return {
    term: primaryChanged ? previous.term + 1 : previous.term,
    primary:
      primary === null
        ? absentPrimaryState(servers, previous, lastPrimaryTimeline)
        : { kind: 'open', server: toRoutableServer(primary) },
    replicas: replicas.map(toRoutableServer),
    history: primary === null && previousPrimary !== null ? previous.history : NO_HISTORY,
  };
}

const NO_HISTORY: Topology['history'] = [];

function selectPrimary(
  servers: readonly DiscoveredServer[],
  previous: Topology,
  lastPrimaryTimeline: number,
): DiscoveredServer | null {
  const previousPrimary = lastKnownPrimary(previous);
  let best: DiscoveredServer | null = null;
  for (const server of servers) {
    if (server.report?.role !== 'primary' || server.report.timeline < lastPrimaryTimeline) continue;
    const timelineDifference = server.report.timeline - (best?.report?.timeline ?? -1);
    if (timelineDifference > 0 || (timelineDifference === 0 && server.id === previousPrimary?.id)) best = server;
  }
  return best;
}

/** Returns the current primary or, while there is none, the last known one. Null if there has never been one. */
function lastKnownPrimary(topology: Topology): RoutableServer | null {
  return topology.primary.kind === 'absent' ? (topology.primary.last ?? null) : topology.primary.server;
}

function lastKnownPrimaryTimeline(topology: Topology): number {
  return lastKnownPrimary(topology)?.timeline ?? 0;
}

function absentPrimaryState(
  servers: readonly DiscoveredServer[],
  previous: Topology,
  lastPrimaryTimeline: number,
): PrimaryState {
  const last = lastKnownPrimary(previous);
  const formerPrimary = servers.find(server => server.report?.role === 'primary');
  const unreachable = servers.filter(server => server.report === null).map(server => server.id);
  const reason = formerPrimary
    ? `${formerPrimary.id} says that it is one, on timeline ${formerPrimary.report?.timeline}, but timeline ${lastPrimaryTimeline} has begun elsewhere`
    : `no server says that it is one${unreachable.length > 0 ? ` (${unreachable.join(', ')} cannot be reached)` : ''}`;
  return last === null ? { kind: 'absent', reason } : { kind: 'absent', reason, last };
}

function isSameCluster(a: string | null, b: string | null): boolean {
  return a === null || b === null || a === b;
}

function toRoutableServer({ id, host, port, report }: DiscoveredServer): RoutableServer {
  return { id, host, port, timeline: report?.timeline ?? 0, weight: 100, zone: null };
}
