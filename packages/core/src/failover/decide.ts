// The entry point of the failover logic, comparable to Patroni's HA loop. `decideNextActions` keeps no state between calls, so it finds the next step from any situation, including one left by a crash. See docs/internals/failover.md.
//
// In the cluster state, `rule` names the primary of the current term (election epoch) and its cohort (the synchronous standbys), and `intent` is a pending operator request.

import type { ReplicationRule } from '../cluster/index.ts';
import { bootstrapCluster } from './election/bootstrap.ts';
import { participateInElection } from './election/election.ts';
import { decidePromiseAndFence } from './election/fencing.ts';
import { monitorPrimary } from './election/triggers.ts';
import type { Decision } from './model/action.ts';
import { raiseAlarm } from './model/alarms.ts';
import type { AgentView } from './model/view.ts';
import {
  createDecision,
  getActivePrimary,
  getOwnReport,
  hasForeignSystemId,
  isElectionInProgress,
  isMemberLive,
} from './model/view-queries.ts';
import { dropIntent, handleFailoverIntent } from './operations/intents.ts';
import { decideRelease } from './operations/release.ts';
import { handleRestartOnReplica } from './operations/restart-intent.ts';
import { becomePrimary, handlePrimaryDiskFull } from './primary/become-primary.ts';
import { runAsPrimary } from './primary/running-primary.ts';
import { followPrimary } from './replication/follow.ts';
import { restartForHotStandbyLimits } from './replication/hot-standby-limits.ts';
import { reconcileSlots } from './replication/slots.ts';
import { bootstrapStandby } from './standby/bootstrap.ts';
import { decideStandby } from './standby/decide.ts';

/**
 * Returns what this member should do next, as a pure function of the view and the monotonic clock.
 *
 * The agent executes the first decision that is not already in progress, observes the result, and calls this function again. Alarms are not executed; they stay active for as long as they are returned. Every agent decides independently, and compare-and-swap in the store resolves any races between them.
 */
export function decide(view: AgentView, nowMs: number): readonly Decision[] {
  const report = getOwnReport(view);
  if (report === null) return [];
  if (hasForeignSystemId(view.state, report))
    return [raiseAlarm('foreign-data', { systemId: report.systemId, expected: view.state.systemId })];
  if (view.state.released !== undefined) return decideRelease(view, view.state.released);
  if (view.state.paused !== null) return decideWhilePaused(view);
  if (view.state.members[view.self] === undefined) return leaveCluster(view, 'It is not a member of this cluster.');
  const rule = view.state.rule;
  const isStandby = view.state.standby != null;
  if (rule === null)
    return view.local.busy ? [] : isStandby ? bootstrapStandby(view, nowMs) : bootstrapCluster(view, nowMs);
  const restart = restartForHotStandbyLimits(view, nowMs);
  if (isStandby) return restart.length > 0 ? restart : decideStandby(view, rule, nowMs);
  const safetyActions = decidePromiseAndFence(view, nowMs);
  if (view.local.busy) return safetyActions;
  if (restart.length > 0) return [...safetyActions, ...restart];
  if (isElectionInProgress(view.state)) return [...safetyActions, ...participateInElection(view, rule, nowMs)];
  if (safetyActions.length > 0) return safetyActions;
  return rule.primary === view.self ? decideAsPrimary(view, rule, nowMs) : decideAsReplica(view, rule, nowMs);
}

/**
 * While the cluster is paused, almost nothing happens automatically, and even a running election stops. Stopping it is safe at any step: members that have promised the new term (voted) accept no WAL from the old primary, so no commit can be acknowledged that a later election would miss. Operator requests are refused, so that they do not take effect unexpectedly on resume.
 *
 * The only automatic action is to fence (kill) a primary of an older term that has no synchronous standbys. It could otherwise acknowledge commits on its own, which would be split brain.
 */
function decideWhilePaused(view: AgentView): readonly Decision[] {
  const { rule, intent } = view.state;
  const server = getOwnReport(view)?.server;
  if (rule !== null && rule.primary !== view.self && server?.kind === 'primary' && server.synchronousNames === '')
    return [
      createDecision(
        { kind: 'fence' },
        `Member ${rule.primary} leads term ${rule.term}, and this primary has no synchronous replica.`,
      ),
    ];
  if (intent === null || view.local.busy || rule === null) return [];
  return [dropIntent(view, `The ${intent.kind} is refused: the cluster is paused.`)];
}

function decideAsPrimary(view: AgentView, rule: ReplicationRule, nowMs: number): readonly Decision[] {
  const report = getOwnReport(view)!;
  const server = getActivePrimary(report, rule);
  if (server === null)
    return [...handleRequestedFailover(view, rule, nowMs), ...becomePrimary(view, rule, report.server, nowMs)];
  const diskFull = handlePrimaryDiskFull(view, rule, nowMs);
  if (diskFull?.action.kind === 'change-store') return [diskFull];
  return [
    ...runAsPrimary(view, rule, server, nowMs),
    ...reconcileSlots(view, rule, nowMs),
    ...(diskFull === null ? [] : [diskFull]),
  ];
}

function decideAsReplica(view: AgentView, rule: ReplicationRule, nowMs: number): readonly Decision[] {
  const spec = view.state.members[view.self]!;
  if (spec.lifecycle === 'leaving' && rule.established && !rule.cohort.includes(view.self))
    return leaveCluster(view, 'It was asked to leave and no longer counts.');
  return [
    ...handleRequestedFailover(view, rule, nowMs),
    ...handleRestartOnReplica(view, rule, nowMs),
    ...monitorPrimary(view, rule, nowMs),
    ...followPrimary(view, rule, nowMs),
    ...reconcileSlots(view, rule, nowMs),
  ];
}

/** Any member handles a failover that an operator requested, without waiting for the primary's agent. */
function handleRequestedFailover(view: AgentView, rule: ReplicationRule, nowMs: number): readonly Decision[] {
  const { intent } = view.state;
  if (intent === null || intent.kind !== 'failover') return [];
  if (intent.fromTerm < rule.term && !isMemberLive(view, rule.primary, nowMs)) return [];
  return handleFailoverIntent(view, rule, intent, nowMs);
}

function leaveCluster(view: AgentView, reason: string): readonly Decision[] {
  const kind = getOwnReport(view)?.server.kind;
  if (view.local.busy || kind === 'absent' || kind === 'stopped') return [];
  return [createDecision({ kind: 'leave' }, reason)];
}
