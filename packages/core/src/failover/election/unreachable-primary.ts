// Detects a primary whose machine has gone down, so that a failover can start before its lease expires. The evidence is
// the replicas' connection probes, which they publish in the `sight` field of their reports.

import type { MemberId, QuorumRule } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getActivePrimary, getMemberReport, isMemberLive, msSinceTwoWayStoreContact } from '../model/view-queries.ts';
import { computePeerProbeTimings } from './reachability.ts';

/**
 * Returns true if the primary missed a report during normal operation, and every member of its cohort (the synchronous
 * standbys) has tried and failed to connect to it. A machine that is merely overloaded does not meet this test, because
 * its kernel still accepts connections.
 *
 * Always false if commits need no acknowledgement (`rule.acks` is 0), because only the expiry of its lease then stops
 * the old primary from acknowledging commits.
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
  return !report.sight?.lost.includes(primary) && !report.sight?.refused?.includes(primary);
}

function hasFailedToReachPrimary(view: AgentView, id: MemberId, primary: MemberId): boolean {
  const report = getMemberReport(view, id);
  if (report?.server.kind !== 'replica' || !report.sight) return false;
  const { lost, refused = [], reached, silentMs } = report.sight;
  if (refused.includes(primary)) return !report.server.receiver?.streaming;
  // The silence must have begun at about the time of the missed report; an older partition is handled in
  // `partitioned-primary.ts`. The replica must also reach at least one other member, or it may be the one that is
  // isolated.
  const coincidesWithMissedReport =
    silentMs >= computePeerProbeTimings(view.config).reportOverdueMs &&
    silentMs <= msSinceTwoWayStoreContact(view, primary) + view.config.streamVetoMs;
  return lost.includes(primary) && coincidesWithMissedReport && reached.length > 0;
}
