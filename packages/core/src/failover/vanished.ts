import type { MemberId, Rule } from '../cluster/index.ts';
import { absenceMs, isLive, leadingServer, reportOf } from './facts.ts';
import { lookoutTimes } from './sight.ts';
import type { View } from './view.ts';

/**
 * Whether the primary is gone by so much evidence that nobody need wait for its lease: it has missed a report in the middle of its work, and every replica of its cohort has
 * tried to connect to it, in vain. A machine that is only starved gives no such evidence, since its kernel takes connections for it.
 *
 * Never without acks: there the lease is what keeps the old primary from acknowledging.
 */
export function hasVanished(view: View, rule: Rule, nowMs: number): boolean {
  if (!rule.established || rule.acks === 0 || view.state.intent !== null) return false;
  if (absenceMs(view, rule.primary) < lookoutTimes(view.config).overdueMs) return false;
  const last = reportOf(view, rule.primary);
  if (leadingServer(last, rule) === null || last?.operation !== null) return false;
  if (!rule.cohort.every(id => isLive(view, id, nowMs) && findsNothing(view, id, rule.primary))) return false;
  return !Object.keys(view.members).some(id => isLive(view, id, nowMs) && mayHear(view, id, rule.primary));
}

/** A replica outside the cohort, too, may be the one that still has a way to the primary. */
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
  // A cut that is older than the missed report is another matter (unheard.ts), and who reaches nobody may be cut off itself.
  const beganWithIt = silentMs >= lookoutTimes(view.config).overdueMs && silentMs <= absenceMs(view, primary) + view.config.streamVetoMs;
  return lost.includes(primary) && beganWithIt && reached.length > 0;
}
