// Detects a primary whose machine has gone down, so that a failover can start before its lease expires.

import type { MemberId, ReplicationRule } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getActivePrimary, getMemberReport, isMemberLive, msSinceLastParticipation } from '../model/view-queries.ts';
import { computePeerProbeTimings } from './reachability.ts';

/**
 * Returns true if the primary missed a report during normal operation, and every cohort member has tried and failed to
 * connect to it. A machine that is merely overloaded does not meet this test, because its kernel still accepts
 * connections.
 *
 * Always false with `acks` 0, where only the lease stops the old primary from acknowledging commits.
 */
export function isPrimaryUnreachable(view: AgentView, rule: ReplicationRule, nowMs: number): boolean {
  if (!rule.established || rule.acks === 0 || view.state.intent !== null) return false;
  if (msSinceLastParticipation(view, rule.primary) < computePeerProbeTimings(view.config).overdueMs) return false;
  const lastReport = getMemberReport(view, rule.primary);
  if (getActivePrimary(lastReport, rule) === null || lastReport?.operation !== null) return false;
  if (!rule.cohort.every(id => isMemberLive(view, id, nowMs) && hasFailedToReachPrimary(view, id, rule.primary)))
    return false;
  return !Object.keys(view.members).some(
    id => isMemberLive(view, id, nowMs) && mayStillReachPrimary(view, id, rule.primary),
  );
}

/** Any streaming replica may still reach the primary, including one outside the cohort. */
function mayStillReachPrimary(view: AgentView, id: MemberId, primary: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return !report.sight?.lost.includes(primary) && !report.sight?.refused?.includes(primary);
}

function hasFailedToReachPrimary(view: AgentView, id: MemberId, primary: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report?.server.kind !== 'replica' || !report.sight) return false;
  const { lost, refused = [], reached, silentMs } = report.sight;
  if (refused.includes(primary)) return !report.server.receiver?.streaming;
  // A partition that began before the missed report is handled in `partitioned-primary.ts`. A replica that reaches no
  // member at all may be isolated itself.
  const coincidesWithMissedReport =
    silentMs >= computePeerProbeTimings(view.config).overdueMs &&
    silentMs <= msSinceLastParticipation(view, primary) + view.config.streamVetoMs;
  return lost.includes(primary) && coincidesWithMissedReport && reached.length > 0;
}
