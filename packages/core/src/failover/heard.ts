// Updates an agent's record of a member when a report from that member arrives.

import type { MemberReport } from '../cluster/index.ts';
import type { HeardMember } from './view.ts';

/** The receiving agent's own contact with the store. */
export interface Hearer {
  readonly leaseMs: number;
  /** Monotonic time at which the store responded again after an outage longer than a lease. The agent's start time if there was no outage. */
  readonly storeBackAtMs: number;
}

/**
 * Returns the updated record of a member after its report has arrived.
 *
 * A sender that has had no response from the store for a whole lease does not count as participating: in a one-way partition its reports arrive, but it cannot see an election. The exception is just after this agent's own store outage, which probably affected all members.
 */
export function hear(
  before: HeardMember | undefined,
  report: MemberReport,
  arrivedAtMs: number,
  { leaseMs, storeBackAtMs }: Hearer,
): HeardMember {
  const takesPart = (report.unansweredMs ?? 0) <= leaseMs || arrivedAtMs - storeBackAtMs <= leaseMs;
  const heardAtMs = arrivedAtMs + (report.restMs ?? 0);
  return { report, heardAtMs, takesPartAtMs: takesPart || !before ? heardAtMs : (before.takesPartAtMs ?? before.heardAtMs) };
}
