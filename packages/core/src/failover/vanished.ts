// Detects a primary whose machine has gone down, so that a failover can start before its lease expires.

import type { MemberId, Rule } from '../cluster/index.ts';
import { absenceMs, isLive, leadingServer, reportOf } from './facts.ts';
import { lookoutTimes } from './sight.ts';
import type { View } from './view.ts';

/**
 * Returns true if the primary missed a report during normal operation, and every cohort member has tried and failed to connect to it. A machine that is merely overloaded does not meet this test, because its kernel still accepts connections.
 *
 * Always false with `acks` 0, where only the lease stops the old primary from acknowledging commits.
 */
export function hasVanished(view: View, rule: Rule, nowMs: number): boolean {
  if (!rule.established || rule.acks === 0 || view.state.intent !== null) return false;
  if (absenceMs(view, rule.primary) < lookoutTimes(view.config).overdueMs) return false;
  const last = reportOf(view, rule.primary);
  if (leadingServer(last, rule) === null || last?.operation !== null) return false;
  if (!rule.cohort.every(id => isLive(view, id, nowMs) && findsNothing(view, id, rule.primary))) return false;
  return !Object.keys(view.members).some(id => isLive(view, id, nowMs) && mayHear(view, id, rule.primary));
}

/** Any streaming replica may still reach the primary, including one outside the cohort. */
function mayHear(view: View, id: MemberId, primary: MemberId): boolean {
  const report = reportOf(view, id);
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return !report.sight?.lost.includes(primary) && !report.sight?.refused?.includes(primary);
}

function findsNothing(view: View, id: MemberId, primary: MemberId): boolean {
  const report = reportOf(view, id);
  if (report?.server.kind !== 'replica' || !report.sight) return false;
  const { lost, refused = [], reached, silentMs } = report.sight;
  if (refused.includes(primary)) return !report.server.receiver?.streaming;
  // A partition that began before the missed report is handled in `partitioned-primary.ts`. A replica that reaches no member at all may be isolated itself.
  const beganWithIt = silentMs >= lookoutTimes(view.config).overdueMs && silentMs <= absenceMs(view, primary) + view.config.streamVetoMs;
  return lost.includes(primary) && beganWithIt && reached.length > 0;
}
