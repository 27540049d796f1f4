// Updates an agent's record of a member when a report from that member arrives.

import type { MemberReport } from '../../cluster/index.ts';
import type { ObservedMember } from '../model/view.ts';

/** The timing of the receiving agent's connection to the store. */
export interface StoreConnectionTiming {
  readonly leaseMs: number;
  /**
   * Monotonic time at which the store responded again after an outage longer than a lease. The agent's start time if
   * there was no outage.
   */
  readonly storeReconnectedAtMs: number;
}

/**
 * Returns the updated record of a member after its report has arrived. An idle member announces in `idleExtensionMs`
 * how much later than usual its next report will come. That delay is added to `lastSeenAtMs` so that the member does
 * not seem overdue, and `lastSeenAtMs` may therefore be in the future.
 *
 * In a one-way partition, a member's reports reach the store but the member receives nothing back, so it cannot see an
 * election or vote. A report therefore does not count as two-way contact if its sender has had no response from the
 * store for longer than `leaseMs`. This check is skipped just after the receiving agent has itself reconnected to the
 * store, because that outage probably affected all members.
 */
export function updateObservedMember(
  previous: ObservedMember | undefined,
  report: MemberReport,
  arrivedAtMs: number,
  { leaseMs, storeReconnectedAtMs }: StoreConnectionTiming,
): ObservedMember {
  const hasTwoWayContact = (report.unansweredMs ?? 0) <= leaseMs || arrivedAtMs - storeReconnectedAtMs <= leaseMs;
  const lastSeenAtMs = arrivedAtMs + (report.idleExtensionMs ?? 0);
  return {
    report,
    lastSeenAtMs,
    lastTwoWayContactAtMs:
      hasTwoWayContact || !previous ? lastSeenAtMs : (previous.lastTwoWayContactAtMs ?? previous.lastSeenAtMs),
  };
}
