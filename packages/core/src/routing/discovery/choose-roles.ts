// Decides which server of an externally managed cluster gets the writes, and which replicas may serve reads. Such a
// cluster has no stored state that names the primary, and a promotion looks the same whether it replaces the primary or
// makes a separate database.
//
// The incumbent is the server that was last chosen as the primary. A rival is a server that has accepted writes at the
// same time as another. The writer addresses are those that led only to the incumbent, as a service's writer name does.

import { listSettingsThatChangeAnswers } from '../../cluster/cluster-settings.ts';
import { listMissingFunctions, type ServerRoleReport } from './role-query.ts';
import type { UpstreamCheck } from './upstream-check.ts';

/** One run of a server that answers. */
export interface DiscoveredServer {
  /** The result of `SERVER_RUN_QUERY`. */
  readonly run: string;
  /** The name in logs, metrics and settings. */
  readonly id: string;
  /** The configured addresses (`host:port`) that lead to the server. */
  readonly addresses: readonly string[];
  readonly report: ServerRoleReport;
  readonly isRival: boolean;
  /** True if the server was the primary, and another has replaced it. */
  readonly isRetired: boolean;
  /** True if Patroni names the server as its leader. */
  readonly isLeader: boolean;
  readonly withoutReads: boolean;
  readonly upstream: UpstreamCheck['kind'];
}

export interface Incumbent {
  readonly run: string;
  readonly id: string;
  readonly report: ServerRoleReport;
  readonly writerAddresses: ReadonlySet<string>;
  /** The last addresses of the server, except load balancers. */
  readonly ownAddresses: readonly string[];
}

/** The replicas' evidence that another server has replaced the current primary. */
export interface Succession {
  /** The result of {@link findDeposingTimeline}. */
  readonly timeline: number | null;
  /** The number of unreachable addresses. With several, the current primary may still have replicas behind them. */
  readonly silentCount: number;
}

/** The primary, or why there is none. */
export type PrimaryChoice = { readonly server: DiscoveredServer } | { readonly server: null; readonly reason: string };

const isWritable = ({ report }: DiscoveredServer): boolean => report.role === 'primary';
const listIds = (servers: readonly DiscoveredServer[]): string => servers.map(({ id }) => id).join(' and ');

/** Returns true unless both system identifiers are known, and differ. */
export function isSameCluster(
  { systemIdentifier: a }: ServerRoleReport,
  { systemIdentifier: b }: ServerRoleReport,
): boolean {
  return a === null || b === null || a === b;
}

/**
 * Returns the timeline of the writable server for which the replicas have left the incumbent, or null. `previous` stays
 * until a replica returns, so that the restart of a server does not let writes through.
 */
export function findDeposingTimeline(
  servers: readonly DiscoveredServer[],
  incumbent: Incumbent,
  previous: number | null,
): number | null {
  const members = servers.filter(({ report }) => isSameCluster(report, incumbent.report));
  const isNewer = ({ report }: DiscoveredServer): boolean => report.timeline > incumbent.report.timeline;
  const old = members.find(server => isWritable(server) && !isNewer(server))?.report;
  const replicas = members.filter(server => !isWritable(server));
  const streamsOldTimeline = (replica: DiscoveredServer): boolean =>
    old !== undefined && !isNewer(replica) && replica.report.receiverPid !== null;
  // Without pg_read_all_stats, a replica shows its new timeline late.
  const mayHaveLeft = ({ report, upstream }: DiscoveredServer): boolean =>
    !report.isTimelineExact && (old?.senderCount === 0 || upstream === 'ahead' || upstream === 'unconfirmed');
  if (replicas.some(replica => streamsOldTimeline(replica) && !mayHaveLeft(replica))) return null;
  const rival = members
    .filter(isWritable)
    .filter(isNewer)
    .find(({ report }) => {
      const follows = (replica: DiscoveredServer): boolean =>
        replica.report.timeline === report.timeline || (streamsOldTimeline(replica) && (report.senderCount ?? 0) > 0);
      return replicas.some(follows) && (old !== undefined || replicas.every(follows));
    });
  return rival?.report.timeline ?? previous;
}

