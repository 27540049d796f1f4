// Keeps a replica streaming in the current term (election epoch). The replica takes the least disruptive step that
// works: start the server, point it at its upstream, rewind it if its WAL has diverged, or clone it again.
//
// The `rule` in the cluster state names the term's primary and its cohort (the synchronous standbys). The term is
// `established` once enough of the cohort has caught up with the newly promoted primary. In a replica's report,
// `followsAs` is the application_name that the replica streams under, or null if it has no upstream. That name includes
// the term.

import { formatBytes } from '../../cluster/bytes.ts';
import {
  beginsWithNewData,
  findLastCommonLsn,
  formatLsn,
  formatReplicaApplicationName,
  isWalAncestor,
  lagBytes,
  type MemberId,
  type MemberSpec,
  maxLsn,
  type PrimaryServerReport,
  parseAnyApplicationName,
  type QuorumRule,
  type ReplicaServerReport,
  type ServerReport,
  type WalPosition,
} from '../../cluster/index.ts';
import type { AgentAction, AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  createStateChangeDecision,
  getActivePrimary,
  getLocalMemberReport,
  getMemberReport,
  getWalEndIfNoUpstream,
  hasRepairBackoffElapsed,
  isDelayingReplay,
  isDiskFull,
  isMemberLive,
} from '../model/view-queries.ts';
import { memberSlotName } from './slots.ts';
import { chooseCloneUpstream, chooseStreamingUpstream, type UpstreamChoice } from './upstream.ts';

/**
 * How many times a cascading replica tries to take its initial clone from its configured upstream before it clones the
 * primary instead.
 */
const MAX_UPSTREAM_CLONE_ATTEMPTS = 2;

/** Returns the next steps that make this member a replica of the current term's primary. */
export function followPrimary(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const steps = [...chooseFollowSteps(view, rule, nowMs), ...decideReplicaAlarms(view)];
  if (!isDiskFull(getLocalMemberReport(view))) return steps;
  // On a full disk, skip any clone or rewind: it would fail, whereas the existing data can still serve reads. An
  // initial clone is still allowed, because the disk may be filled by files from an earlier attempt, which the next
  // attempt removes.
  const hasData = getLocalMemberReport(view)?.server.kind !== 'absent';
  return [
    createAlarmDecision('replica-disk-full'),
    ...steps.filter(({ action: { kind } }) => !hasData || (kind !== 'clone' && kind !== 'rejoin')),
  ];
}

function chooseFollowSteps(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const server = getLocalMemberReport(view)?.server;
  const primaryReport = getMemberReport(view, rule.primary);
  const primary = isMemberLive(view, rule.primary, nowMs) ? getActivePrimary(primaryReport, rule) : null;
  if (server === undefined) return [];
  // Starts and repairs would fail for a reason that says nothing about the data.
  if (getLocalMemberReport(view)?.diskFailure !== undefined && server.kind !== 'absent')
    return [createAlarmDecision('replica-failing')];
  const symptom = findSymptomToRebuildFor(view, nowMs);
  if (symptom !== null && primary !== null)
    return [decideToRebuild(view, rule.primary, symptom), ...decideRepairAlarm(view)];
  switch (server.kind) {
    case 'absent':
      return primary === null || !hasRepairBackoffElapsed(view, nowMs)
        ? decideRepairAlarm(view)
        : [decideInitialClone(view, rule, nowMs), ...decideRepairAlarm(view)];
    case 'stopped':
      return decideToStartReplica(view, rule, primary, nowMs);
    case 'replica':
      return chooseStepsForRunningReplica(view, rule, server, primary, nowMs);
    case 'failing':
      return server.was === 'replica' ? [createAlarmDecision('replica-failing')] : [];
    case 'starting':
      return fenceIfStuckOnOldTerm(rule, server);
    case 'unresponsive':
    case 'primary':
      return [];
    default:
      return server satisfies never;
  }
}

