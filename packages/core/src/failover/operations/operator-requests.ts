// Carries out or refuses an operator request: a switchover, a forced failover or a restart. The request is the `intent`
// in the cluster state, and stays there until it has succeeded or an agent rejects it. A request is valid only in the
// term (election epoch) in which it was made. The current term and its primary are in the state's `rule`.

import type { MemberId, PendingOperatorRequest, PrimaryServerReport, QuorumRule } from '../../cluster/index.ts';
import { lagBytes } from '../../cluster/index.ts';
import { decideToStartElection } from '../election/triggers.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  canReplacePrimary,
  createDecision,
  createStateChangeDecision,
  getMemberReport,
  getRequestedPrimary,
  hasStaggerDelayElapsed,
  isDiskFull,
  isMemberLive,
  listPotentialVoters,
} from '../model/view-queries.ts';
import { getStreamingMembers } from '../replication/cohort.ts';
import { filterSyncStandbysByZone } from '../replication/zones.ts';
import { decideRestartOnPrimary } from './restart-request.ts';

/**
 * The maximum lag of a switchover's target. With more lag the switchover is refused, because clients would have to wait
 * for the target to catch up.
 */
const MAX_SWITCHOVER_LAG_BYTES = 16 * 1024 * 1024;

/** Returns the decision to remove the pending request from the cluster state without carrying it out. */
export function rejectOperatorRequest(view: AgentView, reason: string): AgentDecision {
  const { intent } = view.state;
  return createStateChangeDecision({ ...view.state, intent: null }, reason, {
    intent: intent?.kind ?? null,
    to: getRequestedPrimary(intent),
  });
}

/** Handles the pending request, if any, on the agent of a running primary. */
export function handleOperatorRequest(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const { intent } = view.state;
  if (intent === null) return [];
  if (intent.fromTerm < rule.term)
    return [
      rejectOperatorRequest(
        view,
        `The ${intent.kind} was requested in term ${intent.fromTerm}, but the current term is ${rule.term}.`,
      ),
    ];
  switch (intent.kind) {
    case 'switchover':
      return handleSwitchoverRequest(view, rule, server, intent, nowMs);
    case 'failover':
      return handleFailoverRequest(view, rule, intent, nowMs);
    case 'restart':
      return decideRestartOnPrimary(view, intent, nowMs);
    default:
      // An unknown kind of request, written by a newer Understudy version. Leave the request for a member that supports
      // it.
      intent satisfies never;
      return [];
  }
}

type PendingSwitchover = Extract<PendingOperatorRequest, { kind: 'switchover' }>;

function handleSwitchoverRequest(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  intent: PendingSwitchover,
  nowMs: number,
): readonly AgentDecision[] {
  const target = intent.to ?? chooseSwitchoverTarget(view, rule, server, nowMs);
  const refusal =
    target === null ? 'no replica may take over now' : findSwitchoverBlocker(view, rule, server, target, nowMs);
  if (target === null || refusal !== null)
    return [rejectOperatorRequest(view, `Switchover refused: ${refusal}. Nothing was changed.`)];
  const waitedMs = nowMs - view.local.observed.intentAtMs;
  const { drainTimeoutMs } = view.config;
  if (!view.local.routersDrained && waitedMs < drainTimeoutMs) return [];
  const reason = `Switchover to ${target}: ${view.local.routersDrained ? 'no transaction is open' : 'open transactions have run out of time'}; shut down cleanly.`;
  return [
    createDecision({ kind: 'shutdown', timeoutMs: drainTimeoutMs }, reason, { target, waitedMs: Math.round(waitedMs) }),
  ];
}

/** Returns why `target` cannot take over without a delay or data loss, or null if it can. */
function findSwitchoverBlocker(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  target: MemberId,
  nowMs: number,
): string | null {
  const spec = view.state.members[target];
  if (spec === undefined) return `there is no member ${target}`;
  if (target === rule.primary) return `${target} is already the primary`;
  if (spec.applyDelayMs > 0) return `${target} is a delayed replica`;
  if (!canBecomePrimary(spec)) return `${target} is marked ${spec.nofailover ? 'nofailover' : 'leaving'}`;
  if (!isMemberLive(view, target, nowMs)) return `${target} does not answer`;
  if (isDiskFull(getMemberReport(view, target))) return `the disk of ${target} is full`;
  const walSender = getStreamingMembers(server, rule).get(target);
  if (walSender === undefined) return `${target} does not stream from the primary`;
  const behindBytes = lagBytes(server.flushLsn, walSender.flushLsn ?? 0n);
  if (behindBytes > MAX_SWITCHOVER_LAG_BYTES) return `${target} is ${behindBytes} bytes behind`;
  // The target must be in the cohort (the synchronous standbys), unless commits wait for no standby or the target's
  // zone excludes it from the cohort. A target from such a zone can safely take over, because it receives the primary's
  // last WAL record during the clean shutdown.
  const isZoneAllowedToAck = filterSyncStandbysByZone(view.state, rule.primary, [...rule.cohort, target]).includes(
    target,
  );
  if (rule.acks > 0 && isZoneAllowedToAck && !rule.cohort.includes(target)) return `${target} is not in the cohort`;
  return null;
}

function chooseSwitchoverTarget(
  view: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): MemberId | null {
  const eligible = Object.values(view.state.members).filter(
    spec => findSwitchoverBlocker(view, rule, server, spec.id, nowMs) === null,
  );
  return eligible.toSorted((a, b) => b.priority - a.priority || (a.id < b.id ? -1 : 1))[0]?.id ?? null;
}

/**
 * Returns the decision to start the election after the primary has shut down for a switchover, or to cancel the
 * switchover if the target is no longer live. The election ensures that the winner has the primary's last WAL record.
 * Returns null if no switchover is pending.
 */
export function startSwitchoverElection(view: AgentView, rule: QuorumRule, nowMs: number): AgentDecision | null {
  const { intent } = view.state;
  if (intent?.kind !== 'switchover' || intent.fromTerm !== rule.term) return null;
  const target = intent.to ?? listPotentialVoters(view, rule, nowMs)[0];
  if (target === undefined || !listPotentialVoters(view, rule, nowMs).includes(target))
    return rejectOperatorRequest(view, `Switchover cancelled: ${target ?? 'no replica'} no longer answers.`);
  return decideToStartElection(view, 'switchover', 0, `Switchover to ${target}: the primary is shut down.`);
}

/**
 * Handles a failover that an operator requested: starts an election if one could succeed, and otherwise rejects the
 * request. Any agent may do this.
 */
export function handleFailoverRequest(
  view: AgentView,
  rule: QuorumRule,
  intent: PendingOperatorRequest,
  nowMs: number,
): readonly AgentDecision[] {
  if (intent.kind !== 'failover' || intent.fromTerm !== rule.term) return [];
  if (!hasStaggerDelayElapsed(view, view.local.observed.intentAtMs, nowMs)) return [];
  const candidates = listPotentialVoters(view, rule, nowMs).filter(id => canBecomePrimary(view.state.members[id]));
  const isPossible = intent.acceptDataLoss ? candidates.length > 0 : canReplacePrimary(view, rule, nowMs);
  if (!isPossible) {
    const refusal = intent.acceptDataLoss
      ? 'no other member can become the primary'
      : 'too few members answer to be sure of every commit (see --accept-data-loss)';
    return [rejectOperatorRequest(view, `Failover refused: ${refusal}. Nothing was changed.`)];
  }
  return [
    decideToStartElection(
      view,
      'operator',
      0,
      `An operator requested a failover${intent.acceptDataLoss ? ' and accepted data loss' : ''}.`,
    ),
  ];
}
