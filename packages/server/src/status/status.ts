// Computes the status document of `understudy status` and the API from the cluster state and the members' reports. All
// functions are pure.
//
// The document's `verdict` is the cluster's overall health. The state's `rule` records the current primary, its
// election term and its cohort (the synchronous standbys).

import {
  findLastPrimaryChange,
  formatCopyProgress,
  formatLsn,
  formatReplicaApplicationName,
  getElapsedMs,
  type Lsn,
  lagBytes,
  type MajorUpgrade,
  type MemberId,
  type MemberOperation,
  type MemberReport,
  type MemberSpec,
  type PrimaryServerReport,
  parseAnyApplicationName,
  parseReplicaApplicationName,
  pick,
  type ServerReport,
  type Settings,
} from '@understudy/core/cluster';
import {
  assessLogicalSlots,
  describeProtectionGap,
  fillPlaceholders,
  findAlarm,
  findRefusal,
  getSimulatedLagMs,
  isDelayingReplay,
  isFarBehindInReplay,
  listPendingMembers,
  listPendingRestart,
  listRollbackMembers,
  shouldBeSyncStandby,
  toMajorVersion,
} from '@understudy/core/failover';
import { findCapacityLimit, summarizeReads } from '@understudy/core/routing';
import type { MemberStatus, ReplicationLagByStage, ReplicationStageLag, StatusDocument } from '../api/types.ts';
import { describeAlarm, listAdvice, listOtherAlarms, listStorageAlarms } from './alarms.ts';
import { describeSilentPrimary } from './silent-primary.ts';
import { buildStandbyStatus, computeStandbyHealth, findSourceLsnForLag } from './standby-status.ts';
import {
  computeReplicationLagMs,
  getVisibleCommitsLsn,
  hasLostStoreContact,
  isLeadershipInDoubt,
  isReportOutdated,
  type StatusInputs,
} from './status-inputs.ts';
import { describeOutageReads, formatSummary, type SummaryFacts } from './summary.ts';

export function buildStatusDocument(inputs: StatusInputs): StatusDocument {
  const reason = describeSilentPrimary(inputs);
  if (reason === null) return buildFromTopology(inputs);
  const status = buildFromTopology({
    ...inputs,
    topology: { ...inputs.topology, primary: { kind: 'absent', reason } },
  });
  // An agent raises its alarm later, and not at all while it is busy with a copy.
  const advice = listAdvice(inputs, 'primary-away', inputs.state.rule!.primary).filter(
    text => !status.alarms.some(({ message }) => message.includes(text)),
  );
  return { ...status, summary: [status.summary, ...advice].join(' ') };
}

