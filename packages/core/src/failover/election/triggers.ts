// Failure detection: decides when a member starts an election by proposing the next term (election epoch). A wrong
// suspicion causes an unnecessary failover but loses no commits, because the election always picks a member that has
// them all.
//
// The `rule` in the cluster state names the primary and its cohort (the synchronous standbys). Each commit must be
// acknowledged by `rule.acks` members of the cohort. A term is established once `rule.acks` members have caught up with
// the newly promoted primary.

import { formatMeasuredDuration } from '../../cluster/duration.ts';
import {
  type ElectionTrigger,
  parseReplicaApplicationName,
  type QuorumRule,
  type TermProposal,
} from '../../cluster/index.ts';
import { classifyTrigger } from '../../cluster/wording/primary-change.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  canReplacePrimary,
  createStateChangeDecision,
  getActivePrimary,
  getHighestTerm,
  getLeaseClockDriftMarginMs,
  getLocalMemberReport,
  getMemberReport,
  hasStaggerDelayElapsed,
  isDiskFailoverDelayed,
  isMemberLive,
  isMemberLost,
  msSinceLastReport,
  msSinceTwoWayStoreContact,
  NO_PROGRESS_TIMEOUT_MULTIPLIER,
  withElectionBackoff,
} from '../model/view-queries.ts';
import { canReplacePrimaryWithDataLoss } from './election.ts';
import { detectPartitionedPrimary } from './partitioned-primary.ts';
import { isPrimaryUnreachable } from './unreachable-primary.ts';
import { getViewWaitMs } from './view-expiry.ts';

/**
 * Returns the decision to propose the next term, which starts an election. `noticedMs` is how long the failure has been
 * observed, and `cause` is a clause that says why the primary must change. Both are for display only.
 */
export function decideToStartElection(
  view: AgentView,
  trigger: ElectionTrigger,
  noticedMs: number,
  cause: string,
  details: Pick<TermProposal, 'shutdownCheckpoint'> = {},
): AgentDecision {
  const term = getHighestTerm(view.state) + 1;
  const proposal = {
    term,
    by: view.self,
    trigger,
    atMs: view.wallMs,
    noticedMs: Math.round(noticedMs),
    cause,
    ...details,
  };
  const reason = `A ${classifyTrigger(trigger)} has started, because ${cause}. Writes wait until it is complete.`;
  return createStateChangeDecision({ ...view.state, proposal }, reason, {
    term,
    trigger,
    noticedMs: proposal.noticedMs,
  });
}

/** A failure of the primary, as detected by another member. */
interface PrimaryFailure {
  readonly trigger: ElectionTrigger;
  readonly noticedMs: number;
  /**
   * Monotonic time from which an election may be started. The members take turns, so each member after the first waits
   * an additional delay (see `hasStaggerDelayElapsed`).
   */
  readonly actionableAtMs: number;
  readonly cause: string;
}

/**
 * Runs on every member except the primary. Decides to start an election if the primary is lost, or has failed without
 * stepping down. Returns an alarm instead if the primary is lost and cannot be replaced.
 */
export function decideElectionIfPrimaryFailed(
  view: AgentView,
  rule: QuorumRule,
  nowMs: number,
): readonly AgentDecision[] {
  const failure = detectPrimaryFailure(view, rule, nowMs);
  if (failure === null) return [];
  if (
    canReplacePrimary(view, rule, nowMs) ||
    (failure.trigger === 'primary-lost' && canReplacePrimaryWithDataLoss(view, rule, nowMs))
  ) {
    if (!hasStaggerDelayElapsed(view, failure.actionableAtMs, nowMs)) return [];
    return [decideToStartElection(view, failure.trigger, failure.noticedMs, failure.cause)];
  }
  if (failure.trigger !== 'primary-lost') return [];
  const inputs = { primary: rule.primary, silentMs: Math.round(failure.noticedMs) };
  if (isMemberLost(view, rule.primary)) return [createAlarmDecision('needs-accept-data-loss', inputs)];
  // If the store's leader was on the primary's machine, the reports of all replicas are late while the store elects
  // another. The failover then merely starts later.
  return failure.noticedMs < view.config.replicaTimeoutMs ? [] : [createAlarmDecision('primary-away', inputs)];
}

