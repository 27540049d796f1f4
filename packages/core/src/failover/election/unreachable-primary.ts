// Detects a primary whose machine has gone down, so that a failover can start before the primary's lease expires. The
// evidence comes from connection probes, whose results each replica publishes in the `sight` field of its report.
//
// In the cluster state, `rule` names the primary and its cohort (the synchronous standbys), and is `established` once
// the last failover has completed. `intent` is a pending operator request.

import type { MemberId, QuorumRule } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getActivePrimary, getMemberReport, isMemberLive, msSinceTwoWayStoreContact } from '../model/view-queries.ts';
import { computePeerProbeTimings } from './reachability.ts';

/**
 * Returns true if all of the following hold:
 *
 * - The primary's next report is overdue. Its last report showed it as the active primary, with no operation running.
 * - Every cohort member has tried and failed to connect to the primary.
 * - No other replica may still be streaming from the primary.
 *
 * A machine that is merely overloaded does not meet this test, because its kernel still accepts connections.
 *
 * Always false during a failover or an operator request. Also false if commits need no acknowledgement (`rule.acks` is
 * 0), because the old primary could then keep acknowledging commits until its lease expires.
 */
export function isPrimaryUnreachable(view: AgentView, rule: QuorumRule, nowMs: number): boolean {
  if (!rule.established || rule.acks === 0 || view.state.intent !== null) return false;
  if (msSinceTwoWayStoreContact(view, rule.primary) < computePeerProbeTimings(view.config).reportOverdueMs)
    return false;
  const lastReport = getMemberReport(view, rule.primary);
  if (getActivePrimary(lastReport, rule) === null || lastReport?.operation !== null) return false;
  if (!rule.cohort.every(id => isMemberLive(view, id, nowMs) && hasFailedToReachPrimary(view, id, rule.primary)))
    return false;
  return !Object.keys(view.members).some(
    id => isMemberLive(view, id, nowMs) && mayStillReachPrimary(view, id, rule.primary),
  );
}

/**
 * Returns true if the member is a streaming replica that has not reported a failed probe of the primary. Replicas
 * outside the cohort count too.
 */
function mayStillReachPrimary(view: AgentView, id: MemberId, primary: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return !report.sight?.lost.includes(primary) && !report.sight?.refused.includes(primary);
}

function hasFailedToReachPrimary(view: AgentView, id: MemberId, primary: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report?.server.kind !== 'replica' || !report.sight) return false;
  const { lost, refused, reached, silentMs } = report.sight;
  if (refused.includes(primary)) return !report.server.receiver?.streaming;
  // The replica must have stopped receiving from the primary at about the time when the primary stopped reporting. An
  // older partition is handled in `partitioned-primary.ts`. The replica must also reach at least one other member,
  // because a replica that reaches no member may itself be the one that is cut off.
  const coincidesWithMissedReport =
    silentMs >= computePeerProbeTimings(view.config).reportOverdueMs &&
    silentMs <= msSinceTwoWayStoreContact(view, primary) + view.config.streamVetoMs;
  return lost.includes(primary) && coincidesWithMissedReport && reached.length > 0;
}