function buildFromTopology(inputs: StatusInputs): StatusDocument {
  const { state, topology } = inputs;
  const primaryId = topology.primary.kind === 'absent' ? null : topology.primary.server.id;
  const members = Object.values(state.members).map((spec): MemberStatus => {
    const member = buildMemberStatus(inputs, spec, primaryId);
    const isCatchingUp = member.role === 'replica' && (member.detail !== null || !isMemberHealthy(inputs, member));
    return isCatchingUp ? { ...member, catchingUp: true } : member;
  });
  const hasSyncReplication = (state.rule?.acks ?? 0) > 0;
  const unhealthyMembers = members.filter(member => !isMemberHealthy(inputs, member));
  const areWritesBlocked = lacksSynchronousStandbys(inputs, members);
  const protectionDoubt = hasSyncReplication ? findProtectionDoubt(inputs, members) : null;
  const primaryReport = inputs.reports.get(state.rule?.primary ?? '')?.report;
  const exceptions = primaryReport?.unsafeCommitDefaults;
  const facts = { members, unhealthyMembers, areWritesBlocked, protectionDoubt, exceptions };
  const verdict = computeClusterHealth(inputs, facts);
  const otherAlarms = listOtherAlarms(inputs, members);
  const alarms = [...listStorageAlarms(inputs), ...otherAlarms];
  const outages = [...(inputs.router.outages ?? []), ...describeOutageReads(inputs)];
  const ready = verdict === 'healthy' && outages.length === 0;
  // The summary names these alarms only if nothing else in it explains why the cluster is degraded. The sentence on
  // reads names neither the router nor the cause.
  const isUnexplained = verdict === 'healthy' && !inputs.router.outages?.length;
  const alarmProblems = isUnexplained
    ? otherAlarms.map(({ code, member, details }) => fillPlaceholders(findAlarm(code).problem, { ...details, member }))
    : [];
  const otherProblems = [...outages, ...describeArchiveAlarm(inputs), ...alarmProblems];
  const summary = formatSummary(inputs, facts);
  return {
    schema: 1,
    cluster: state.name,
    verdict: verdict === 'healthy' && (!ready || alarms.length > 0) ? 'degraded' : verdict,
    ready,
    ...(state.upgrade && { majorUpgrade: describeUpgrade(state, state.upgrade) }),
    summary: (verdict === 'healthy' ? [...otherProblems, summary] : [summary, ...otherProblems]).join(' '),
    term: state.rule?.term ?? 0,
    primary: primaryId,
    ...buildPrimarySince(inputs, primaryId),
    ...(topology.sequenceAdvance && primaryReport?.openTerm === null && { advancesSequences: true as const }),
    paused: state.paused !== null,
    durability: {
      mode: state.durability.mode,
      acks: state.rule?.acks ?? 0,
      cohort: state.rule?.cohort ?? [],
      protected: hasSyncReplication && protectionDoubt === null,
      ...(protectionDoubt !== null && { doubt: protectionDoubt }),
      ...(exceptions !== undefined && { exceptions }),
      ...(areWritesBlocked ? { blocked: true as const } : {}),
    },
    endpoints: inputs.endpoints,
    members,
    ...buildRouterStatus(inputs),
    ...buildLimit(inputs, members),
    ...(state.standby ? { standby: buildStandbyStatus(inputs, state.standby) } : {}),
    ...(inputs.archive ? { archive: inputs.archive } : {}),
    ...buildLogicalSlotStatus(inputs),
    alarms: alarms.map(alarm => ({
      member: alarm.member,
      code: alarm.code,
      message: describeAlarm(inputs, alarm, alarms),
    })),
    ...buildRefusals(inputs, members, ready ? undefined : summary),
    supervisorPid: inputs.supervisorPid,
    dataDirectory: inputs.dataDirectory,
  };
}

function buildRefusals(
  { state, operationInputs }: StatusInputs,
  members: readonly MemberStatus[],
  healthProblem: string | undefined,
): Pick<StatusDocument, 'refusals'> {
  if (!operationInputs) return {};
  const due = [
    members.some(member => member.pendingRestart) && ({ kind: 'restart', which: { kind: 'pending' } } as const),
    members.some(member => member.installedVersion) && ({ kind: 'upgrade' } as const),
    state.upgrade?.step === 'upgraded' && ({ kind: 'confirm-upgrade' } as const),
  ];
  const refusals = due.flatMap(request => {
    const refusal = request && findRefusal({ ...operationInputs, healthProblem }, request);
    return refusal ? [[request.kind, refusal.message] as const] : [];
  });
  return refusals.length === 0 ? {} : { refusals: Object.fromEntries(refusals) };
}

/** Moves the example statements into the summary of reads, the only place from which the API has to remove them. */
function buildRouterStatus({
  router,
  unusedReplicasWarning: warning,
}: StatusInputs): Pick<StatusDocument, 'router' | 'reads'> {
  const { traffic } = router;
  if (traffic === undefined) return { router };
  const { examples: _, ...readRoutes } = traffic.readRoutes;
  return {
    router: { ...router, traffic: { ...traffic, readRoutes } },
    reads: { ...summarizeReads(traffic.readRoutes), ...(warning === undefined ? {} : { warning }) },
  };
}

