// Infers the topology of an externally managed cluster from the role and timeline that each server reports.

import type { PrimaryState, RoutableServer, Topology } from './topology.ts';

/** A server's role and identity, as reported by the server itself. */
export interface SelfReport {
  readonly role: 'primary' | 'replica';
  /** 0 if the server does not report its timeline. */
  readonly timeline: number;
  /** The system identifier from pg_control, or null if the server does not report it. */
  readonly systemIdentifier: string | null;
}

/** A configured server and its latest report. `report` is null if the server is unreachable. */
export interface FoundServer {
  readonly id: string;
  readonly host: string;
  readonly port: number;
  readonly report: SelfReport | null;
}

/** The topology before any server has been queried. */
export const NOTHING_FOUND: Topology = {
  term: 0,
  primary: { kind: 'absent', reason: 'no server has answered yet' },
  replicas: [],
  history: [],
};

/** Returns the topology of an externally managed cluster. No cluster state names the primary, so the primary on the newest timeline is chosen. A primary on an older timeline than one seen earlier is never chosen, because it is a former primary that has come back. The term increases with each change of primary. */
export function discoveredTopology(servers: readonly FoundServer[], before: Topology): Topology {
  const newest = before.primary.kind === 'absent' ? lastTimeline(before) : before.primary.server.timeline;
  const primary = believed(servers, before, newest);
  const systemIdentifier = primary?.report?.systemIdentifier ?? null;
  const replicas = servers.filter(({ report }) => report?.role === 'replica' && sameCluster(report.systemIdentifier, systemIdentifier));
  const known = lastPrimary(before);
  const changed = primary !== null && (known === null || known.id !== primary.id || known.timeline !== (primary.report?.timeline ?? 0));
  return {
    term: changed ? before.term + 1 : before.term,
    primary: primary === null ? absent(servers, before, newest) : { kind: 'open', server: routable(primary) },
    replicas: replicas.map(routable),
    history: primary === null && known !== null ? before.history : NO_HISTORY,
  };
}

const NO_HISTORY: Topology['history'] = [];

function believed(servers: readonly FoundServer[], before: Topology, newest: number): FoundServer | null {
  const known = lastPrimary(before);
  let best: FoundServer | null = null;
  for (const server of servers) {
    if (server.report?.role !== 'primary' || server.report.timeline < newest) continue;
    const ahead = server.report.timeline - (best?.report?.timeline ?? -1);
    if (ahead > 0 || (ahead === 0 && server.id === known?.id)) best = server;
  }
  return best;
}

/** Returns the current primary or, while there is none, the last known one. Null if there has never been one. */
function lastPrimary(topology: Topology): RoutableServer | null {
  return topology.primary.kind === 'absent' ? (topology.primary.last ?? null) : topology.primary.server;
}

function lastTimeline(topology: Topology): number {
  return lastPrimary(topology)?.timeline ?? 0;
}

function absent(servers: readonly FoundServer[], before: Topology, newest: number): PrimaryState {
  const last = lastPrimary(before);
  const old = servers.find(server => server.report?.role === 'primary');
  const silent = servers.filter(server => server.report === null).map(server => server.id);
  const reason = old
    ? `${old.id} says that it is one, on timeline ${old.report?.timeline}, but timeline ${newest} has begun elsewhere`
    : `no server says that it is one${silent.length > 0 ? ` (${silent.join(', ')} cannot be reached)` : ''}`;
  return last === null ? { kind: 'absent', reason } : { kind: 'absent', reason, last };
}

function sameCluster(a: string | null, b: string | null): boolean {
  return a === null || b === null || a === b;
}

function routable({ id, host, port, report }: FoundServer): RoutableServer {
  return { id, host, port, timeline: report?.timeline ?? 0, weight: 100, zone: null };
}
