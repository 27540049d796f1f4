// The two safeguards against split brain. They take priority over all other actions and need no agreement from other
// members.
// - Promise: when a new term (election epoch) is proposed, the member records on disk that it will reject WAL from the
//   primaries of older terms.
// - Fence: the agent kills a server that must not keep running.
//
// The `rule` in the cluster state names the current primary, and `rule.acks` is the number of replicas that must
// acknowledge each commit.

import type { ClusterState, MemberReport, QuorumRule, ServerReport } from '../../cluster/index.ts';
import { describePromise } from '../../cluster/wording/protocol-steps.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  describeUnresponsiveness,
  getHighestTerm,
  getLocalMemberReport,
  isElectionInProgress,
} from '../model/view-queries.ts';

/**
 * Returns the `promise` and `fence` actions that are needed now. The agent performs them even while it is busy with
 * another operation.
 */
export function decideSplitBrainSafeguards(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const highestTerm = getHighestTerm(view.state);
  const decisions: AgentDecision[] = [];
  if (highestTerm > view.local.promisedTerm)
    decisions.push(
      createDecision({ kind: 'promise', term: highestTerm }, describePromise(highestTerm), {
        promisedTerm: view.local.promisedTerm,
        askedTerm: highestTerm,
      }),
    );
  const reason = findFenceReason(view, nowMs);
  if (reason !== null)
    decisions.push(
      createDecision({ kind: 'fence' }, reason, {
        ruleTerm: view.state.rule?.term ?? null,
        promisedTerm: view.local.promisedTerm,
        askedTerm: highestTerm,
      }),
    );
  return decisions;
}

function findFenceReason(view: AgentView, nowMs: number): string | null {
  const rule = view.state.rule;
  const { server, operation } = getLocalMemberReport(view) ?? {};
  if (rule === null || server === undefined) return null;
  // A promotion cannot be cancelled in any other way, and the member cannot vote while it may still take effect.
  if (operation?.kind === 'promoting')
    return (
      findStalePrimaryFenceReason(view, rule) ??
      (server.kind === 'primary' ? findExpiredLeaseFenceReason(view, rule, nowMs) : null)
    );
  switch (server.kind) {
    case 'absent':
    case 'stopped':
    case 'replica':
      return null;
    case 'starting':
      return rule.primary === view.self ? findExpiredLeaseFenceReason(view, rule, nowMs) : null;
    case 'primary':
      if (rule.primary === view.self && server.timeline !== rule.timeline)
        return `It was writing timeline ${server.timeline}, but the primary must be on timeline ${rule.timeline}.`;
      return findStalePrimaryFenceReason(view, rule) ?? findExpiredLeaseFenceReason(view, rule, nowMs);
    case 'unresponsive':
      if (server.was === 'replica') return findHungReplicaFenceReason(view, rule, server);
      return findStalePrimaryFenceReason(view, rule) ?? findExpiredLeaseFenceReason(view, rule, nowMs);
    case 'failing':
      return server.was === 'primary'
        ? (findStalePrimaryFenceReason(view, rule) ?? findExpiredLeaseFenceReason(view, rule, nowMs))
        : null;
    default:
      return server satisfies never;
  }
}

/**
 * Returns the reason to kill and restart a hung replica, or null to keep waiting. During an election the replica's vote
 * is needed, so the timeout is the same as for a primary. At other times the timeout is longer, because the replica may
 * still be streaming and acknowledging commits, and a restart would cost more than waiting.
 */
function findHungReplicaFenceReason(
  view: AgentView,
  rule: QuorumRule,
  hang: Extract<ServerReport, { kind: 'unresponsive' }>,
): string | null {
  const { hangTimeoutMs, replicaTimeoutMs } = view.config;
  const timeoutMs = getHighestTerm(view.state) > rule.term ? hangTimeoutMs : Math.max(hangTimeoutMs, replicaTimeoutMs);
  return hang.forMs >= timeoutMs
    ? `This replica ${describeUnresponsiveness(hang, 'did not answer')}, and is restarted.`
    : null;
}

/**
 * Returns the reason to fence a server that runs as a primary, if another member is the primary now or a higher term
 * has been proposed. Otherwise returns null.
 */
function findStalePrimaryFenceReason(view: AgentView, rule: QuorumRule): string | null {
  const highestTerm = Math.max(getHighestTerm(view.state), view.local.promisedTerm);
  if (highestTerm > rule.term) return 'It is being replaced as the primary, and must accept no more writes.';
  return rule.primary === view.self
    ? null
    : `It was still running as a primary, although ${rule.primary} is the primary now.`;
}

/**
 * Returns the reason to fence the primary if its lease has expired, or null. With `acks` 0 a primary commits without
 * any replica, so only the lease prevents split brain.
 */
function findExpiredLeaseFenceReason(view: AgentView, rule: QuorumRule, nowMs: number): string | null {
  return isPrimaryLeaseValid(view, rule, nowMs)
    ? null
    : 'This primary has no synchronous standby and lost contact with the rest of the cluster, which may promote another server. Two primaries must never accept writes.';
}

/**
 * Returns true if the primary needs no lease or its lease has not expired. The lease is the time for which the primary
 * may keep running after it sent its last renewal to the store (`leaseMs`). A lease is needed only if `acks` is 0 and
 * the cluster has other members.
 */
export function isPrimaryLeaseValid(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  if (rule.acks > 0) return true;
  const isOnlyMember = Object.keys(view.state.members).every(id => id === view.self);
  return isOnlyMember || nowMs - view.local.leaseRenewalSentAtMs <= view.config.leaseMs;
}

/**
 * Returns true if the agent should publish no report. Without synchronous standbys, an election needs the old primary's
 * vote or the expiry of its lease. A fenced primary whose disk fails cannot vote, so it stops renewing the lease.
 */
export function shouldLetLeaseExpire(state: ClusterState | null, report: MemberReport): boolean {
  if (state?.rule?.primary !== report.id || state.rule.acks > 0 || !isElectionInProgress(state)) return false;
  return report.diskFailure !== undefined && (report.postmasterPid === null || report.operation?.kind === 'stopping');
}