/**
 * Returns true if another member is being cloned or rewound. Members are rebuilt one at a time, because each rebuild
 * loads the primary and commits depend on the remaining replicas. Only initial clones run in parallel.
 */
function isAnotherMemberRebuilding(view: AgentView, nowMs: number): boolean {
  const getOperationKind = (id: string): string | undefined => getMemberReport(view, id)?.operation?.kind;
  return Object.keys(view.state.members).some(
    id =>
      id !== view.self &&
      isMemberLive(view, id, nowMs) &&
      (getOperationKind(id) === 'cloning' || getOperationKind(id) === 'rewinding'),
  );
}

/**
 * Returns the symptom for which this member's data should be replaced now, or null. A failure that shows nothing about
 * the data is never a reason, and neither is a fault that a copy has failed to remove (guarantee G15).
 */
export function findSymptomToRebuildFor(view: AgentView, nowMs: number): string | null {
  const { dataFault } = view.local;
  const report = getLocalMemberReport(view);
  if (!dataFault || dataFault.isRepeated || report?.server.kind === 'absent' || isDiskFull(report)) return null;
  return isAnotherMemberRebuilding(view, nowMs) || !hasRepairBackoffElapsed(view, nowMs) ? null : dataFault.symptom;
}

/** Returns true if the local server has an upstream in the current term, and the term's primary is running. */
export function shouldBeStreaming(view: AgentView, nowMs: number): boolean {
  const { rule, standby } = view.state;
  const server = getLocalMemberReport(view)?.server;
  const followsAs =
    server?.kind === 'replica' ? server.followsAs : server?.kind === 'starting' ? server.closed?.followsAs : null;
  if (rule === null || parseAnyApplicationName(followsAs ?? '')?.term !== rule.term) return false;
  if (standby && rule.primary === view.self) return (view.local.sourceCluster?.servers.length ?? 0) > 0;
  const primaryKind = getMemberReport(view, rule.primary)?.server.kind;
  return isMemberLive(view, rule.primary, nowMs) && primaryKind === (standby ? 'replica' : 'primary');
}

/** Returns the decision to replace this member's data with a copy of the member `from`. */
export function decideToRebuild(view: AgentView, from: MemberId, symptom: string): AgentDecision {
  return decideToCloneFromMember(view, from, describeRebuildReason(symptom), { symptom });
}

export function describeRebuildReason(symptom: string): string {
  return `It cannot continue with its own data: ${symptom}.`;
}

/** Returns the alarm for a replica whose problem a new copy of the data would not solve, if there is one. */
export function decideReplicaAlarms({ local: { dataFault, streamingError } }: AgentView): readonly AgentDecision[] {
  if (dataFault)
    return dataFault.isRepeated ? [createAlarmDecision('rebuild-ineffective', { why: dataFault.symptom })] : [];
  return streamingError ? [createAlarmDecision('replica-cannot-stream', { why: streamingError })] : [];
}

/**
 * Returns the decision to start a stopped server without an upstream. Only a running server can report where its WAL
 * ends, and that position determines whether a rewind is needed.
 */
function decideToStartReplica(
  view: AgentView,
  rule: QuorumRule,
  primary: PrimaryServerReport | null,
  nowMs: number,
): readonly AgentDecision[] {
  const { attempts } = view.local.repair;
  const alarms =
    primary === null && attempts >= view.config.repairAttempts
      ? [createAlarmDecision('replica-cannot-start', { attempts })]
      : decideRepairAlarm(view);
  if (!hasRepairBackoffElapsed(view, nowMs)) return alarms;
  // Clients must wait until the cohort has caught up with the new primary. A member outside the cohort delays its start
  // so as not to slow the cohort down.
  const isTermBeingEstablished =
    !rule.established && nowMs - view.local.observed.ruleAtMs < view.config.electionTimeoutMs / 2;
  if (isTermBeingEstablished && !rule.cohort.includes(view.self)) return [];
  return [
    createDecision({ kind: 'start-isolated' }, 'Start as a replica to see where its WAL ends.', { attempts }),
    ...alarms,
  ];
}

