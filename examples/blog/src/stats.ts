// Small statistics helpers for the lab and the measurements.

import type { RouteCounts } from '@understudy/client';

/** Returns the value below which `share` (0 to 1) of all values lie. */
export function quantile(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0;
}

/** Formats each server's reads per second between two counts, as `n2 410  n3 398`. */
export function formatReadsPerServer(before: RouteCounts, now: RouteCounts, seconds: number): string {
  const servers = Object.keys(now.reads).sort();
  return servers
    .map(id => `${id} ${Math.round(((now.reads[id] ?? 0) - (before.reads[id] ?? 0)) / seconds)}`)
    .join('  ');
}
