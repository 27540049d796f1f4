// Derives the router's topology from the cluster state and the members' reports: whether the primary accepts work, and
// which replicas may serve reads.
//
// Vocabulary of the cluster state:
// - A term is the period between two elections.
// - The `rule` is the record of a term. It names the primary, the timeline and the synchronous standbys (`cohort`).
// - A rule is `established` once enough synchronous standbys have flushed the WAL up to the primary's promotion point.
// - The `intent` is an operation that the operator has requested, such as a switchover.

import {
  areEnoughForFailover,
  type ClusterState,
  findForkPoint,
  formatSourceHosts,
  getConfirmedTerm,
  getLoginRefusal,
  getPromotionPoint,
  isElectable,
  isStoppedForUpgrade,
  isWalAncestor,
  lacksLibraryOfPrimary,
  listSettingsThatChangeAnswers,
  type MemberId,
  type MemberReport,
  mayHaveOtherCollations,
  type PendingOperatorRequest,
  parseAnyApplicationName,
  type QuorumRule,
  type SourceClusterReport,
  type StandbyClusterSpec,
  wholeTimeline,
} from '../cluster/index.ts';
import { describeChangeInProgress } from '../cluster/wording/primary-change.ts';
import type { PrimaryState, RoutableServer, Topology } from './topology.ts';

/** pg_upgrade keeps the status of every transaction and assigns no ID again, so all IDs lie below the boundary. */
const XID_BOUNDARY_OF_UPGRADE = String(2n ** 64n - 1n);

/**
 * The time by which the router must finish draining the primary for the operation `intentId`, such as a switchover.
 * `untilMs` is on the router's monotonic clock and is set when the router first sees the operation.
 */
export interface DrainDeadline {
  readonly intentId: string;
  readonly untilMs: number;
}

/**
 * Builds the topology from the cluster state and the members' reports. The primary accepts work (`open`) only if all of
 * these hold:
 * 1. The rule of the current term is established.
 * 2. No election for a newer term is in progress.
 * 3. The primary has confirmed that its earlier commits cannot be lost.
 */
export function buildTopology(
  state: ClusterState,
  reports: ReadonlyMap<MemberId, MemberReport>,
  drainDeadline: DrainDeadline | null,
): Topology {
  const { rule, upgrade } = state;
  if (state.standby) return buildStandbyClusterTopology(state, state.standby, reports);
  if (!rule)
    return { term: 0, primary: { kind: 'absent', reason: 'the cluster is being created' }, replicas: [], history: [] };
  const systems = upgrade?.newSystemId ? { upgradeSystemIds: [upgrade.oldSystemId, upgrade.newSystemId] } : {};
  if (isStoppedForUpgrade(upgrade)) {
    const reason = 'the cluster is changing its major version of PostgreSQL';
    return { term: rule.term, ...systems, primary: { kind: 'absent', reason }, replicas: [], history: [] };
  }
  const report = reports.get(rule.primary);
  const primaryServer = report?.server;
  const replicas = Object.keys(state.members).flatMap(id => toReadableReplica(state, rule, id, reports) ?? []);
  const lacksFeedback = replicas.some(({ id, applyDelayMs }) => !applyDelayMs && reports.get(id)?.lacksFeedback);
  const point = getPromotionPoint(rule);
  return {
    term: rule.term,
    ...systems,
    ...(point ? { promotion: { member: rule.primary, point: { timeline: point.timeline, lsn: point.lsn } } } : {}),
    ...(isPrimaryDiskFull(report) ? { isFull: true } : {}),
    ...(state.history.at(-1)?.trigger === 'primary-lost' ? { isFormerLost: true } : {}),
    ...(findOperationRequiringDrain(state)?.fromTerm === rule.term ? { isStopPlanned: true } : {}),
    ...(state.history.at(-1)?.trigger === 'upgrade' ? { xidBoundary: XID_BOUNDARY_OF_UPGRADE } : {}),
    ...(report?.xidBoundary ? { xidBoundary: report.xidBoundary } : {}),
    ...(report?.firstOpenXid ? { firstOpenXid: report.firstOpenXid } : {}),
    ...(report?.agentXids ? { agentXids: report.agentXids } : {}),
    ...(report?.sequenceAdvance ? { sequenceAdvance: report.sequenceAdvance } : {}),
    ...(state.crashRestart ? { crashRestart: state.crashRestart } : {}),
    ...(report?.settingsStoredUntilMs === undefined ? {} : { settingsStoredUntilMs: report.settingsStoredUntilMs }),
    ...(report?.restart ? { restart: report.restart } : {}),
    ...(primaryServer?.kind === 'primary' && typeof report?.startedAtMs === 'number'
      ? { startedAtMs: report.startedAtMs }
      : {}),
    ...(primaryServer?.kind === 'starting' && rule.established && !isElectionInProgress(state, rule)
      ? { restartsOn: rule.timeline }
      : {}),
    ...collectCancelledReaders(reports),
    primary: computePrimaryState(state, rule, reports, drainDeadline),
    replicas,
    ...(isReportReplicaNeeded(state, rule, replicas) ? { exportObstacle: 'no-spare-replica' } : {}),
    ...(lacksFeedback ? { exportObstacle: 'no-standby-feedback' } : {}),
    history: buildHistory(rule, primaryServer),
  };
}

