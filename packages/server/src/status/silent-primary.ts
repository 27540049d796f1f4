// Finds a primary of which there is no sign of life. The topology keeps such a primary until an election begins, so
// that routers go on trying it, but the status claims only what is observed.

import { formatMeasuredDuration, isStoppedForUpgrade, parseReplicaApplicationName } from '@understudy/core/cluster';
import { isElectionInProgress } from '@understudy/core/failover';
import { hasLostStoreContact, isReportOutdated, type StatusInputs } from './status-inputs.ts';

/** Returns a clause that says how long the primary has been silent, or null unless that is why there is none. */
export function describeSilentPrimary(inputs: StatusInputs): string | null {
  const { state, reports, unreachableAfterMs, isPrimaryRunningHere } = inputs;
  const { rule } = state;
  if (!rule || state.standby || isElectionInProgress(state) || isStoppedForUpgrade(state.upgrade)) return null;
  const latest = reports.get(rule.primary);
  if (!latest || !isReportOutdated(inputs, latest) || hasLostStoreContact(inputs) || isPrimaryRunningHere) return null;
  // PostgreSQL goes on without its agent, and sends each replica a message at least once a second.
  const isHeard = [...reports.values()].some(other => {
    const { server } = other.report;
    if (isReportOutdated(inputs, other) || server.kind !== 'replica' || !server.receiver?.streaming) return false;
    const { applicationName, lastMessageAgeMs } = server.receiver;
    return parseReplicaApplicationName(applicationName)?.term === rule.term && lastMessageAgeMs < unreachableAfterMs;
  });
  return isHeard
    ? null
    : `${rule.primary} has not responded for ${formatMeasuredDuration(latest.ageMs)}, and no replica receives WAL from it`;
}
