// The entry point of the failover logic, comparable to Patroni's HA loop. `decideNextActions` keeps no state between
// calls, so it finds the next step from any situation, including one left by a crash. See docs/internals/failover.md.
//
// These fields of the cluster state are used here:
// - `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys). The term
//   is `established` once enough of the cohort has caught up with the newly promoted primary.
// - `intent` is a pending operator request.
// - `standby` is set if the whole cluster replicates another cluster.

import { isStoppedForUpgrade, type MemberReport, type MemberSpec, type QuorumRule } from '../cluster/index.ts';
import { bootstrapCluster } from './election/bootstrap.ts';
import { participateInElection } from './election/election.ts';
import { decideSplitBrainSafeguards } from './election/fencing.ts';
import { decideElectionIfPrimaryFailed, decideElectionIfPromotionStalled } from './election/triggers.ts';
import type { AgentDecision } from './model/action.ts';
import { createAlarmDecision } from './model/alarms.ts';
import type { AgentView } from './model/view.ts';
import {
  createDecision,
  getActivePrimary,
  getLocalMemberReport,
  hasForeignSystemId,
  isElectionInProgress,
  isMemberLive,
  NO_PROGRESS_TIMEOUT_MULTIPLIER,
} from './model/view-queries.ts';
import { handleFailoverRequest, rejectOperatorRequest } from './operations/operator-requests.ts';
import { decideRestartOnReplica } from './operations/restart-request.ts';
import { decideForElectedPrimary, handlePrimaryDiskFull } from './primary/become-primary.ts';
import { decideAsRunningPrimary } from './primary/running-primary.ts';
import { followPrimary } from './replication/follow.ts';
import { decideRestartForHotStandbySettings } from './replication/hot-standby-limits.ts';
import { reconcileAsyncStandbySlots, removeOrphanedSlotCopies } from './replication/logical-slots.ts';
import { recordProtectionGap } from './replication/protection.ts';
import { reconcileSlots } from './replication/slots.ts';
import { bootstrapStandbyCluster } from './standby/bootstrap.ts';
import { decideStandbyClusterActions } from './standby/decide.ts';

/**
 * Returns what this member should do next, as a pure function of the view and the monotonic clock.
 *
 * The agent executes the first decision that is not already in progress, observes the result, and calls this function
 * again. Alarms are not executed; an alarm stays active for as long as this function returns it. Every agent decides
 * independently, and compare-and-swap in the store resolves races between agents.
 */
export function decideNextActions(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const { upgrade } = view.state;
  if (report === null || isStoppedForUpgrade(upgrade)) return [];
  if (hasForeignSystemId(view.state, report))
    // During a step of an upgrade, the supervisor is about to replace the data.
    return upgrade?.done.includes(view.self) === false
      ? []
      : [createAlarmDecision('foreign-data', { systemId: report.systemId, expected: view.state.systemId })];
  if (view.state.paused !== null) return [...decideWhilePaused(view), ...recordProtectionGap(view)];
  const spec = view.state.members[view.self];
  if (spec === undefined) return decideLeave(view, 'It is not a member of this cluster.');
  const rule = view.state.rule;
  const isStandby = view.state.standby != null;
  if (rule === null)
    return view.local.busy ? [] : isStandby ? bootstrapStandbyCluster(view, nowMs) : bootstrapCluster(view, nowMs);
  const restartDecisions = decideRestartForHotStandbySettings(view, nowMs);
  if (isStandby) return restartDecisions.length > 0 ? restartDecisions : decideStandbyClusterActions(view, rule, nowMs);
  const safetyDecisions = decideSplitBrainSafeguards(view, nowMs);
  if (view.local.busy)
    return safetyDecisions.length > 0 ? safetyDecisions : decideElectionIfPromotionStalled(view, rule, nowMs);
  if (restartDecisions.length > 0) return [...safetyDecisions, ...restartDecisions];
  if (isElectionInProgress(view.state)) return [...safetyDecisions, ...participateInElection(view, rule, nowMs)];
  if (safetyDecisions.length > 0) return safetyDecisions;
  const steps =
    rule.primary === view.self
      ? [...recordProtectionGap(view), ...decideAsPrimary(view, report, rule, nowMs)]
      : decideAsReplica(view, spec, rule, nowMs);
  return hasStartStalled(view, report) ? [...steps, createAlarmDecision('start-stalled')] : steps;
}