/** The statements that were held in a failover run at once afterwards, and the measures of load remember them. */
const BACKLOG_AFTER_FAILOVER_MS = 20_000;

function buildLimit(
  { router, reports, nowMs, primaryChangedAtMs = -Infinity }: StatusInputs,
  members: readonly MemberStatus[],
): Pick<StatusDocument, 'limit'> {
  const servers = members.flatMap(({ id, role }) =>
    role === 'none' ? [] : { id, role, waitingProcesses: reports.get(id)?.report.waitingProcesses ?? 0 },
  );
  if (router.traffic?.load === undefined || nowMs - primaryChangedAtMs < BACKLOG_AFTER_FAILOVER_MS) return {};
  const { load, sessions, pools } = router.traffic;
  const toPrimary = pools.reduce((sum, { role, connections }) => sum + (role === 'primary' ? connections : 0), 0);
  const limit = findCapacityLimit(load, servers, sessions.pinned / Math.max(1, toPrimary));
  return limit ? { limit } : {};
}

function buildLogicalSlotStatus({ state, reports }: StatusInputs): Pick<StatusDocument, 'logicalSlots'> {
  const logicalSlots = assessLogicalSlots(state, id => reports.get(id)?.report).map(risk => ({
    ...risk,
    survivesSwitchover: risk.lostInSwitchoverTo.length === 0,
    survivesFailover: risk.lostInFailoverTo.length === 0,
  }));
  return logicalSlots.length === 0 ? {} : { logicalSlots };
}

function buildPrimarySince(
  { state, reports, managedSinceMs }: StatusInputs,
  primaryId: MemberId | null,
): Pick<StatusDocument, 'primarySince'> {
  const change = findLastPrimaryChange(state);
  if (change === null || change.to !== primaryId) return {};
  const { report, previousStartedAtMs = 0 } = reports.get(change.to) ?? {};
  const startedAtMs = report?.startedAtMs ?? null;
  // A first or upgraded primary is recorded before its server starts, so one later start is not a restart.
  const isRecordedEarly = change.kind === 'setup' || change.kind === 'upgrade';
  const hasRunBefore = !isRecordedEarly || previousStartedAtMs > change.atMs || change.atMs < managedSinceMs;
  const isRestarted = startedAtMs !== null && startedAtMs > change.atMs && hasRunBefore;
  return { primarySince: { ...change, restartedAtMs: isRestarted ? startedAtMs : null } };
}

function describeArchiveAlarm({ archive }: StatusInputs): readonly string[] {
  if (!archive?.alarm) return [];
  if (archive.alarm === 'cleanup-failing') return [`THE ARCHIVE IS NOT CLEANED UP: ${archive.why}.`];
  return [`${archive.state === 'failing' ? 'WAL IS NOT ARCHIVED' : 'A RESTORE MAY FAIL'}: ${archive.why}.`];
}

function computeClusterHealth(
  inputs: StatusInputs,
  { members, unhealthyMembers, areWritesBlocked, protectionDoubt }: SummaryFacts,
): StatusDocument['verdict'] {
  const { state, topology } = inputs;
  if (state.standby) return computeStandbyHealth(inputs, members);
  if (isLeadershipInDoubt(inputs)) return 'no-primary';
  // A member that has started during the outage knows nothing about the primary.
  if (state.rule && isStateUnknown(inputs, state.rule.primary) && !inputs.reports.has(state.rule.primary))
    return 'degraded';
  if (topology.primary.kind !== 'open' && topology.primary.kind !== 'draining') return 'no-primary';
  const wantsSyncReplication = state.durability.mode === 'quorum' && members.length > 1;
  if (hasLostStoreContact(inputs) || areWritesBlocked || unhealthyMembers.length > 0) return 'degraded';
  if (protectionDoubt !== null || topology.sequenceAdvance) return 'degraded';
  return !wantsSyncReplication || (state.rule?.acks ?? 0) > 0 ? 'healthy' : 'degraded';
}