/**
 * Returns the decision to kill a replica that accepts no connections and is not configured to stream in the current
 * term. The agent cannot change the upstream of such a replica, because verifying the change requires a connection. A
 * later iteration starts the server again.
 */
function fenceIfStuckOnOldTerm(
  rule: QuorumRule,
  { closed }: Extract<ServerReport, { kind: 'starting' }>,
): readonly AgentDecision[] {
  if (!closed || (closed.followsAs !== null && parseAnyApplicationName(closed.followsAs)?.term === rule.term))
    return [];
  return [
    createDecision(
      { kind: 'fence' },
      `This replica accepts no connections, so only a restart makes it stream from the primary ${rule.primary}.`,
    ),
  ];
}

function chooseStepsForRunningReplica(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  primary: PrimaryServerReport | null,
  nowMs: number,
): readonly AgentDecision[] {
  if (server.followsAs !== null && parseAnyApplicationName(server.followsAs)?.term !== rule.term)
    return [
      createDecision({ kind: 'isolate' }, `It streams as ${server.followsAs}, but the primary has changed since.`),
    ];
  if (primary === null) return server.receiver?.streaming ? [] : followWinnerBeforePromotion(view, rule, server, nowMs);
  const upstream = chooseStreamingUpstream(view, rule, server, nowMs);
  if (upstream.kind === 'member' && server.followsAs !== null && server.followsAs !== upstream.applicationName)
    return [
      createDecision({ kind: 'isolate' }, `It streams as ${server.followsAs}, but should now follow ${upstream.id}.`),
    ];
  if (server.receiver?.streaming) return [];
  // A member may come back with another address in the same term, as a pod does.
  const spec = upstream.kind === 'member' ? view.state.members[upstream.id] : undefined;
  if (spec && server.followsAt && (server.followsAt.host !== spec.host || server.followsAt.port !== spec.port))
    return [createDecision({ kind: 'isolate' }, `The address of ${spec.id} has changed to ${spec.host}:${spec.port}.`)];
  const primaryEnd = estimatePrimaryWalEnd(primary, server);
  const walEnd = server.walEnd;
  const hasUpstream = server.followsAs !== null;
  if (isDelayingReplay(view.state.members[view.self], server)) {
    // Divergence cannot be detected until the delayed replica has replayed its local WAL. No commit depends on a
    // delayed replica, so any repair can wait until then.
    return hasUpstream
      ? []
      : streamFromChosenUpstream(view, rule, upstream, walEnd, 'once the local WAL has been replayed');
  }
  if (walEnd === null) return decideRepairAlarm(view);
  const recordsEnd = server.endsWithFragment ? { ...walEnd, lsn: server.replayLsn ?? walEnd.lsn } : walEnd;
  if (!isWalAncestor(recordsEnd, primaryEnd)) return rewindOrReclone(view, rule, walEnd, primaryEnd, nowMs);
  return hasUpstream
    ? decideRepairAlarm(view)
    : streamFromChosenUpstream(view, rule, upstream, walEnd, 'this server has not diverged from it');
}

function streamFromChosenUpstream(
  view: AgentView,
  rule: QuorumRule,
  upstream: UpstreamChoice,
  walEnd: WalPosition | null,
  reasonDetail: string,
): readonly AgentDecision[] {
  if (upstream.kind === 'wait-for-upstream') return [];
  const description = upstream.id === rule.primary ? 'the primary' : 'its upstream';
  return decideToStreamFromMember(
    view,
    rule,
    upstream,
    walEnd,
    `Follow ${upstream.id}, ${description}: ${reasonDetail}.`,
  );
}