function detectPrimaryFailure(view: AgentView, rule: QuorumRule, nowMs: number): PrimaryFailure | null {
  // With `acks` 0, the primary can acknowledge commits until its lease expires. Any report that reached the store may
  // have renewed the lease, so every report counts, even if the primary never received the store's response.
  const primarySilentMs =
    rule.acks === 0 ? msSinceLastReport(view, rule.primary) : msSinceTwoWayStoreContact(view, rule.primary);
  // After a cancelled major upgrade, the primary's machine needs time to put its data back and to start its agent.
  const isResuming = view.state.upgrade?.step === 'cancelled' && !view.state.upgrade.done.includes(rule.primary);
  if (isResuming && primarySilentMs < view.config.replicaTimeoutMs) return null;
  const leaseWithMarginMs = getSilenceTimeoutMs(view, rule) + (rule.acks === 0 ? getLeaseClockDriftMarginMs(view) : 0);
  if (isPrimaryUnreachable(view, rule, nowMs) && canReplacePrimary(view, rule, nowMs)) {
    const cause = `the primary ${rule.primary} did not respond for ${formatMeasuredDuration(primarySilentMs)}, and no replica could connect to it`;
    // Act at once. Members normally take turns to start an election, but the unreachable primary still counts as live,
    // so the replicas would waste time waiting for its turn to pass.
    return { trigger: 'primary-lost', noticedMs: primarySilentMs, actionableAtMs: Number.NEGATIVE_INFINITY, cause };
  }
  if (primarySilentMs > leaseWithMarginMs) {
    const vetoingReplica = findVetoingReplica(view, rule, nowMs);
    if (vetoingReplica !== null) return null;
    return {
      trigger: 'primary-lost',
      noticedMs: primarySilentMs,
      actionableAtMs: view.storeSyncedAtMs - primarySilentMs + leaseWithMarginMs,
      cause: `the primary ${rule.primary} did not respond for ${formatMeasuredDuration(primarySilentMs)}, and no replica received WAL from it`,
    };
  }
  if (!isMemberLive(view, rule.primary, nowMs)) return null;
  if (getActivePrimary(getMemberReport(view, rule.primary), rule)) return detectPartitionFailure(view, rule, nowMs);
  const server = getMemberReport(view, rule.primary)?.server;
  if (server?.kind === 'failing' && isDiskFailoverDelayed(view, server.forMs, nowMs)) return null;
  return detectInactivePrimary(view, rule, nowMs);
}

/**
 * Returns how long the primary's agent may send no report. A primary whose port accepts connections gets more time when
 * the replicas' veto is unreliable: during a promotion none streams, and on an overloaded machine keepalives are late.
 */
function getSilenceTimeoutMs(view: AgentView, rule: QuorumRule): number {
  const { leaseMs, electionTimeoutMs } = view.config;
  const { lost = [], refused = [] } = getLocalMemberReport(view)?.sight ?? {};
  const isOverloaded = [view.self, rule.primary].some(id => getMemberReport(view, id)?.isOverloaded);
  if ((rule.established && !isOverloaded) || [...lost, ...refused].includes(rule.primary)) return leaseMs;
  return withElectionBackoff(rule, Math.max(leaseMs, electionTimeoutMs * (isOverloaded ? 2 : 1)));
}

/**
 * Detects a primary whose agent is live, but whose server has not worked as the primary for too long. The agent of a
 * failed server normally starts an election itself, before this timeout. A server that has not failed is starting or
 * being promoted, which may take any time as long as it makes progress.
 */
