// Splits an Understudy failover into phases, using the timestamps in the cluster's term history.

import type { TermRecord } from '../../packages/core/src/cluster/state.ts';
import type { FailoverPhases } from './contender.ts';

/**
 * Returns the phase durations of the last term's failover. The result is empty if that term began before the fault or
 * its record is incomplete.
 */
export function computeFailoverPhases(
  last: TermRecord | undefined,
  faultAtMs: number,
  writableAtMs: number,
): FailoverPhases {
  if (!last || last.promotedAtMs === null || last.establishedAtMs === null || last.raisedAtMs < faultAtMs) return {};
  return {
    notice: last.raisedAtMs - faultAtMs,
    'recruit, choose': last.electedAtMs - last.raisedAtMs,
    promote: last.promotedAtMs - last.electedAtMs,
    establish: last.establishedAtMs - last.promotedAtMs,
    'routers, first write': writableAtMs - last.establishedAtMs,
  };
}