/** Returns why the servers' reports do not show the protection that the rule promises, as a clause, or null. */
function findProtectionDoubt(inputs: StatusInputs, members: readonly MemberStatus[]): string | null {
  const rule = inputs.state.rule!;
  const isObserved =
    findPrimaryServerReport(inputs) !== null &&
    members.some(({ id, state }) => id === rule.primary && state === 'running');
  return (
    describeProtectionGap(rule, id => inputs.reports.get(id)?.report) ??
    (isObserved ? null : `there is no current report on the settings of ${rule.primary}`)
  );
}

/** A standby whose agent is silent counts as gone once it has left the primary's WAL unflushed for this long. */
const MAX_FLUSH_LAG_MS = 1000;

/** Returns true if commits hang, because fewer synchronous standbys are streaming than each commit waits for. */
function lacksSynchronousStandbys(inputs: StatusInputs, members: readonly MemberStatus[]): boolean {
  const { rule } = inputs.state;
  const primary = findPrimaryServerReport(inputs);
  if (!rule || !primary || inputs.topology.primary.kind !== 'open' || hasLostStoreContact(inputs)) return false;
  // With overridden settings, commits may not wait at all.
  if (inputs.reports.get(rule.primary)?.report.unsafeSettings?.some(name => name.startsWith('synchronous_')))
    return false;
  const canAcknowledge = ({ id, state }: MemberStatus): boolean => {
    const name = formatReplicaApplicationName(id, rule.term);
    const sender = primary.senders.find(({ applicationName }) => applicationName === name);
    const server = inputs.reports.get(id)?.report.server;
    // PostgreSQL goes on streaming without its agent.
    if (state === 'unreachable')
      return (
        sender?.flushLsn != null && computeReplicationLagMs(inputs, rule.primary, sender.flushLsn) < MAX_FLUSH_LAG_MS
      );
    // The two ends of a stream report at different times, so the word of either is enough.
    if (server?.kind === 'replica') return sender !== undefined || server.receiver?.streaming === true;
    return server?.kind === 'starting' && sender !== undefined;
  };
  return members.filter(member => member.inCohort && canAcknowledge(member)).length < rule.acks;
}

/**
 * Returns true if the member is running and healthy for its role. A replica that should be a synchronous standby must
 * currently be one (`inCohort`). Any other replica must be streaming, or be a delayed replica that is waiting to
 * replay. The streaming check is needed because a replica can be running without receiving any WAL.
 */
function isMemberHealthy({ state, reports }: StatusInputs, member: MemberStatus): boolean {
  if (reports.get(member.id)?.report.diskFullForMs !== undefined) return false;
  if (member.role === 'primary') return member.state === 'running';
  if (member.role !== 'replica' || member.state !== 'running') return false;
  const spec = state.members[member.id];
  // A replica that a long read holds back leaves the synchronous standbys only while enough others remain.
  const isSpared =
    isFarBehindInReplay(reports.get(member.id)?.report) && (state.rule?.acks ?? 0) >= state.durability.acks;
  // During a pause, a replica that has stopped streaming is not removed from the cohort.
  if (spec && shouldBeSyncStandby(state, state.rule, spec) && !isSpared && !(state.paused && member.inCohort))
    return member.inCohort;
  const server = reports.get(member.id)?.report.server;
  return (
    server?.kind === 'replica' &&
    (server.receiver?.streaming === true || (server.followsAs !== null && isDelayingReplay(spec, server)))
  );
}

/** Reports of other members come through etcd. */
function isStateUnknown(inputs: StatusInputs, id: MemberId): boolean {
  return hasLostStoreContact(inputs) && id !== inputs.storeContact?.member;
}

