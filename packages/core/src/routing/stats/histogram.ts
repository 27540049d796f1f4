// A fixed-bucket histogram of durations, used for the router's metrics.

/** Upper bounds of the buckets, in milliseconds. Longer durations are counted in an extra overflow bucket. */
export const HISTOGRAM_BUCKETS_MS: readonly number[] = [
  0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 5000, 30_000,
];

/** A distribution of durations. The counts are kept in a single array so that recording a value is cheap. */
export interface Histogram {
  /** The count of each bucket (not cumulative), with the overflow bucket last. */
  readonly counts: number[];
  sumMs: number;
}

export function createHistogram(): Histogram {
  return { counts: HISTOGRAM_BUCKETS_MS.map(() => 0).concat(0), sumMs: 0 };
}

/** Records one duration, in milliseconds. */
export function recordDuration(histogram: Histogram, ms: number): void {
  let bucket = 0;
  while (bucket < HISTOGRAM_BUCKETS_MS.length && ms > (HISTOGRAM_BUCKETS_MS[bucket] as number)) bucket += 1;
  histogram.counts[bucket] = (histogram.counts[bucket] ?? 0) + 1;
  histogram.sumMs += ms;
}

/** Returns the total number of recorded durations. */
export function histogramCount({ counts }: Histogram): number {
  return counts.reduce((sum, count) => sum + count, 0);
}

/** Returns the bucket-by-bucket sum of two histograms. */
export function addHistograms(a: Histogram, b: Histogram): Histogram {
  return { counts: a.counts.map((count, i) => count + (b.counts[i] ?? 0)), sumMs: a.sumMs + b.sumMs };
}
