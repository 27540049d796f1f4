// Keeps a sliding window of status samples, and computes statement rates from their counters for the charts.

import type { StatusDocument, StatusSample } from '../../../server/src/api/types.ts';

/** The part of one status document that the charts need, with the rates derived from it. */
export interface Sample extends StatusSample {
  readonly rates: Rates | null;
}

/** Statements per second. */
export interface Rates {
  readonly writes: number;
  readonly reads: Readonly<Record<string, number>>;
  readonly readsTotal: number;
  /** The fraction of reads that replicas served. Null if there were no reads or the primary changed during the interval. */
  readonly onReplicas: number | null;
}

/** How long samples are kept. */
export const SAMPLE_WINDOW_MS = 300_000;
/** Caps the number of samples if the page polls faster than usual. */
export const SAMPLES_MAX = 900;
/** Minimum interval for computing a rate. Over a shorter one, polling jitter would dominate. */
const RATE_SPAN_MS = 1900;
/** No rate is computed over a longer gap, as after a suspended tab or an unreachable supervisor. */
const RATE_GAP_MAX_MS = 10_000;

/** Appends a sample, and drops those that are too old or exceed the limit. */
export function withSample(samples: readonly Sample[], status: StatusDocument, atMs: number): readonly Sample[] {
  const next = sampleOf(samples, status, atMs);
  const kept = samples.filter(sample => sample.atMs >= atMs - SAMPLE_WINDOW_MS && sample.atMs < atMs);
  return [...kept.slice(-(SAMPLES_MAX - 1)), next];
}

function sampleOf(earlier: readonly Sample[], status: StatusDocument, atMs: number): Sample {
  const { router } = status;
  const lag = Object.fromEntries(status.members.filter(m => m.role === 'replica').map(m => [m.id, { bytes: m.lagBytes, ms: m.lagMs }]));
  const bare: Sample = {
    atMs,
    primary: status.primary,
    routerPid: router.pid,
    writes: router.writes,
    reads: router.reads,
    lag,
    rates: null,
  };
  return rated(earlier, bare);
}

/** Prepends the server's samples from before the page was opened. */
export function withPast(samples: readonly Sample[], past: readonly StatusSample[]): readonly Sample[] {
  const since = samples[0]?.atMs ?? Number.POSITIVE_INFINITY;
  const earlier: Sample[] = [];
  for (const sample of past) if (sample.atMs < since) earlier.push(rated(earlier, { ...sample, rates: null }));
  return [...earlier, ...samples].slice(-SAMPLES_MAX);
}

function rated(earlier: readonly Sample[], bare: Sample): Sample {
  const base = earlier.findLast(sample => sample.atMs <= bare.atMs - RATE_SPAN_MS);
  return base ? { ...bare, rates: ratesBetween(base, bare) } : bare;
}

/** Computes rates from two samples' counters. Returns null if the samples are too close or too far apart, or if the router was restarted. */
function ratesBetween(from: Sample, to: Sample): Rates | null {
  const elapsedMs = to.atMs - from.atMs;
  const restarted = from.routerPid !== to.routerPid || to.writes < from.writes;
  if (elapsedMs < RATE_SPAN_MS || elapsedMs > RATE_GAP_MAX_MS || restarted) return null;
  const perSecond = (after: number, before: number): number => (Math.max(0, after - before) * 1000) / elapsedMs;
  const reads = Object.fromEntries(Object.entries(to.reads).map(([id, count]) => [id, perSecond(count, from.reads[id] ?? 0)]));
  const onReplicas = from.primary === to.primary ? replicaShare(reads, to.primary) : null;
  return { writes: perSecond(to.writes, from.writes), reads, readsTotal: sumOf(reads), onReplicas };
}

function replicaShare(reads: Readonly<Record<string, number>>, primary: string | null): number | null {
  const total = sumOf(reads);
  return total === 0 ? null : 1 - (primary === null ? 0 : (reads[primary] ?? 0)) / total;
}

function sumOf(rates: Readonly<Record<string, number>>): number {
  return Object.values(rates).reduce((sum, rate) => sum + rate, 0);
}

/** Returns aligned columns for uPlot: the times in seconds, then one series per name. */
export function columnsOf(
  samples: readonly Sample[],
  names: readonly string[],
  valueOf: (sample: Sample, name: string) => number | null,
): (number | null)[][] {
  return [samples.map(sample => sample.atMs / 1000), ...names.map(name => samples.map(sample => valueOf(sample, name)))];
}