/** A failover can be over before the last report of a lost primary is old enough to count as unreachable. */
function isSilentSinceReplaced({ state: { rule } }: StatusInputs, report: MemberReport): boolean {
  // An agent promises a new term as soon as it learns of it, except during a pause.
  const hasMissedTerm = rule !== null && report.promisedTerm < rule.term && !report.isPaused;
  return hasMissedTerm && report.server.kind === 'primary' && report.id !== rule.primary;
}

/** A new member's agent has this long to start and to send its first report. */
const FIRST_REPORT_TIMEOUT_MS = 30_000;

function buildMemberStatus(inputs: StatusInputs, spec: MemberSpec, primaryId: MemberId | null): MemberStatus {
  const latest = inputs.reports.get(spec.id);
  const server = latest?.report.server;
  const isUnknown = isStateUnknown(inputs, spec.id);
  const isUnreachable =
    isUnknown ||
    !latest ||
    latest.hasAgentExited ||
    isSilentSinceReplaced(inputs, latest.report) ||
    isReportOutdated(inputs, latest);
  const isJoining = !latest && inputs.nowMs - (inputs.addedAtMs?.get(spec.id) ?? -Infinity) < FIRST_REPORT_TIMEOUT_MS;
  const lag = isUnreachable ? null : computeLag(inputs, spec.id, server);
  const simulatedLagMs = getSimulatedLagMs(inputs.state, spec.id);
  const stages =
    isUnreachable || hasLostStoreContact(inputs) || server?.kind !== 'replica'
      ? null
      : computeLagStages(inputs, spec.id);
  return {
    id: spec.id,
    role: isUnreachable ? 'none' : spec.id === primaryId ? 'primary' : server?.kind === 'replica' ? 'replica' : 'none',
    state: isUnknown ? 'unknown' : isJoining ? 'starting' : isUnreachable ? 'unreachable' : memberState(latest.report),
    host: spec.host,
    port: spec.port,
    ...(spec.zone === null ? {} : { zone: spec.zone }),
    postmasterPid: latest?.report.postmasterPid ?? null,
    timeline: server && 'timeline' in server ? server.timeline : null,
    receiveLsn: formatOptionalLsn(
      server?.kind === 'replica' ? server.receiveLsn : server?.kind === 'primary' ? server.flushLsn : null,
    ),
    replayLsn: formatOptionalLsn(getVisibleCommitsLsn(server)),
    lagBytes: lag?.bytes ?? null,
    lagMs: lag?.ms ?? null,
    ...(stages ? { lagStages: stages } : {}),
    ...(server?.kind === 'replica' && server.replayPaused ? { replayPaused: true as const } : {}),
    ...(!isUnreachable && latest.report.replayBlocker && { replayBlocker: latest.report.replayBlocker }),
    ...buildVersionAndPendingRestart(latest?.report, inputs.reports.get(primaryId ?? '')?.report),
    ...(spec.applyDelayMs > 0 ? { applyDelayMs: spec.applyDelayMs } : {}),
    ...(simulatedLagMs > 0 ? { simulatedLagMs } : {}),
    ...(spec.follows !== null && spec.id !== primaryId && !inputs.state.standby
      ? { cascade: { upstream: spec.follows, from: isUnreachable ? null : findUpstreamMember(inputs, server) } }
      : {}),
    ...(inputs.state.standby && inputs.state.rule?.primary === spec.id ? { standbyLeader: true as const } : {}),
    inCohort: inputs.state.rule?.cohort.includes(spec.id) ?? false,
    ...(isUnreachable ? {} : getCloneOrRecoveryProgress(latest.report)),
    detail: latest?.hasAgentExited
      ? 'without its agent, which is restarting'
      : isUnreachable
        ? isUnknown
          ? 'unknown without etcd'
          : isJoining
            ? 'joining'
            : 'not responding'
        : describeMemberActivity(latest.report, spec, inputs.state.rule?.primary),
    ...(isUnreachable || latest.report.failure === undefined ? {} : { failure: latest.report.failure }),
    agentPid: inputs.agentPids.get(spec.id) ?? null,
  };
}

