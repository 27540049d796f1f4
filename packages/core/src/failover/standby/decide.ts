// Decides the next actions for a member of a standby cluster. Such a cluster replicates another cluster, called the
// source. One member, the standby leader, streams from the source, and the other members stream from the leader.
//
// In the cluster state, `rule.primary` names the standby leader, and `intent` is a pending operator request. Each
// change of leader starts a new term (epoch).
//
// No server is promoted here. Promoting the cluster removes `standby` from the state, and an ordinary election follows.

import { formatMeasuredDuration } from '../../cluster/duration.ts';
import { type MemberReport, type QuorumRule, type ServerReport } from '../../cluster/index.ts';
import { describePromise } from '../../cluster/wording/protocol-steps.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  describeUnresponsiveness,
  getHighestTerm,
  getLocalMemberReport,
  getMemberReport,
  hasRepairBackoffElapsed,
  hasStaggerDelayElapsed,
  isDiskFull,
  isMemberLive,
  msSinceLastReport,
} from '../model/view-queries.ts';
import { rejectOperatorRequest } from '../operations/operator-requests.ts';
import { removeDepartedMember } from '../primary/running-primary.ts';
import { decideReplicaAlarms } from '../replication/follow.ts';
import { removeOrphanedSlotCopies } from '../replication/logical-slots.ts';
import { reconcileSlots } from '../replication/slots.ts';
import { followSourceConfiguration } from './configuration.ts';
import { followStandbyLeader } from './follower.ts';
import { decideToStreamFromSource, recordUnfollowedServer } from './leader.ts';
import { chooseNextStandbyLeader, decideToChangeStandbyLeader } from './succession.ts';

/**
 * A standby leader is replaced if it receives nothing from the source for `replicaTimeoutMs` multiplied by this number,
 * and another member can reach the source.
 */
const SOURCE_UNREACHABLE_TIMEOUT_MULTIPLIER = 3;

/** Returns what a member of a standby cluster should do next. `decideNextActions` delegates to this function. */
export function decideStandbyClusterActions(
  view: AgentView,
  rule: QuorumRule,
  nowMs: number,
): readonly AgentDecision[] {
  const safetyDecisions = decideStandbySafetyActions(view, rule);
  if (view.local.busy || safetyDecisions.length > 0) return safetyDecisions;
  const { intent } = view.state;
  const isLeader = rule.primary === view.self;
  if (intent !== null && isLeader)
    return [rejectOperatorRequest(view, `The ${intent.kind} is refused: this is a standby cluster.`)];
  if (!isLeader && view.state.members[view.self]?.lifecycle === 'leaving')
    return [createDecision({ kind: 'leave' }, 'It was asked to leave, and does not lead.')];
  const diskAlarms = isDiskFull(getLocalMemberReport(view)) ? [createAlarmDecision('replica-disk-full')] : [];
  return [
    ...diskAlarms,
    ...(isLeader ? decideAsLeader(view, rule, nowMs) : decideAsFollower(view, rule, nowMs)),
    ...decideReplicaAlarms(view),
  ];
}

function decideStandbySafetyActions(view: AgentView, rule: QuorumRule): readonly AgentDecision[] {
  const highestTerm = getHighestTerm(view.state);
  const decisions: AgentDecision[] = [];
  if (highestTerm > view.local.promisedTerm)
    decisions.push(createDecision({ kind: 'promise', term: highestTerm }, describePromise(highestTerm)));
  const server = getLocalMemberReport(view)?.server;
  const reason = server === undefined ? null : findFenceReason(view, server);
  if (reason !== null) decisions.push(createDecision({ kind: 'fence' }, reason, { ruleTerm: rule.term }));
  else if (server?.kind === 'primary' && !view.local.busy)
    decisions.push(
      createDecision(
        { kind: 'shutdown', timeoutMs: view.config.drainTimeoutMs },
        'This cluster became a standby: its primary shuts down cleanly.',
      ),
    );
  return decisions;
}

function findFenceReason({ config }: AgentView, server: ServerReport): string | null {
  if (server.kind === 'failing' && server.was === 'primary')
    return 'This cluster became a standby, and the disk of its primary fails.';
  if (server.kind !== 'unresponsive') return null;
  const timeoutMs =
    server.was === 'primary' ? config.hangTimeoutMs : Math.max(config.hangTimeoutMs, config.replicaTimeoutMs);
  return server.forMs >= timeoutMs
    ? `It ${describeUnresponsiveness(server, 'did not answer')}, and is restarted.`
    : null;
}

