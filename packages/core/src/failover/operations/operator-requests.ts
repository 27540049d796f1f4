// Carries out or refuses an operator request: a switchover, a forced failover or a restart. The request is the `intent`
// in the cluster state, and stays there until it has succeeded or an agent rejects it. A request is valid only in the
// term (election epoch) in which it was made. The current term and its primary are in the state's `rule`.

import {
  formatLsn,
  type PendingOperatorRequest,
  type PrimaryServerReport,
  type QuorumRule,
  type ServerReport,
} from '../../cluster/index.ts';
import { decideToStartElection } from '../election/triggers.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  createStateChangeDecision,
  getLiveReports,
  getRequestedPrimary,
  hasStaggerDelayElapsed,
  listPotentialVoters,
} from '../model/view-queries.ts';
import { checkFailover, checkSwitchover } from './primary-change.ts';
import { decideRestartOnPrimary } from './restart-request.ts';

/** Returns the decision to remove the pending request from the cluster state without carrying it out. */
export function rejectOperatorRequest(
  view: AgentView,
  reason: string,
  inputs: AgentDecision['inputs'] = {},
): AgentDecision {
  const { intent } = view.state;
  return createStateChangeDecision({ ...view.state, intent: null }, reason, {
    intent: intent?.kind ?? null,
    to: getRequestedPrimary(intent),
    ...inputs,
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
        `The ${intent.kind} is refused, because the primary has changed since it was requested. Nothing was changed.`,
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
  const check = checkSwitchover(view.state, rule, server, getLiveReports(view, nowMs), intent.to);
  if (check.kind === 'refused') return [rejectOperatorRequest(view, `${check.reason} Nothing was changed.`)];
  const { unloggedData } = view.local;
  if (unloggedData !== undefined)
    return [
      rejectOperatorRequest(
        view,
        `Switchover refused: it would empty unlogged tables that are new, or were not found before: ${unloggedData}. Run the command again, or see --accept-data-loss.`,
        { namesObjects: true },
      ),
    ];
  const { target } = check;
  const waitedMs = nowMs - view.local.observed.intentAtMs;
  const { drainTimeoutMs } = view.config;
  if (!view.local.routersDrained && waitedMs < drainTimeoutMs) return [];
  const reason = `Switchover to ${target}: ${view.local.routersDrained ? 'no transaction is open' : 'open transactions have run out of time'}; shut down cleanly.`;
  return [
    createDecision(
      { kind: 'shutdown', timeoutMs: drainTimeoutMs, ...(intent.keepsUnloggedData && { unlessUnloggedData: true }) },
      reason,
      { target, waitedMs: Math.round(waitedMs) },
    ),
  ];
}

/**
 * Returns the decision to start the election after the primary has shut down for a switchover, or to cancel the
 * switchover if the target is no longer live. The election ensures that the winner has the primary's last WAL record.
 * Returns null if no switchover is pending.
 */
export function startSwitchoverElection(
  view: AgentView,
  rule: QuorumRule,
  { cleanShutdown, timeline, checkpointLsn }: Extract<ServerReport, { kind: 'stopped' }>,
  nowMs: number,
): AgentDecision | null {
  const { intent } = view.state;
  if (intent?.kind !== 'switchover' || intent.fromTerm !== rule.term) return null;
  const target = intent.to ?? listPotentialVoters(view, rule, nowMs)[0];
  if (target === undefined || !listPotentialVoters(view, rule, nowMs).includes(target))
    return rejectOperatorRequest(
      view,
      `The switchover is cancelled, because ${target === undefined ? 'no replica answers' : `${target} no longer answers`}. ${view.self} stays the primary.`,
    );
  const shutdownMs = nowMs - view.local.observed.intentAtMs;
  const details = cleanShutdown ? { shutdownCheckpoint: { timeline, lsn: formatLsn(checkpointLsn) } } : {};
  return decideToStartElection(
    view,
    'switchover',
    shutdownMs,
    `an operator asked to make ${target} the primary`,
    details,
  );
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
  const check = checkFailover(view.state, rule, getLiveReports(view, nowMs), intent);
  if (check.kind !== 'allowed') return [rejectOperatorRequest(view, `${check.reason} Nothing was changed.`)];
  return [
    decideToStartElection(
      view,
      'operator',
      0,
      `an operator forced it${intent.acceptDataLoss ? ' with --accept-data-loss' : ''}`,
    ),
  ];
}
