// Describes the servers of an externally managed cluster for `status`, with the alarms.

import { endOfLastRecord, lagBytes } from '../../cluster/lsn.ts';
import type { Topology } from '../topology.ts';
import { type DiscoveredServer, describeOlderTimeline, findReplicaObstacle, type Incumbent } from './choose-roles.ts';

/** The router's view of the servers, as plain JSON for `status`. */
export interface ExternalClusterStatus {
  readonly term: number;
  /** The ID of the server that gets the writes, or null. */
  readonly primary: string | null;
  readonly servers: readonly ExternalServerStatus[];
  /** Sentences about what an operator must look at. */
  readonly alarms: readonly { readonly code: ExternalAlarmCode; readonly member: string; readonly message: string }[];
}

export type ExternalAlarmCode =
  | 'connections-exhausted'
  | 'router-full'
  | 'certificate-expires'
  | 'no-primary'
  | 'stale-reads'
  | 'several-primaries'
  | 'address-unreachable'
  | 'login-refused'
  | 'replica-unused';

export interface ExternalServerStatus {
  readonly id: string;
  readonly addresses: readonly string[];
  /** `none` for a server that accepts writes, but gets none from the router. */
  readonly role: 'primary' | 'replica' | 'none';
  readonly timeline: number;
  /** Null unless the server is a replica whose position can be compared with the primary's. */
  readonly lagBytes: number | null;
  readonly servesReads: boolean;
  readonly hasFeedback: boolean;
}

interface DiscoveryFacts {
  readonly topology: Topology;
  readonly incumbent: Incumbent | null;
  readonly servers: readonly DiscoveredServer[];
  /** True if the replicas have left the incumbent. */
  readonly isDeposed: boolean;
  /** See `RouterTraffic.unusableReplicas`. */
  readonly unusableReplicas: Readonly<Record<string, string>>;
  readonly unreachable: readonly (readonly [address: string, reason: string])[];
  readonly refusals: DiscoveryFacts['unreachable'];
}

export function describeExternalCluster(facts: DiscoveryFacts): ExternalClusterStatus {
  const { topology, incumbent, servers } = facts;
  const { term, primary } = topology;
  const writer = primary.kind === 'open' ? incumbent : null;
  const alarms: ExternalClusterStatus['alarms'][number][] = [];
  if (primary.kind === 'absent')
    alarms.push({ code: 'no-primary', member: '', message: `There is no primary: ${primary.reason}.` });
  const writable = servers.filter(({ report }) => report.role === 'primary');
  if (writable.length > 1) {
    const ids = writable.map(({ id }) => id).join(' and ');
    const outcome = writer === null ? 'Writes wait' : `Writes stay on ${writer.id}`;
    const message = `${ids} accept writes at the same time. ${outcome}. Stop the wrong one, or restart the router without its address.`;
    alarms.push({ code: 'several-primaries', member: '', message });
  }
  for (const [address, reason] of facts.unreachable)
    alarms.push({
      code: 'address-unreachable',
      member: address,
      message: `${address} cannot be reached: ${reason}.`,
    });
  for (const [member, reason] of facts.refusals) {
    const message = `The router cannot log in to ${member}: ${reason}. Update its password or certificates, or the server's access rules.`;
    alarms.push({ code: 'login-refused', member, message });
  }
  const statuses = servers.map((server): ExternalServerStatus => {
    const { run, id, addresses, report } = server;
    const isReplica = report.role === 'replica';
    const failure = facts.unusableReplicas[id];
    const obstacle = isReplica
      ? (findReplicaObstacle(server, servers, incumbent) ??
        (incumbent && describeOlderTimeline(report, incumbent.report)) ??
        (failure ? `${failure}. Check its replay, its long queries, its free connections and its log.` : null))
      : null;
    // The remedy would send the replicas back to a deposed primary.
    if (obstacle !== null && !facts.isDeposed && !server.withoutReads)
      alarms.push({ code: 'replica-unused', member: id, message: `${id} gets no reads: ${obstacle}` });
    const routable = topology.replicas.find(each => each.id === id);
    const servesReads = obstacle === null && routable !== undefined;
    const primaryLsn = writer === null ? null : writer.report.lsn;
    return {
      id,
      addresses,
      role: isReplica ? 'replica' : run === writer?.run ? 'primary' : 'none',
      timeline: report.timeline,
      lagBytes:
        routable?.timeline === incumbent?.report.timeline && primaryLsn !== null && report.lsn !== null
          ? lagBytes(endOfLastRecord(primaryLsn), report.lsn)
          : null,
      servesReads,
      hasFeedback: report.hasFeedback,
    };
  });
  return { term, primary: writer === null ? null : writer.id, servers: statuses, alarms };
}
