// Helpers shared by all failover logic: small queries on an agent's view (liveness, eligibility, backoff), and the
// constructors of decisions.
//
// In the cluster state, `rule` names the primary of the current term (election epoch), its cohort (the synchronous
// standbys), and the number of acknowledgements that a commit needs (`acks`). `proposal` is the most recently proposed
// term, and `intent` is a pending operator request.

import { formatMeasuredDuration } from '../../cluster/duration.ts';
import type {
  ClusterState,
  CommitQuorum,
  ElectionTrigger,
  MemberId,
  MemberReport,
  MemberSpec,
  PendingOperatorRequest,
  PrimaryServerReport,
  QuorumRule,
  ReplicaServerReport,
  ServerReport,
  WalPosition,
} from '../../cluster/index.ts';
import {
  backoffMs,
  getElapsedMs,
  hasElectionQuorum,
  isElectable,
  isSyncEligible,
  lagBytes,
} from '../../cluster/index.ts';
import type { AgentAction, AgentDecision } from './action.ts';
import type { AgentView, LiveMemberReports } from './view.ts';

/** Combines an action with the reason and inputs that are logged for it. */
export function createDecision(
  action: AgentAction,
  reason: string,
  inputs: AgentDecision['inputs'] = {},
): AgentDecision {
  return { action, reason, inputs };
}

/** Returns the decision to replace the cluster state with `nextState` by compare-and-swap. */
export function createStateChangeDecision(
  nextState: ClusterState,
  reason: string,
  inputs: AgentDecision['inputs'] = {},
): AgentDecision {
  return createDecision({ kind: 'change-store', nextState }, reason, inputs);
}

export function getMemberReport(view: AgentView, id: MemberId): MemberReport | null {
  return view.members[id]?.report ?? null;
}

export function getLocalMemberReport(view: AgentView): MemberReport | null {
  return getMemberReport(view, view.self);
}

/**
 * Returns the time since the member's last report, measured up to this agent's last synchronization with the store. For
 * a member that has never reported, the time counts from this agent's start.
 */
export function msSinceLastReport(view: AgentView, id: MemberId): number {
  return msSinceSeen(view, id, view.members[id]?.lastSeenAtMs);
}

/**
 * Like `msSinceLastReport`, but ignores reports that the member sent while it was receiving no responses from the
 * store. Do not use this to decide that a lease has expired: any report that reached the store may have renewed the
 * lease.
 */
export function msSinceTwoWayStoreContact(view: AgentView, id: MemberId): number {
  return msSinceSeen(view, id, view.members[id]?.lastTwoWayContactAtMs ?? view.members[id]?.lastSeenAtMs);
}

function msSinceSeen(view: AgentView, id: MemberId, lastSeenAtMs: number = view.local.startedAtMs): number {
  if (id === view.self) return 0;
  return Math.max(0, view.storeSyncedAtMs - Math.max(lastSeenAtMs, view.local.startedAtMs));
}

/** Returns true if the member has reported within `leaseMs`. An agent always considers itself live. */
export function isMemberLive(view: AgentView, id: MemberId, nowMs: number): boolean {
  if (id === view.self) return true;
  const member = view.members[id];
  return member !== undefined && nowMs - member.lastSeenAtMs <= view.config.leaseMs;
}

/** A member counts as lost if it sends no report for `replicaTimeoutMs` multiplied by this number. */
const MEMBER_LOST_TIMEOUT_MULTIPLIER = 3;

/**
 * Returns true if the member has not reported for a long time, or has no data of this cluster. Only then may an alarm
 * advise the operator to continue without the member's data.
 */
export function isMemberLost(view: AgentView, id: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report !== null && (report.server.kind === 'absent' || hasForeignSystemId(view.state, report))) return true;
  return msSinceLastReport(view, id) >= MEMBER_LOST_TIMEOUT_MULTIPLIER * view.config.replicaTimeoutMs;
}

/**
 * Returns the margin for clock drift. A primary with `acks` 0 is fenced (killed) by its agent when its lease expires,
 * that is, after `leaseMs` without a renewal in the store. The other members wait for `leaseMs` plus this margin before
 * they assume that the primary has stopped.
 */
export function getLeaseClockDriftMarginMs(view: AgentView): number {
  return Math.max(view.config.heartbeatMs, view.config.leaseMs / 4);
}

/** Returns the highest term in the state, whether proposed or already in force. */
export function getHighestTerm(state: ClusterState): number {
  return Math.max(state.proposal?.term ?? 0, state.rule?.term ?? 0);
}

export function isElectionInProgress(state: ClusterState): boolean {
  return getHighestTerm(state) > (state.rule?.term ?? 0);
}

/**
 * Returns the `server` part of the report if that server is working as the current term's primary, and otherwise null.
 * The member must be `rule.primary`, and its server must be writing the term's timeline.
 */
export function getActivePrimary(report: MemberReport | null, rule: QuorumRule): PrimaryServerReport | null {
  if (report === null || report.id !== rule.primary || report.server.kind !== 'primary') return null;
  return report.server.timeline === rule.timeline ? report.server : null;
}