/**
 * Chooses the primary. The incumbent stays while it accepts writes. When it is gone, the only other writable server
 * succeeds it, unless that is a rival, belongs to another cluster, or is from the past. A writer address that has moved
 * names the successor, even a rival; if the incumbent then still accepts writes, neither is chosen.
 * The same holds for a server that the replicas have joined. Patroni's leader wins if it has the newest timeline.
 */
export function choosePrimary(
  servers: readonly DiscoveredServer[],
  incumbent: Incumbent | null,
  succession: Succession,
): PrimaryChoice {
  const writable = servers.filter(isWritable);
  const [first] = writable;
  if (first === undefined) return { server: null, reason: 'no server says that it is one' };
  const leader = writable.find(({ isLeader }) => isLeader);
  const isBehind = (other: Incumbent | DiscoveredServer | null, { run, report }: DiscoveredServer): boolean =>
    other === null ||
    other.run === run ||
    (isSameCluster(other.report, report) && other.report.timeline < report.timeline);
  if (leader !== undefined && [incumbent, ...writable].every(other => isBehind(other, leader)))
    return { server: leader };
  if (incumbent === null) return chooseFirstPrimary(first, writable, servers);
  const deposed = writable.filter(
    ({ report }) => succession.timeline !== null && report.timeline === incumbent.report.timeline,
  );
  if (deposed.length > 0)
    return {
      server: null,
      reason: `the replicas have left ${listIds(deposed)} for a newer primary, but it still accepts writes`,
    };
  const isJoined = ({ timeline }: ServerRoleReport): boolean =>
    succession.silentCount <= 1 && timeline === succession.timeline;
  const current = writable.find(({ run }) => run === incumbent.run);
  const others = writable.filter(server => server !== current && !isFromThePast(server, incumbent));
  const movedAddresses = [...incumbent.writerAddresses].filter(address => !current?.addresses.includes(address));
  const named = others.filter(other =>
    movedAddresses.some(address => namesSuccessor(address, other, servers, incumbent)),
  );
  if (current !== undefined)
    return named.length === 0
      ? { server: current }
      : { server: null, reason: `the address of ${current.id} now leads to another primary, but both accept writes` };
  const successors =
    named.length > 0
      ? named
      : others.filter(
          ({ isRival, report }) => (!isRival || isJoined(report)) && isSameCluster(report, incumbent.report),
        );
  if (successors.length > 1) return { server: null, reason: `${listIds(successors)} accept writes at the same time` };
  if (successors[0]) return { server: successors[0] };
  const [other] = others;
  const why =
    other === undefined
      ? `${first.id} accepts writes, but is a former primary`
      : `${other.id} accepts writes, but may be a separate database`;
  return { server: null, reason: `${incumbent.id} is gone; ${why}` };
}

/**
 * Returns the only writable server, which a router without any memory would choose, unless a better primary may still
 * exist: behind an address that is silent, or as the source of a replica.
 */
export function findSettledPrimary(
  servers: readonly DiscoveredServer[],
  incumbent: Incumbent | null,
  { timeline: deposingTimeline, silentCount }: Succession,
): DiscoveredServer | null {
  const [server, second] = servers.filter(isWritable);
  if (server === undefined || second !== undefined) return null;
  const { timeline } = server.report;
  const replicas = servers.filter(each => each !== server).map(({ report }) => report);
  const own = replicas.filter(report => isSameCluster(report, server.report));
  const mayBeDeposed =
    incumbent !== null && timeline < (deposingTimeline ?? 0) && isSameCluster(server.report, incumbent.report);
  const isNamed = server.isLeader || server.addresses.some(address => incumbent?.ownAddresses.includes(address));
  if (isNamed && !mayBeDeposed)
    return own.some(report => report.timeline > timeline && report.receiverPid !== null) ? null : server;
  if (replicas.some(report => !own.includes(report) || report.timeline !== timeline)) return null;
  // A load balancer answers also while the incumbent restarts.
  if (silentCount === 0) return replicas.length > 0 || incumbent?.ownAddresses.length !== 0 ? server : null;
  return incumbent === null || mayBeDeposed || server.isRival || isFromThePast(server, incumbent) ? null : server;
}