/** Returns the progress of a clone or a recovery. */
function getCloneOrRecoveryProgress({ operation, server }: MemberReport): Pick<MemberStatus, 'copied' | 'replaying'> {
  if (operation?.kind === 'cloning')
    return { copied: { bytes: operation.bytesDone, totalBytes: operation.bytesTotal } };
  return server.kind === 'starting' && server.replaying !== undefined ? { replaying: server.replaying } : {};
}

/**
 * Returns the running version and what a restart would change: the installed version and the settings that are pending
 * a restart.
 */
function buildVersionAndPendingRestart(
  report: MemberReport | undefined,
  primary: MemberReport | undefined,
): Pick<MemberStatus, 'version' | 'installedVersion' | 'pendingRestart'> {
  const { serverVersion = null, installedVersion = null } = report ?? {};
  const pendingRestart = report ? listPendingRestart(report, primary) : [];
  return {
    ...(serverVersion === null ? {} : { version: formatVersion(serverVersion) }),
    // Show the installed version only if the server is running a different version.
    ...(installedVersion === null || serverVersion === null || installedVersion === serverVersion
      ? {}
      : { installedVersion: formatVersion(installedVersion) }),
    ...(pendingRestart.length === 0 ? {} : { pendingRestart }),
  };
}

/** Formats a server_version_num: 180004 becomes 18.4. */
function formatVersion(version: number): string {
  return `${toMajorVersion(version)}.${version % 10_000}`;
}

function findUpstreamMember({ state }: StatusInputs, server: ServerReport | undefined): MemberId | null {
  if (server?.kind !== 'replica' || !server.receiver?.streaming) return null;
  const name = parseAnyApplicationName(server.receiver.applicationName);
  if (name === null || name.upstream === 'source') return null;
  return name.upstream?.member ?? state.rule?.primary ?? null;
}

function computeLag(
  inputs: StatusInputs,
  id: MemberId,
  server: ServerReport | undefined,
): { bytes: number; ms: number | null } | null {
  const referenceLsn = inputs.state.standby
    ? findSourceLsnForLag(inputs)
    : (findPrimaryServerReport(inputs)?.flushLsn ?? null);
  const replayed = getVisibleCommitsLsn(server);
  if (server?.kind === 'primary' && inputs.state.rule?.primary === id) return { bytes: 0, ms: 0 };
  // Without the primary's reports, only the WAL that arrives shows how far the primary is.
  if (hasLostStoreContact(inputs))
    return server?.kind === 'replica' && server.receiver?.streaming && replayed !== null
      ? { bytes: lagBytes(server.receiveLsn ?? replayed, replayed), ms: null }
      : null;
  if (referenceLsn === null || replayed === null) return null;
  return { bytes: lagBytes(referenceLsn, replayed), ms: computeReplicationLagMs(inputs, id, replayed) };
}

/** Returns the replica's lag at each replication stage, as reported by the primary's walsender. */
function computeLagStages(inputs: StatusInputs, id: MemberId): ReplicationLagByStage | null {
  const primary = findPrimaryServerReport(inputs);
  const sender = primary?.senders.find(
    ({ applicationName }) => parseReplicaApplicationName(applicationName)?.id === id,
  );
  const primaryId = inputs.state.rule?.primary;
  if (!primary || !sender || primaryId === undefined) return null;
  const stage = (lsn: Lsn | null): ReplicationStageLag | null =>
    lsn === null
      ? null
      : { bytes: lagBytes(primary.flushLsn, lsn), ms: computeReplicationLagMs(inputs, primaryId, lsn) };
  return {
    sent: stage(sender.sentLsn),
    written: stage(sender.writeLsn),
    flushed: stage(sender.flushLsn),
    replayed: stage(sender.replayLsn),
  };
}