function decideAsLeader(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view)!;
  const { server } = report;
  const problem = describeLeaderProblem(report);
  const successor = problem === null ? null : chooseNextStandbyLeader(view, rule, nowMs);
  if (successor !== null) return [decideToChangeStandbyLeader(view, successor, `${view.self} ${problem}`)];
  return [
    ...decideToStreamFromSource(view, rule, server, nowMs),
    ...[
      ...removeDepartedMember(view, rule),
      ...recordUnfollowedServer(view, server),
      ...followSourceConfiguration(view),
    ].slice(0, 1),
    ...reconcileSlots(view),
    ...removeOrphanedSlotCopies(view),
  ];
}

function describeLeaderProblem(report: MemberReport): string | null {
  if (isDiskFull(report)) return 'has a full disk';
  const { server } = report;
  switch (server.kind) {
    case 'absent':
      return 'has no data';
    case 'stopped':
      return 'does not run';
    case 'unresponsive':
      return 'does not answer';
    case 'failing':
      return 'has a failing disk';
    case 'starting':
    case 'primary':
    case 'replica':
      return null;
    default:
      return server satisfies never;
  }
}

function decideAsFollower(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  return [
    ...replaceLeaderIfFailed(view, rule, nowMs),
    ...followStandbyLeader(view, rule, nowMs),
    ...reconcileSlots(view),
    ...removeOrphanedSlotCopies(view),
  ];
}

/**
 * Returns the decision to make the most advanced replica the standby leader if the current leader is lost, or has
 * failed without stepping down. Returns an alarm if the leader is lost and no replica can replace it.
 */
function replaceLeaderIfFailed(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const failure = detectLeaderFailure(view, rule, nowMs);
  if (failure === null) return [];
  const successor = chooseNextStandbyLeader(view, rule, nowMs);
  if (successor === null)
    return isMemberLive(view, rule.primary, nowMs)
      ? []
      : [createAlarmDecision('standby-leader-missing', { leader: rule.primary })];
  if (!hasStaggerDelayElapsed(view, failure.sinceMs, nowMs, successor)) return [];
  return [decideToChangeStandbyLeader(view, successor, failure.reason)];
}

function detectLeaderFailure(
  view: AgentView,
  rule: QuorumRule,
  nowMs: number,
): { readonly sinceMs: number; readonly reason: string } | null {
  const { config, local } = view;
  const leader = rule.primary;
  const silentMs = msSinceLastReport(view, leader);
  if (silentMs > config.leaseMs)
    return {
      sinceMs: view.storeSyncedAtMs - silentMs + config.leaseMs,
      reason: `${leader} has not responded for ${formatMeasuredDuration(silentMs)}`,
    };
  const termSeenAtMs = Math.max(local.observed.ruleAtMs, local.startedAtMs);
  const report = getMemberReport(view, leader);
  if (view.state.members[leader]?.lifecycle !== 'member')
    return { sinceMs: termSeenAtMs, reason: `${leader} is being removed` };
  if (report?.isUnreadable) return null;
  const downMs = nowMs - Math.max(local.observed.primaryActiveAtMs, termSeenAtMs);
  if (report?.server.kind !== 'replica' && downMs >= config.electionTimeoutMs)
    return {
      sinceMs: nowMs - downMs + config.electionTimeoutMs,
      reason: `${leader} has not run for ${formatMeasuredDuration(downMs)}`,
    };
  const withoutWalMs = nowMs - Math.max(local.lastStreamedAtMs[leader] ?? 0, termSeenAtMs);
  const isLeaderCutOffFromSource =
    report?.source?.servers.length === 0 && (local.sourceCluster?.servers.length ?? 0) > 0;
  const timeoutMs = SOURCE_UNREACHABLE_TIMEOUT_MULTIPLIER * config.replicaTimeoutMs;
  if (isLeaderCutOffFromSource && withoutWalMs >= timeoutMs && hasRepairBackoffElapsed(view, nowMs))
    return { sinceMs: nowMs - withoutWalMs + timeoutMs, reason: `${leader} does not reach the source, and others do` };
  return null;
}