/**
 * Connects a cohort member to the election's winner before the winner is promoted. This saves time, because connecting
 * takes about as long as the promotion, and the stream continues across the promotion.
 *
 * This step is skipped if the winner's WAL ends with an incomplete record. The new timeline would start before that
 * fragment and overwrite it. A replica that had already flushed the fragment would then appear to have acknowledged the
 * new WAL at those LSNs, because a walsender keeps the reported positions across a timeline switch (see
 * StartReplication in walsender.c).
 */
function followWinnerBeforePromotion(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  if (
    rule.established ||
    !rule.cohort.includes(view.self) ||
    server.followsAs !== null ||
    !isMemberLive(view, rule.primary, nowMs)
  )
    return [];
  const winnerReport = getMemberReport(view, rule.primary);
  if (winnerReport?.server.kind !== 'replica' || winnerReport.promisedTerm !== rule.term) return [];
  const { receiveLsn, replayLsn } = winnerReport.server;
  const winnerWalEnd = getWalEndIfNoUpstream(winnerReport.server);
  const walEnd = getWalEndIfNoUpstream(server);
  if (winnerWalEnd === null || walEnd === null || !isWalAncestor(walEnd, winnerWalEnd)) return [];
  if (replayLsn === null || (receiveLsn !== null && receiveLsn > replayLsn)) return [];
  const upstream = { id: rule.primary, applicationName: formatReplicaApplicationName(view.self, rule.term) };
  const reason = `Follow ${rule.primary}, the next primary, to be connected by the time it is promoted.`;
  return decideToStreamFromMember(view, rule, upstream, walEnd, reason);
}

/** Returns the decision to stream from the given member, or nothing if that member is not in the cluster state. */
export function decideToStreamFromMember(
  view: AgentView,
  rule: QuorumRule,
  { id, applicationName }: Pick<Extract<UpstreamChoice, { kind: 'member' }>, 'id' | 'applicationName'>,
  walEnd: WalPosition | null,
  reason: string,
): readonly AgentDecision[] {
  const spec = view.state.members[id];
  if (spec === undefined) return [];
  const action = {
    kind: 'follow',
    from: id,
    host: spec.host,
    port: spec.port,
    applicationName,
    slot: memberSlotName(view.self),
  } as const;
  return [
    createDecision(action, reason, {
      from: id,
      term: rule.term,
      walEnd: walEnd && formatLsn(walEnd.lsn),
      timeline: walEnd?.timeline ?? null,
    }),
  ];
}

/**
 * Returns a lower bound for the end of the primary's WAL. The primary's last report may be older than the replica's
 * position. Only the primary writes its timeline, so if the replica is on that timeline, the primary has at least as
 * much WAL as the replica.
 */
function estimatePrimaryWalEnd(primary: PrimaryServerReport, server: ReplicaServerReport): WalPosition {
  const lsn =
    server.walEnd?.timeline === primary.timeline ? maxLsn(primary.flushLsn, server.walEnd.lsn) : primary.flushLsn;
  return { timeline: primary.timeline, lsn, history: primary.history };
}

/**
 * Rewinds or clones a replica whose WAL has diverged. Discarding its WAL after the fork point is safe: that WAL was
 * never part of this term, and the caller has just verified that the term's primary is running with the cluster's data.
 */