/**
 * Returns the end of WAL of a replica that has no upstream, and whose WAL therefore cannot grow. Returns null if the
 * replica has an upstream or its end of WAL is not certain yet.
 */
export function getWalEndIfNoUpstream(server: ReplicaServerReport): WalPosition | null {
  return server.followsAs === null && server.receiver === null ? server.walEnd : null;
}

/**
 * Returns true for a delayed replica that still has local WAL to replay. PostgreSQL requests more WAL only after
 * replaying all local WAL. Until then the replica may not be streaming, and its end of WAL may be unknown.
 */
export function isDelayingReplay(
  spec: MemberSpec | undefined,
  { receiver, replayLsn, walEnd }: ReplicaServerReport,
): boolean {
  if (spec === undefined || spec.applyDelayMs === 0 || receiver?.streaming) return false;
  return walEnd === null || (replayLsn ?? 0n) < walEnd.lsn;
}

export function toCommitQuorum(rule: QuorumRule): CommitQuorum {
  return { term: rule.term, primary: rule.primary, cohort: rule.cohort, acks: rule.acks };
}

/** Returns the member that a pending switchover or failover request names as its target, or null if there is none. */
export function getRequestedPrimary(intent: PendingOperatorRequest | null): MemberId | null {
  return intent?.kind === 'switchover' || intent?.kind === 'failover' ? intent.to : null;
}

/** Returns true if the member is electable and is not leaving the cluster. */
export function canBecomePrimary(spec: MemberSpec | undefined): boolean {
  return spec !== undefined && spec.lifecycle === 'member' && isElectable(spec);
}

/** Returns true if the member may be a synchronous standby and is not leaving the cluster. */
export function canBeSyncStandby(spec: MemberSpec | undefined): boolean {
  return spec !== undefined && spec.lifecycle === 'member' && isSyncEligible(spec);
}

/**
 * Returns true if the member's disk is full. Such a member can still vote, but has no space for the WAL of a new term.
 */
export function isDiskFull(report: MemberReport | null): boolean {
  return report?.diskFullForMs !== undefined;
}

/** Returns a predicate such as `hung for 2 s`. `verb` is used unless the server refuses logins. */
export function describeUnresponsiveness(
  server: Extract<ServerReport, { kind: 'unresponsive' }>,
  verb: string,
): string {
  const duration = formatMeasuredDuration(getElapsedMs(server));
  return server.refusal
    ? `refused every new connection for ${duration} (${server.refusal.why})`
    : `${verb} for ${duration}`;
}

/** Returns the reports of the members that are live. */
export function getLiveReports(view: AgentView, nowMs: number): LiveMemberReports {
  const live = Object.entries(view.members).filter(([id]) => isMemberLive(view, id, nowMs));
  return new Map(live.map(([id, { report }]) => [id, report]));
}

/** Returns true if the report shows a server that has this cluster's data and can vote without a repair. */
export function canVote(state: ClusterState, report: MemberReport | null | undefined): boolean {
  if (!report || report.diskFailure !== undefined || hasForeignSystemId(state, report)) return false;
  return report.server.kind === 'replica' || report.server.kind === 'starting' || report.server.kind === 'stopped';
}

/** Returns the live members, other than the primary, that have data and can vote without a repair. Sorted by name. */
export function listPotentialVoters(view: AgentView, rule: QuorumRule, nowMs: number): readonly MemberId[] {
  return Object.keys(view.state.members)
    .filter(
      id => id !== rule.primary && isMemberLive(view, id, nowMs) && canVote(view.state, getMemberReport(view, id)),
    )
    .sort();
}

/** Returns true if these voters have every acknowledged commit, and one of them can be promoted. */
export function canElectWithoutLoss(state: ClusterState, rule: QuorumRule, voters: readonly MemberReport[]): boolean {
  return (
    hasElectionQuorum(rule, new Set(voters.map(({ id }) => id))) &&
    voters.some(report => canBecomePrimary(state.members[report.id]) && !isDiskFull(report) && !report.wrongCopy)
  );
}

/**
 * Returns true if an election could succeed without the current primary. Check this before starting an election,
 * because starting one fences (kills) the primary.
 */
export function canReplacePrimary(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  const voters = listPotentialVoters(view, rule, nowMs).filter(
    id => !maySharePrimaryDiskFailure(view, rule, id, nowMs),
  );
  return canElectWithoutLoss(
    view.state,
    rule,
    voters.map(id => getMemberReport(view, id)!),
  );
}

/**
 * Returns true if the primary's disk is failing, and this member has completed no write since that began. Disks often
 * stall together, and each member notices it at a different time.
 */
export function maySharePrimaryDiskFailure(view: AgentView, rule: QuorumRule, id: MemberId, nowMs: number): boolean {
  const primary = getMemberReport(view, rule.primary)?.server;
  const member = view.members[id];
  if (primary?.kind !== 'failing' || member?.report.diskVerifiedAgoMs === undefined) return false;
  const reportAgeMs = nowMs - member.lastSeenAtMs + (member.report.idleExtensionMs ?? 0);
  return member.report.diskVerifiedAgoMs + reportAgeMs > primary.forMs + msSinceLastReport(view, rule.primary);
}

