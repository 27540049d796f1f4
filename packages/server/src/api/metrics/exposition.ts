// A typed wrapper around prom-client that produces the response to one Prometheus scrape.

import { HISTOGRAM_BUCKETS_MS, type Histogram, histogramCount } from '@understudy/core/routing';
import { Counter, Gauge, type Metric, Registry } from 'prom-client';
import {
  getMetricSpec,
  METRICS,
  type MetricLabels,
  type MetricName,
  type MetricNameOfType,
  prefixedMetricName,
} from './catalogue.ts';

interface HistogramSeries {
  readonly labels: Readonly<Record<string, string>>;
  readonly histogram: Histogram;
}

/**
 * Collects the metrics for one scrape. Each scrape uses a new registry, so series of removed members do not linger. A
 * gauge that was not set is left out instead of reported as 0, because 0 in a timestamp gauge would mean 1970 and
 * trigger alerts.
 */
export class MetricsExposition {
  readonly #registry = new Registry();
  readonly #metrics = new Map<MetricName, Gauge | Counter>();
  readonly #histograms = new Map<MetricName, HistogramSeries[]>();

  constructor() {
    for (const name of Object.keys(METRICS) as MetricName[]) this.#registerMetric(name);
  }

  setGauge<N extends MetricNameOfType<'gauge'>>(name: N, labels: MetricLabels<N>, value: number): void {
    (this.#metrics.get(name) as Gauge).set(labels, value);
  }

  /** Adds to a counter's value in this scrape. */
  addToCounter<N extends MetricNameOfType<'counter'>>(name: N, labels: MetricLabels<N>, value: number): void {
    (this.#metrics.get(name) as Counter).inc(labels, value);
  }

  addHistogram<N extends MetricNameOfType<'histogram'>>(name: N, labels: MetricLabels<N>, histogram: Histogram): void {
    this.#histograms.get(name)?.push({ labels, histogram });
  }

  async text(): Promise<string> {
    return await this.#registry.metrics();
  }

  #registerMetric(name: MetricName): void {
    const { type: kind, help, labels } = getMetricSpec(name);
    const config = { name: prefixedMetricName(name), help, labelNames: [...labels], registers: [this.#registry] };
    switch (kind) {
      case 'gauge':
        this.#metrics.set(name, new Gauge(config));
        // prom-client initializes a gauge without labels to 0, so remove that sample.
        if (labels.length === 0) this.#registry.getSingleMetric(config.name)?.remove();
        return;
      case 'counter':
        this.#metrics.set(name, new Counter(config));
        return;
      case 'histogram': {
        const series: HistogramSeries[] = [];
        this.#histograms.set(name, series);
        // prom-client's Histogram only takes individual observations, but these histograms are already aggregated.
        const get = async (): Promise<unknown> => ({
          name: config.name,
          help,
          type: kind,
          values: series.flatMap(entry => histogramSamples(config.name, entry)),
        });
        this.#registry.registerMetric({ name: config.name, get } as unknown as Metric);
        return;
      }
      default:
        kind satisfies never;
    }
  }
}

/** Returns the cumulative buckets (in seconds), the sum and the count. */
function histogramSamples(name: string, { labels, histogram }: HistogramSeries): readonly object[] {
  let cumulativeCount = 0;
  const buckets = [...HISTOGRAM_BUCKETS_MS, Number.POSITIVE_INFINITY].map((bound, i) => {
    cumulativeCount += histogram.counts[i] ?? 0;
    const le = bound === Number.POSITIVE_INFINITY ? '+Inf' : bound / 1000;
    return { metricName: `${name}_bucket`, labels: { ...labels, le }, value: cumulativeCount };
  });
  return [
    ...buckets,
    { metricName: `${name}_sum`, labels, value: histogram.sumMs / 1000 },
    { metricName: `${name}_count`, labels, value: histogramCount(histogram) },
  ];
}