function rewindOrReclone(
  view: AgentView,
  rule: QuorumRule,
  walEnd: WalPosition,
  primaryEnd: WalPosition,
  nowMs: number,
): readonly AgentDecision[] {
  const fromLsn = findLastCommonLsn(walEnd, primaryEnd);
  const divergedBytes = lagBytes(walEnd.lsn, fromLsn);
  const lossUpdate = decideToCorrectLostBytes(view, walEnd, fromLsn);
  if (lossUpdate !== null) return [lossUpdate];
  if (isAnotherMemberRebuilding(view, nowMs) || !hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
  const spec = view.state.members[rule.primary];
  if (spec === undefined) return [];
  const action = createRejoinAction(spec, fromLsn, walEnd);
  const reason = `Its WAL goes ${formatBytes(divergedBytes)} past ${formatLsn(fromLsn)}, where the timeline of the primary forked off.`;
  return [
    createDecision(action, reason, {
      divergedBytes,
      fromLsn: formatLsn(fromLsn),
      walEnd: formatLsn(walEnd.lsn),
      attempts: view.local.repair.attempts,
    }),
    ...decideRepairAlarm(view),
  ];
}

/**
 * Returns the decision to correct `lostBytes` in the history record of an asynchronous failover, or null if no
 * correction is needed. `lostBytes` starts as an estimate. This replica's diverged WAL is known to be lost, so a lower
 * estimate is raised to the size of that WAL.
 */
function decideToCorrectLostBytes(view: AgentView, walEnd: WalPosition, fromLsn: bigint): AgentDecision | null {
  if (view.state.durability.mode !== 'async') return null;
  const failoverRecord = view.state.history.find(record => record.timeline > walEnd.timeline);
  const divergedBytes = lagBytes(walEnd.lsn, fromLsn);
  if (failoverRecord === undefined || failoverRecord.lostBytes >= divergedBytes) return null;
  if (beginsWithNewData(failoverRecord) || failoverRecord.timeline === view.state.restoredTimeline) return null;
  const history = view.state.history.map(record =>
    record === failoverRecord ? { ...record, lostBytes: divergedBytes } : record,
  );
  return createStateChangeDecision(
    { ...view.state, history },
    `The failover to ${failoverRecord.primary} lost ${formatBytes(divergedBytes)} of WAL that only ${view.self} had.`,
    {
      term: failoverRecord.term,
      lostBytes: divergedBytes,
      estimatedBytes: failoverRecord.lostBytes,
    },
  );
}

/**
 * Returns the decision to take the first clone for a member that has no data. A cascading replica clones its upstream,
 * which spares the primary and the primary's network link. After repeated failures the replica clones the primary
 * instead.
 */
function decideInitialClone(view: AgentView, rule: QuorumRule, nowMs: number): AgentDecision {
  const upstream =
    view.local.repair.attempts < MAX_UPSTREAM_CLONE_ATTEMPTS ? chooseCloneUpstream(view, rule, nowMs) : null;
  return decideToCloneFromMember(view, upstream ?? rule.primary, 'It has no data yet.');
}

/**
 * Returns the decision to copy the data of member `from` to this member. `reason` says why it needs a copy.
 */
export function decideToCloneFromMember(
  view: AgentView,
  from: MemberId,
  reason: string,
  fault: { readonly symptom?: string } = {},
): AgentDecision {
  const spec = view.state.members[from];
  const { attempts } = view.local.repair;
  const primary = view.state.rule === null ? undefined : getMemberReport(view, view.state.rule.primary)?.server;
  const timelineFields =
    primary?.kind === 'primary' && primary.timeline > 1
      ? { primaryTimeline: { timeline: primary.timeline, history: primary.history } }
      : {};
  return createDecision(
    { kind: 'clone', from, host: spec?.host ?? '', port: spec?.port ?? 0, ...timelineFields, ...fault },
    reason,
    {
      attempts,
    },
  );
}

/** Returns the `repair-failed` alarm once `repairAttempts` attempts have failed, and nothing before that. */
export function decideRepairAlarm(view: AgentView): readonly AgentDecision[] {
  const { attempts } = view.local.repair;
  return attempts >= view.config.repairAttempts ? [createAlarmDecision('repair-failed', { attempts })] : [];
}

/** Returns the action that discards the WAL after `fromLsn`, so that this member can follow the given one. */
export function createRejoinAction({ id, host, port }: MemberSpec, fromLsn: bigint, walEnd: WalPosition): AgentAction {
  return { kind: 'rejoin', primary: id, host, port, fromLsn, walEndLsn: walEnd.lsn };
}
