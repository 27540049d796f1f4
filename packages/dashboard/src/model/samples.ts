// Keeps a sliding window of status samples for the charts, and computes statement rates from the counters in those
// samples.

import type { StatusDocument, StatusSample } from '../../../server/src/api/types.ts';

/** The part of one status document that the charts need, plus the statement rates since an earlier sample. */
export interface ChartSample extends StatusSample {
  readonly rates: StatementRates | null;
}

/** Statements per second. */
export interface StatementRates {
  readonly writes: number;
  /** The reads per second of each member, by member ID. */
  readonly reads: Readonly<Record<string, number>>;
  readonly readsTotal: number;
  /** The reads that got the response of an identical read. No server ran them, so `readsTotal` leaves them out. */
  readonly sharedReads: number;
}

/** How long samples are kept. */
export const SAMPLE_WINDOW_MS = 300_000;
/** Caps the number of samples if the page polls faster than usual. */
export const MAX_SAMPLES = 900;
/** Minimum interval for computing a rate. Over a shorter interval, polling jitter would dominate. */
const MIN_RATE_INTERVAL_MS = 1900;
/**
 * Maximum interval for computing a rate. Longer gaps between samples occur when the tab was suspended or the supervisor
 * was unreachable.
 */
const MAX_RATE_INTERVAL_MS = 10_000;

/** Appends a sample. Drops the samples that are older than `SAMPLE_WINDOW_MS`, and keeps at most `MAX_SAMPLES`. */
export function appendSample(
  samples: readonly ChartSample[],
  status: StatusDocument,
  atMs: number,
): readonly ChartSample[] {
  const next = toSample(samples, status, atMs);
  const retained = samples.filter(sample => sample.atMs >= atMs - SAMPLE_WINDOW_MS && sample.atMs < atMs);
  return [...retained.slice(-(MAX_SAMPLES - 1)), next];
}

function toSample(earlier: readonly ChartSample[], status: StatusDocument, atMs: number): ChartSample {
  const { router } = status;
  const lag = Object.fromEntries(
    status.members
      .filter(member => member.role === 'replica')
      .map(member => [member.id, { bytes: member.lagBytes, ms: member.lagMs }]),
  );
  const sampleWithoutRates: ChartSample = {
    atMs,
    primary: status.primary,
    routerPid: router.pid,
    writes: router.writes,
    reads: router.reads,
    sharedReads: router.traffic?.sharedReads,
    lag,
    rates: null,
  };
  return withRates(earlier, sampleWithoutRates);
}

/** Prepends the samples that the server recorded before the page was opened. */
export function prependPastSamples(
  samples: readonly ChartSample[],
  past: readonly StatusSample[],
): readonly ChartSample[] {
  const firstSampleAtMs = samples[0]?.atMs ?? Number.POSITIVE_INFINITY;
  const earlier: ChartSample[] = [];
  for (const sample of past)
    if (sample.atMs < firstSampleAtMs) earlier.push(withRates(earlier, { ...sample, rates: null }));
  return [...earlier, ...samples].slice(-MAX_SAMPLES);
}

function withRates(earlier: readonly ChartSample[], sampleWithoutRates: ChartSample): ChartSample {
  const base = earlier.findLast(sample => sample.atMs <= sampleWithoutRates.atMs - MIN_RATE_INTERVAL_MS);
  return base ? { ...sampleWithoutRates, rates: ratesBetween(base, sampleWithoutRates) } : sampleWithoutRates;
}

/**
 * Computes rates from two samples' counters. Returns null if the samples are too close or too far apart, or if the
 * router was restarted.
 */
function ratesBetween(from: ChartSample, to: ChartSample): StatementRates | null {
  const elapsedMs = to.atMs - from.atMs;
  const restarted = from.routerPid !== to.routerPid || to.writes < from.writes;
  if (elapsedMs < MIN_RATE_INTERVAL_MS || elapsedMs > MAX_RATE_INTERVAL_MS || restarted) return null;
  const perSecond = (endCount: number, startCount: number): number =>
    (Math.max(0, endCount - startCount) * 1000) / elapsedMs;
  const reads = Object.fromEntries(
    Object.entries(to.reads).map(([id, count]) => [id, perSecond(count, from.reads[id] ?? 0)]),
  );
  return {
    writes: perSecond(to.writes, from.writes),
    reads,
    readsTotal: sumValues(reads),
    sharedReads: perSecond(to.sharedReads ?? 0, from.sharedReads ?? 0),
  };
}

function sumValues(rates: Readonly<Record<string, number>>): number {
  return Object.values(rates).reduce((sum, rate) => sum + rate, 0);
}

/** Returns aligned columns for uPlot: the times in seconds, then one series per name. */
export function toChartColumns(
  samples: readonly ChartSample[],
  names: readonly string[],
  valueOf: (sample: ChartSample, name: string) => number | null,
): (number | null)[][] {
  return [
    samples.map(sample => sample.atMs / 1000),
    ...names.map(name => samples.map(sample => valueOf(sample, name))),
  ];
}