/** Returns the latest server report of the current primary, or null if that server is not running as a primary. */
function findPrimaryServerReport({ state, reports }: StatusInputs): PrimaryServerReport | null {
  const server = state.rule ? reports.get(state.rule.primary)?.report.server : undefined;
  return server?.kind === 'primary' ? server : null;
}

function formatOptionalLsn(lsn: Lsn | null | undefined): string | null {
  return lsn === null || lsn === undefined ? null : formatLsn(lsn);
}

const STATE_DURING_OPERATION: Readonly<Partial<Record<MemberOperation['kind'], MemberStatus['state']>>> = {
  cloning: 'cloning',
  rewinding: 'rewinding',
  initdb: 'starting',
  starting: 'starting',
  promoting: 'starting',
};

const STATE_OF_SERVER: Readonly<Record<ServerReport['kind'], MemberStatus['state']>> = {
  primary: 'running',
  replica: 'running',
  starting: 'starting',
  unresponsive: 'failed',
  failing: 'failed',
  stopped: 'stopped',
  absent: 'stopped',
};

function memberState({ operation, server }: MemberReport): MemberStatus['state'] {
  return (operation && STATE_DURING_OPERATION[operation.kind]) ?? STATE_OF_SERVER[server.kind];
}

function describeMemberActivity(report: MemberReport, spec: MemberSpec, elected: MemberId | undefined): string | null {
  const { operation, server } = report;
  if (operation?.kind === 'cloning') return `cloning, ${formatCopyProgress(operation)}`;
  if (report.diskFailure !== undefined) return `unable to write to its disk (${report.diskFailure})`;
  if (report.diskFullForMs !== undefined) return 'out of disk space';
  if (operation?.kind === 'initdb') return 'running initdb';
  // An agent reports `reconfiguring` until it can observe its server, so also throughout a long recovery.
  const isStartOnly = server.kind === 'starting' && ['starting', 'reconfiguring'].includes(operation?.kind ?? '');
  if (operation && !isStartOnly) return operation.kind;
  switch (server.kind) {
    case 'unresponsive':
      if (server.refusal) return 'refusing every new connection';
      return `not answering for ${Math.round(getElapsedMs(server) / 100) / 10} s`;
    case 'failing':
      return server.fault === 'disk-full' ? 'out of disk space' : 'unable to write to its disk';
    case 'replica':
      if (server.lacks) return `about to restart: ${server.lacks.join(', ')}`;
      if (server.replayPaused) return 'not replaying WAL, because an operator has paused replay';
      if (spec.withoutReads) return spec.withoutReads === 'warming' ? 'warming its cache' : 'about to stop';
      if (server.receiver?.streaming) return null;
      if (server.followsAs === null) return 'not streaming from any server';
      return isDelayingReplay(spec, server) ? null : 'not streaming';
    case 'starting':
      if (server.closed) return 'closed until a transaction with more than 64 savepoints ends on the primary';
      return server.replaying === undefined ? server.kind : `starting, replaying WAL file ${server.replaying}`;
    case 'absent':
      return 'without a data directory';
    case 'primary':
      return elected === undefined || elected === spec.id ? null : 'no longer the primary, and has not rejoined yet';
    default:
      return server.kind;
  }
}

/** Returns how long a member may go without reporting before it is shown as unreachable. */
export function unreachableAfterMs({ failover }: Settings): number {
  return Math.max(2000, failover.leaseMs * 2);
}

function describeUpgrade(state: StatusInputs['state'], upgrade: MajorUpgrade): StatusDocument['majorUpgrade'] {
  return {
    ...pick(upgrade, 'step', 'from', 'to', 'warnings', 'failure'),
    pending: listPendingMembers(state),
    fallbacks: listRollbackMembers(state),
  };
}