/** Until the primary reports its history, the promotion point is the only known fork point. */
function buildHistory(rule: QuorumRule, server: MemberReport['server'] | undefined): Topology['history'] {
  if (server?.kind === 'primary' && server.timeline === rule.timeline) return server.history;
  const promotion = getPromotionPoint(rule);
  return promotion === null ? [] : [{ timeline: promotion.timeline, endLsn: promotion.lsn }];
}

/** Returns true if a failover needs the replica that gets the reports, which is the last by name (placement.ts). */
function isReportReplicaNeeded(state: ClusterState, rule: QuorumRule, replicas: readonly RoutableServer[]): boolean {
  const ids = replicas
    .filter(({ applyDelayMs }) => !applyDelayMs)
    .map(({ id }) => id)
    .sort();
  const id = ids.pop();
  return (
    id !== undefined &&
    (rule.cohort.includes(id) || isElectable(state.members[id]!)) &&
    !areEnoughForFailover(state, ids)
  );
}

function collectCancelledReaders(reports: ReadonlyMap<MemberId, MemberReport>): Pick<Topology, 'cancelledReaders'> {
  const entries = [...reports].flatMap(([id, { cancelledReaders }]) =>
    cancelledReaders ? [[id, cancelledReaders]] : [],
  );
  return entries.length === 0 ? {} : { cancelledReaders: Object.fromEntries(entries) };
}

/**
 * Builds the topology of a standby cluster. No member accepts writes, because all members replicate from another
 * cluster (the source cluster).
 */
function buildStandbyClusterTopology(
  state: ClusterState,
  { source }: StandbyClusterSpec,
  reports: ReadonlyMap<MemberId, MemberReport>,
): Topology {
  const elsewhere = formatSourceHosts(source);
  const reason = `this is a standby cluster, and writes are taken by its source (${elsewhere})`;
  return {
    term: state.rule?.term ?? 0,
    ...collectCancelledReaders(reports),
    primary: { kind: 'absent', reason, elsewhere },
    replicas: Object.keys(state.members).flatMap(id => toStandbyClusterReplica(state, id, reports) ?? []),
    history: [],
  };
}

/**
 * Returns a member of a standby cluster as a routable replica, or null if the member must not serve reads. A member
 * that is cut off from the source cluster keeps serving reads. Reads with a lag limit still avoid such a member,
 * because its lag is reported.
 */