function chooseFirstPrimary(
  server: DiscoveredServer,
  writable: readonly DiscoveredServer[],
  servers: readonly DiscoveredServer[],
): PrimaryChoice {
  if (writable.length > 1) return { server: null, reason: `${listIds(writable)} accept writes at the same time` };
  const replicas = servers.filter(each => !isWritable(each));
  const isFollowed = replicas.length > 0 && replicas.every(({ report }) => report.timeline === server.report.timeline);
  return !server.isRival || isFollowed
    ? { server }
    : { server: null, reason: `${server.id} accepts writes, but may be a separate database` };
}

function isFromThePast({ isRetired, report }: DiscoveredServer, incumbent: Incumbent): boolean {
  const isOlder = report.timeline !== 0 && report.timeline < incumbent.report.timeline;
  return isRetired || (isOlder && isSameCluster(report, incumbent.report));
}

/** Returns true if a former address of the incumbent leads to `successor`, or to a replica that has joined it. */
function namesSuccessor(
  address: string,
  successor: DiscoveredServer,
  servers: readonly DiscoveredServer[],
  incumbent: Incumbent,
): boolean {
  const { timeline } = successor.report;
  const hasJoined = (server: DiscoveredServer): boolean =>
    !isWritable(server) &&
    server.report.timeline === timeline &&
    timeline > incumbent.report.timeline &&
    isSameCluster(server.report, successor.report);
  return servers.some(server => server.addresses.includes(address) && (server === successor || hasJoined(server)));
}

/**
 * Returns why a replica must not serve reads, with the remedy, or null if it may. The router compares LSNs, which
 * proves freshness only if the replica replays the primary's own WAL.
 *
 * @param primary The primary, or the last one while there is none.
 */
export function findReplicaObstacle(
  { report, upstream }: DiscoveredServer,
  servers: readonly DiscoveredServer[],
  primary: Incumbent | null,
): string | null {
  const missing = listMissingFunctions(report);
  if (missing.length > 0) return `it refuses ${missing.join(', ')}. ${GRANT_EXECUTE}`;
  if (report.timeline === 0) return `it refuses pg_control_checkpoint, so its timeline is unknown. ${GRANT_STATS}`;
  if (primary === null) return null;
  if (!isSameCluster(report, primary.report)) return 'it belongs to another cluster. Remove its address.';
  const missingOnPrimary = listMissingFunctions(primary.report);
  if (missingOnPrimary.length > 0) return `the primary refuses ${missingOnPrimary.join(', ')}. ${GRANT_EXECUTE}`;
  if (report.timeline > primary.report.timeline || upstream === 'ahead')
    return 'it has WAL that the primary has not written. Make it a replica of the primary again.';
  if (!report.resultSettings || !primary.report.resultSettings)
    return "its settings cannot be compared with the primary's. Grant SELECT on pg_settings to the router's role.";
  const settings = listSettingsThatChangeAnswers(report, primary.report);
  if (settings.length > 0)
    return `it differs from the primary in ${settings.join(', ')}, which can change results. Give it the primary's values.`;
  if (upstream === 'unconfirmed')
    return "it does not receive the primary's latest WAL, and may follow another server. Check its primary_conninfo and its link to the primary.";
  const mayFollow = ({ report: other }: DiscoveredServer): boolean =>
    isSameCluster(report, other) &&
    (other.timeline === 0 ||
      (report.isTimelineExact ? other.timeline === report.timeline : other.timeline >= report.timeline));
  const rivals = servers.filter(server => isWritable(server) && server.run !== primary.run && mayFollow(server));
  if (rivals.length === 0) return null;
  return `it may follow ${listIds(rivals)} instead of the primary. ${report.isTimelineExact ? 'Stop the other primary.' : GRANT_STATS}`;
}

/** Returns why a usable replica cannot be shown to be fresh at present, with the remedy, or null. */
export function describeOlderTimeline(replica: ServerRoleReport, primary: ServerRoleReport): string | null {
  if (replica.timeline >= primary.timeline) return null;
  return replica.isTimelineExact
    ? `it is still on timeline ${replica.timeline}. Make it follow the primary.`
    : `it has not been seen to receive WAL of timeline ${primary.timeline}. If it does follow the primary, the next write shows that. ${GRANT_STATS}`;
}

const GRANT_EXECUTE = "Grant EXECUTE to the router's role, if the service allows that.";
const GRANT_STATS = "Grant pg_read_all_stats to the router's role.";