function detectInactivePrimary(view: AgentView, rule: QuorumRule, nowMs: number): PrimaryFailure | null {
  const { config, local } = view;
  const { server, noProgressMs = Number.POSITIVE_INFINITY } = getMemberReport(view, rule.primary)!;
  const inactiveMs = nowMs - Math.max(local.observed.primaryActiveAtMs, local.observed.ruleAtMs, local.startedAtMs);
  const hasFailed =
    server.kind === 'absent' ||
    (server.kind === 'stopped' && server.crashed) ||
    ('forMs' in server && server.forMs >= withElectionBackoff(rule, config.hangTimeoutMs));
  // `noProgressMs` is weighted time, so it decides but is not shown.
  const stalledMs = Math.min(inactiveMs, noProgressMs);
  const multiplier = hasFailed && canReplacePrimary(view, rule, nowMs) ? 1 : NO_PROGRESS_TIMEOUT_MULTIPLIER;
  const timeoutMs =
    withElectionBackoff(rule, config.electionTimeoutMs * multiplier) + (hasFailed ? 0 : getViewWaitMs(view, rule));
  if (stalledMs < timeoutMs) return null;
  return {
    trigger: rule.established ? 'primary-unresponsive' : 'election-stalled',
    noticedMs: inactiveMs,
    actionableAtMs: nowMs - stalledMs + timeoutMs,
    cause: `PostgreSQL on ${rule.primary} did not work as the primary for ${formatMeasuredDuration(inactiveMs)}${hasFailed ? '' : ', and had stopped making progress'}`,
  };
}

/** Detects a healthy primary that is partitioned from its synchronous standbys. */
function detectPartitionFailure(view: AgentView, rule: QuorumRule, nowMs: number): PrimaryFailure | null {
  const partition = detectPartitionedPrimary(view, rule, nowMs);
  if (partition === null) return null;
  const { cutOffReplicas, silentMs } = partition;
  return {
    trigger: 'primary-unheard',
    noticedMs: silentMs,
    actionableAtMs: nowMs - silentMs + view.config.streamVetoMs,
    cause: `the network cut the primary ${rule.primary} off from its synchronous standbys (${cutOffReplicas.join(', ')}) for ${formatMeasuredDuration(silentMs)}, so that it could not commit`,
  };
}

/**
 * Returns true if only the replicas' veto keeps the primary in its role, and it could be replaced without its agent.
 * With `acks` 0 it cannot, because only that agent stops its commits.
 */
export function isPrimaryAgentSilent(view: AgentView, rule: QuorumRule): boolean {
  return rule.acks > 0 && msSinceTwoWayStoreContact(view, rule.primary) > view.config.leaseMs;
}

/**
 * Returns a replica that vetoes the failover, or null. A live replica vetoes if it recently received a message from
 * this term's primary, which proves that PostgreSQL is still running even if the primary's agent is not.
 *
 * Three kinds of replica cannot veto:
 * 1. A replica on an older timeline. It may be streaming from a member that was elected but never promoted.
 * 2. A replica that cannot connect to the primary, if the primary has also been out of contact with the store for
 *    `streamVetoMs`. This indicates a one-way partition, in which the primary still sends keepalives but receives
 *    nothing.
 * 3. A replica whose test commit on the primary hangs. A primary sends keepalives even when its disk is dead.
 */
function findVetoingReplica(view: AgentView, rule: QuorumRule, nowMs: number): string | null {
  const isPrimaryOutOfContact =
    rule.acks > 0 && msSinceTwoWayStoreContact(view, rule.primary) >= view.config.streamVetoMs;
  for (const [id, member] of Object.entries(view.members)) {
    if (isPrimaryOutOfContact && member.report.sight?.lost.includes(rule.primary)) continue;
    if (rule.acks > 0 && member.report.primaryCommitHangs) continue;
    const { server } = member.report;
    if (server.kind !== 'replica' || !server.receiver?.streaming || !isMemberLive(view, id, nowMs)) continue;
    if (parseReplicaApplicationName(server.followsAs ?? '')?.term !== rule.term || server.timeline < rule.timeline)
      continue;
    const arrivedAtMs = member.lastSeenAtMs - (member.report.idleExtensionMs ?? 0);
    if (server.receiver.lastMessageAgeMs + Math.max(0, nowMs - arrivedAtMs) < view.config.streamVetoMs) return id;
  }
  return null;
}

/**
 * Returns the decision to start an election if this member's promotion has stalled. Unlike the other members, this one
 * does so even if no replica can take over: the election restarts its server, and doubles the timeout.
 */
export function decideElectionIfPromotionStalled(
  view: AgentView,
  rule: QuorumRule,
  nowMs: number,
): readonly AgentDecision[] {
  const failure =
    getLocalMemberReport(view)?.operation?.kind === 'promoting' ? detectInactivePrimary(view, rule, nowMs) : null;
  return failure === null ? [] : [decideToStartElection(view, failure.trigger, failure.noticedMs, failure.cause)];
}