function toStandbyClusterReplica(
  state: ClusterState,
  id: MemberId,
  reports: ReadonlyMap<MemberId, MemberReport>,
): RoutableServer | null {
  const report = reports.get(id);
  const server = report?.server;
  if (server?.kind !== 'replica' || server.replayPaused || report?.isDamaged) return null;
  if (state.members[id]?.withoutReads) return null;
  if (state.rule && mayHaveOtherCollations(state, report, reports.get(state.rule.primary))) return null;
  if (state.rule && lacksLibraryOfPrimary(report, reports.get(state.rule.primary))) return null;
  if (state.rule && listSettingsThatChangeAnswers(report, reports.get(state.rule.primary)).length > 0) return null;
  if (state.members[id]?.lifecycle !== 'member' || report?.systemId !== state.systemId) return null;
  const leader = state.rule && reports.get(state.rule.primary)?.server;
  // On a branch that the leader has left, a high LSN would pass for fresh data.
  if (leader?.kind === 'replica' && leader.receiver?.streaming && server.walEnd && !server.receiver?.streaming) {
    if (!isWalAncestor(server.walEnd, wholeTimeline(leader))) return null;
  }
  return toRoutableServer(state, id, server.timeline);
}

/**
 * Returns the source's newest position in a standby leader's report. Returns null if a comparison of LSNs would prove
 * no freshness, because the source has other data than the leader.
 */
export function findComparableSourcePosition({ server, source }: MemberReport): SourceClusterReport['newest'] {
  if (!source?.newest || server.kind !== 'replica') return null;
  const { newest, servers, faults } = source;
  const hasPrimary = servers.some(({ role }) => role === 'primary');
  if (!hasPrimary && faults.some(({ identity }) => identity?.role === 'primary')) return null;
  const replayed = { timeline: server.timeline, history: server.history, lsn: server.replayLsn ?? 0n };
  // Only a stream can have taken the leader past the last observation of the source.
  const isComparable = server.receiver?.streaming
    ? findForkPoint(replayed, newest) === null
    : isWalAncestor(server.walEnd ?? replayed, newest);
  return isComparable ? newest : null;
}

/** Returns the pending switchover, restart of the primary or major upgrade for which routers drain, or null. */
export function findOperationRequiringDrain({
  intent,
  rule,
  upgrade,
}: ClusterState): Pick<PendingOperatorRequest, 'id' | 'fromTerm'> | null {
  if (upgrade?.step === 'drain') return { id: `upgrade-${upgrade.sequence}`, fromTerm: upgrade.fromTerm };
  if (intent?.kind === 'switchover') return intent;
  return intent?.kind === 'restart' && intent.member === rule?.primary ? intent : null;
}

/**
 * Returns true if the primary's agent has raised the `primary-disk-full` alarm. The agent does not raise the alarm
 * while a member with free disk space is about to take over. Until that takeover, writes continue in the remaining
 * space.
 */
function isPrimaryDiskFull(primaryReport: MemberReport | undefined): boolean {
  return primaryReport?.diskFullForMs !== undefined && primaryReport.alarms.includes('primary-disk-full');
}

/** Why the server that should be the primary is not, by the kind of its report. */
const NOT_PRIMARY_STATES: Readonly<Record<MemberReport['server']['kind'], string>> = {
  absent: 'has no data directory',
  stopped: 'is not running',
  starting: 'is starting',
  replica: 'is being promoted',
  primary: 'is on the wrong timeline',
  unresponsive: 'does not answer',
  failing: 'cannot write to its disk',
};

const isElectionInProgress = ({ proposal }: ClusterState, rule: QuorumRule): boolean =>
  proposal !== null && proposal.term > rule.term;

