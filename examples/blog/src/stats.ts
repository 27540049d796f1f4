// Small statistics helpers for the lab and the measurements.

import type { Pool } from 'pg';

/** The router's totals since it started. */
export interface ReadCounts {
  /** By the member that answered. */
  readonly reads: Readonly<Record<string, number>>;
  /** Reads that got the response of an identical read, so that no server ran them. */
  readonly sharedReads: number;
}

export async function fetchReadCounts(pool: Pool): Promise<ReadCounts> {
  const { rows } = await pool.query<{ name: string; value: string }>('SHOW understudy.stats');
  const byMember = rows.filter(({ name }) => /^reads\.n\d+$/.test(name));
  return {
    reads: Object.fromEntries(byMember.map(({ name, value }) => [name.slice('reads.'.length), Number(value)])),
    sharedReads: Number(rows.find(({ name }) => name === 'shared_reads')?.value),
  };
}

/** Returns the value below which `share` (0 to 1) of all values lie. */
export function quantile(values: readonly number[], share: number): number {
  const sorted = values.toSorted((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? 0;
}

/** Formats each server's reads per second between two counts, as `n2 410  n3 398`. */
export function formatReadsPerServer(before: ReadCounts, now: ReadCounts, seconds: number): string {
  const servers = Object.keys(now.reads).sort();
  return servers
    .map(id => `${id} ${Math.round(((now.reads[id] ?? 0) - (before.reads[id] ?? 0)) / seconds)}`)
    .join('  ');
}
