// Splits an Understudy failover into phases, using the timestamps in the cluster's term history.

import { computeFailoverTiming, type TermRecord } from '../../packages/core/src/cluster/index.ts';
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
  if (!last || last.raisedAtMs < faultAtMs) return {};
  const { startedAtMs, phases, totalMs } = computeFailoverTiming(last);
  if (totalMs === null) return {};
  return {
    'until the first sign': startedAtMs - faultAtMs,
    ...Object.fromEntries(phases.map(({ name, ms }) => [name, ms])),
    'routers, first write': writableAtMs - startedAtMs - totalMs,
  };
}