function computePrimaryState(
  state: ClusterState,
  rule: QuorumRule,
  reports: ReadonlyMap<MemberId, MemberReport>,
  drainDeadline: DrainDeadline | null,
): PrimaryState {
  if (state.proposal && state.proposal.term > rule.term) {
    return { kind: 'absent', reason: describeChangeInProgress(state.proposal) };
  }
  const spec = state.members[rule.primary];
  const report = reports.get(rule.primary);
  if (!spec || !report) return { kind: 'absent', reason: `the primary ${rule.primary} has not reported yet` };
  const { server } = report;
  if (server.kind !== 'primary' || server.timeline !== rule.timeline) {
    const refusal = getLoginRefusal(server);
    const reason = `PostgreSQL on ${rule.primary} ${refusal ? `refuses every new connection (${refusal.why})` : NOT_PRIMARY_STATES[server.kind]}`;
    const isAboutToBePromoted = server.kind === 'replica' && report.promisedTerm === rule.term;
    return {
      kind: 'absent',
      reason,
      ...(isAboutToBePromoted ? { next: toRoutableServer(state, rule.primary, server.timeline) } : {}),
    };
  }
  const routablePrimary = toRoutableServer(state, rule.primary, server.timeline);
  if (!rule.established || getConfirmedTerm(report) !== rule.term)
    return { kind: 'unconfirmed', server: routablePrimary };
  const intent = findOperationRequiringDrain(state);
  if (intent !== null && intent.fromTerm === rule.term && drainDeadline?.intentId === intent.id) {
    return { kind: 'draining', server: routablePrimary, drainUntilMs: drainDeadline.untilMs };
  }
  return { kind: 'open', server: routablePrimary };
}

/**
 * Returns the member as a routable replica, or null if the member must not serve reads.
 *
 * 1. In normal operation, a replica must stream from the current primary, directly or by cascading.
 * 2. During an election, the synchronous standbys of the old primary keep serving reads although they have stopped
 *    streaming. The old primary does not serve reads, because it may hold unacknowledged writes.
 * 3. Until the new rule is established, only the standbys of its promotion point serve reads. A write that is visible
 *    on another replica could still be lost.
 */
function toReadableReplica(
  state: ClusterState,
  rule: QuorumRule,
  id: MemberId,
  reports: ReadonlyMap<MemberId, MemberReport>,
): RoutableServer | null {
  const report = reports.get(id);
  const server = report?.server;
  const isSuccessorStandby = rule.cohort.includes(id) && getPromotionPoint(rule)?.standbys.includes(id) === true;
  if (
    id === rule.primary ||
    !(rule.established || isSuccessorStandby) ||
    server?.kind !== 'replica' ||
    server.replayPaused ||
    report?.isDamaged
  )
    return null;
  if (mayHaveOtherCollations(state, report, reports.get(rule.primary))) return null;
  if (listSettingsThatChangeAnswers(report, reports.get(rule.primary)).length > 0) return null;
  // The router retries a read that fails with 58P01, but cannot move a transaction with a snapshot on the replica.
  if (lacksLibraryOfPrimary(report, reports.get(rule.primary))) return null;
  if (hasLowerLimits(report, reports.get(rule.primary))) return null;
  // The replica is about to be shut down. Reads in flight may finish, but new ones go elsewhere.
  if (state.intent?.kind === 'restart' && state.intent.member === id) return null;
  if (state.members[id]?.withoutReads) return null;
  if (state.members[id]?.lifecycle !== 'member' || report?.systemId !== state.systemId) return null;
  const isElectionRunning = isElectionInProgress(state, rule);
  const parsedApplicationName = server.followsAs === null ? null : parseAnyApplicationName(server.followsAs);
  const isInCurrentTerm = parsedApplicationName
    ? parsedApplicationName.term === rule.term
    : (isElectionRunning || !rule.established) && rule.cohort.includes(id);
  // The report shows the new timeline some time after the replica has entered it.
  const timeline = isSuccessorStandby ? Math.max(rule.timeline, server.timeline) : server.timeline;
  return isInCurrentTerm ? toRoutableServer(state, id, timeline) : null;
}

/** A replica whose max_connections or a similar limit is below the primary's is about to be restarted by its agent. */
function hasLowerLimits(replica: MemberReport | undefined, primary: MemberReport | undefined): boolean {
  const required = primary?.limits?.running ?? {};
  return Object.entries(replica?.limits?.running ?? {}).some(([name, value]) => value < (required[name] ?? 0));
}

function toRoutableServer(state: ClusterState, id: MemberId, timeline: number): RoutableServer {
  const spec = state.members[id]!;
  const { host, port, readWeight: weight, zone, applyDelayMs } = spec;
  return { id, host, port, timeline, weight, zone, ...(applyDelayMs > 0 ? { applyDelayMs } : {}) };
}