/** A replica that is consistent, and accepts no connections only because of an open transaction, has not stalled. */
function hasStartStalled(view: AgentView, { server, noProgressMs = 0 }: MemberReport): boolean {
  const timeoutMs = NO_PROGRESS_TIMEOUT_MULTIPLIER * view.config.electionTimeoutMs;
  return server.kind === 'starting' && !server.closed && noProgressMs >= timeoutMs;
}

/**
 * While the cluster is paused, almost nothing happens automatically, and even a running election stops. An election can
 * safely stop at any step: members that have voted accept no WAL from the old primary, so a later election will find
 * every commit that the old primary can still acknowledge. Operator requests are refused, so that they do not take
 * effect unexpectedly on resume.
 *
 * The only automatic action is to fence (kill) a former primary that still runs without synchronous standbys. Such a
 * server could acknowledge commits on its own, which would be split brain.
 */
function decideWhilePaused(view: AgentView): readonly AgentDecision[] {
  const { rule, intent } = view.state;
  const server = getLocalMemberReport(view)?.server;
  if (rule !== null && rule.primary !== view.self && server?.kind === 'primary' && server.synchronousNames === '')
    return [
      createDecision(
        { kind: 'fence' },
        `It could still commit writes as a primary, although ${rule.primary} is the primary now.`,
      ),
    ];
  if (intent === null || view.local.busy || rule === null) return [];
  return [
    rejectOperatorRequest(view, `The ${intent.kind} is refused, because the cluster is paused. Nothing was changed.`),
  ];
}

function decideAsPrimary(
  view: AgentView,
  report: MemberReport,
  rule: QuorumRule,
  nowMs: number,
): readonly AgentDecision[] {
  const server = getActivePrimary(report, rule);
  if (server === null)
    return [
      ...decideOnFailoverRequest(view, rule, nowMs),
      ...decideForElectedPrimary(view, rule, report.server, nowMs),
    ];
  const diskFullDecision = handlePrimaryDiskFull(view, rule, nowMs);
  if (diskFullDecision?.action.kind === 'change-store') return [diskFullDecision];
  return [
    ...decideAsRunningPrimary(view, rule, server, nowMs),
    ...reconcileSlots(view),
    ...reconcileAsyncStandbySlots(view, rule, server, nowMs),
    ...(diskFullDecision === null ? [] : [diskFullDecision]),
  ];
}

function decideAsReplica(view: AgentView, spec: MemberSpec, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  if (spec.lifecycle === 'leaving' && rule.established && !rule.cohort.includes(view.self))
    return decideLeave(view, 'It was asked to leave and no longer counts.');
  return [
    ...decideOnFailoverRequest(view, rule, nowMs),
    ...decideRestartOnReplica(view, rule, nowMs),
    ...decideElectionIfPrimaryFailed(view, rule, nowMs),
    ...followPrimary(view, rule, nowMs),
    ...reconcileSlots(view),
    ...removeOrphanedSlotCopies(view),
  ];
}

/**
 * Returns the decisions for an operator's pending failover request, if there is one. Any member may handle the request,
 * without waiting for the primary's agent.
 */
function decideOnFailoverRequest(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const { intent } = view.state;
  if (intent === null || intent.kind !== 'failover') return [];
  if (intent.fromTerm < rule.term && !isMemberLive(view, rule.primary, nowMs)) return [];
  return handleFailoverRequest(view, rule, intent, nowMs);
}

function decideLeave(view: AgentView, reason: string): readonly AgentDecision[] {
  const kind = getLocalMemberReport(view)?.server.kind;
  if (view.local.busy || kind === 'absent' || kind === 'stopped') return [];
  return [createDecision({ kind: 'leave' }, reason)];
}