/** During the failover cooldown, a disk must fail for `hangTimeoutMs` multiplied by this number. */
const COOLDOWN_DISK_TIMEOUT_MULTIPLIER = 10;

/** Returns true if the last failover is too recent to replace a primary whose disk has failed for `forMs`. */
export function isDiskFailoverDelayed(view: AgentView, forMs: number, nowMs: number): boolean {
  return isInFailoverCooldown(view, nowMs) && forMs < COOLDOWN_DISK_TIMEOUT_MULTIPLIER * view.config.hangTimeoutMs;
}

/** Returns true if the member's data directory belongs to another cluster. */
export function hasForeignSystemId(state: ClusterState, report: MemberReport): boolean {
  return state.systemId !== null && report.systemId !== null && report.systemId !== state.systemId;
}

/**
 * Staggers a step that any agent may take, and returns true once it is this agent's turn. The live members are ordered
 * by name, with `firstMember` in front. The first may act at `sinceMs`, and each further member one heartbeat later.
 * Staggering only avoids needless races; compare-and-swap makes races harmless anyway.
 */
export function hasStaggerDelayElapsed(
  view: AgentView,
  sinceMs: number,
  nowMs: number,
  firstMember: MemberId | null = null,
): boolean {
  const live = Object.keys(view.state.members)
    .filter(id => isMemberLive(view, id, nowMs))
    .sort((a, b) => Number(b === firstMember) - Number(a === firstMember) || (a < b ? -1 : 1));
  const rank = Math.max(0, live.indexOf(view.self));
  return nowMs - sinceMs >= rank * view.config.heartbeatMs;
}

/**
 * Returns true if the next attempt at a repair (a start, rewind or clone) may begin. Attempts use exponential backoff,
 * capped at 30 seconds.
 */
export function hasRepairBackoffElapsed(view: AgentView, nowMs: number): boolean {
  const { attempts, lastAttemptAtMs } = view.local.repair;
  if (attempts === 0) return true;
  return nowMs - lastAttemptAtMs >= backoffMs(attempts, 250, 30_000);
}

/**
 * A start or a promotion has stalled after `electionTimeoutMs` multiplied by this number without visible progress. The
 * wait is long, because a crash, a hang and a failing disk have quicker checks of their own.
 */
export const NO_PROGRESS_TIMEOUT_MULTIPLIER = 10;

/**
 * Returns the timeout doubled for each consecutive primary that was replaced before it accepted writes. However slow
 * the machines are, some primary therefore gets enough time. As in Chandra and Toueg's eventually perfect failure
 * detector, this needs a timeout without an upper bound.
 */
export function withElectionBackoff(rule: QuorumRule, timeoutMs: number): number {
  return timeoutMs * 2 ** Math.max(0, rule.before.length - 1);
}

/**
 * Returns true if the current term began with an automatic failover less than `flapBlockMs` ago. During this cooldown,
 * callers do not replace a primary that still responds, which prevents flapping.
 */
export function isInFailoverCooldown(view: AgentView, nowMs: number): boolean {
  return didTermBeginRecently(view, nowMs, trigger => trigger.startsWith('primary-'));
}

/**
 * Returns true if the current term began less than `flapBlockMs` ago, and `matchesTrigger` accepts the cause of its
 * election.
 */
export function didTermBeginRecently(
  view: AgentView,
  nowMs: number,
  matchesTrigger: (trigger: ElectionTrigger) => boolean,
): boolean {
  const lastTermRecord = view.state.history.at(-1);
  if (lastTermRecord === undefined || !matchesTrigger(lastTermRecord.trigger)) return false;
  const { observed, startedAtMs } = view.local;
  const sawTermBegin = observed.ruleAtMs > startedAtMs;
  const ageMs = sawTermBegin ? nowMs - observed.ruleAtMs : view.wallMs - lastTermRecord.electedAtMs;
  return ageMs < view.config.flapBlockMs;
}

/** Returns true if data on this timeline is from before an in-place restore, and must never become the primary's. */
export function predatesRestore({ restoredTimeline = 0 }: ClusterState, timeline: number): boolean {
  return timeline < restoredTimeline;
}

/** Any busy replica has a backlog of about this size at times, so a smaller one says nothing. */
const BACKLOG_UNIT_BYTES = 16 * 1024 * 1024;

/** Orders members by how soon they could be promoted: by the WAL left to replay, then by whether a reader blocks it. */
export function compareReplayBacklog(a: MemberReport | null | undefined, b: MemberReport | null | undefined): number {
  const cost = (report: typeof a): number => {
    if (report?.server.kind !== 'replica') return 0;
    const bytes = lagBytes(report.server.receiveLsn ?? 0n, report.server.replayLsn ?? 0n);
    return Math.floor(bytes / BACKLOG_UNIT_BYTES) + (report.replayBlocker ? 0.5 : 0);
  };
  return cost(a) - cost(b);
}
