// Decides when to warn that a busy cluster's replicas get almost no reads. The warning is no alarm: the cluster is
// healthy, and the remedy is a change to the application or the settings.

import { describeRouteReason, getRouteAdvice, type RouteReasonCode, routeReason } from '../route-reasons.ts';
import { type ReadCountsByReason, sortReadCounts } from './read-routes.ts';

/** Fewer recent reads than this (ten a second) say nothing about a cluster. */
const MIN_READS = 600;
/** The warning begins below the first share and ends above the second, so that it does not flap. */
const [RAISE_BELOW_SHARE, CLEAR_ABOVE_SHARE] = [0.1, 0.25];
/** The warning outlasts a pause of the workload by this long. */
const QUIET_MS = 600_000;

/** Reads that only the primary can run, or that somebody has sent there on purpose. */
const INTENDED_REASONS: ReadonlySet<RouteReasonCode> = new Set<RouteReasonCode>([
  'write-transaction',
  'asked-for-primary',
  'hint-primary',
  'function-denied',
  'primary-takes-reads',
  'transaction-reads-off',
]);

export interface UnusedReplicasWarning {
  readonly message: string;
  /** When the reads last justified the warning. */
  readonly confirmedAtMs: number;
}

/** Returns the warning that follows `previous`, given the recent reads of all routers, or null if there is none. */
export function decideUnusedReplicasWarning(
  previous: UnusedReplicasWarning | null,
  recent: ReadCountsByReason,
  nowMs: number,
): UnusedReplicasWarning | null {
  const counts = sortReadCounts(recent).filter(([code]) => !INTENDED_REASONS.has(code));
  const reads = counts.reduce((sum, [, count]) => sum + count, 0);
  if (reads < MIN_READS) return previous !== null && nowMs - previous.confirmedAtMs < QUIET_MS ? previous : null;
  const share = (recent['fresh-replica'] ?? 0) / reads;
  const [code] = counts.find(([candidate]) => candidate !== 'fresh-replica') ?? [];
  if (code === undefined || share >= (previous === null ? RAISE_BELOW_SHARE : CLEAR_ABOVE_SHARE)) return null;
  return {
    message:
      `The replicas answered only ${Math.round(share * 100)} % of ${reads} reads in a minute. ` +
      `The main reason is ${code} (${describeRouteReason(routeReason(code))}). ${getRouteAdvice(code)}`,
    confirmedAtMs: nowMs,
  };
}
