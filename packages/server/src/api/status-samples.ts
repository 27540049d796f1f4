// Keeps a short history of lag and traffic, so that the dashboard's charts have data as soon as the page opens.

import { isDeepStrictEqual } from 'node:util';
import type { StatusDocument, StatusSample } from './types.ts';

/** One sample per second, for five minutes. */
const SAMPLE_INTERVAL_MS = 1000;
const MAX_SAMPLES = 300;
/** Applies while the samples are all alike. */
const IDLE_INTERVAL_MS = 5000;

/** Extracts the lag and the traffic counters from a status document. */
export function toStatusSample(status: StatusDocument, atMs: number): StatusSample {
  const replicas = status.members.filter(({ role }) => role === 'replica');
  return {
    atMs,
    primary: status.primary,
    routerPid: status.router.pid,
    writes: status.router.writes,
    reads: status.router.reads,
    sharedReads: status.router.traffic?.sharedReads,
    lag: Object.fromEntries(replicas.map(({ id, lagBytes, lagMs }) => [id, { bytes: lagBytes, ms: lagMs }])),
  };
}

/**
 * Samples the status periodically and keeps the samples of the last few minutes. The sampling timer does not keep the
 * process alive.
 */
export class StatusSampler {
  readonly #samples: StatusSample[] = [];
  #timer: NodeJS.Timeout;

  constructor(status: () => StatusDocument) {
    const takeSample = (): void => {
      const sample = toStatusSample(status(), Date.now());
      const isIdle = isDeepStrictEqual(sample, { ...this.#samples.at(-1), atMs: sample.atMs });
      if (this.#samples.push(sample) > MAX_SAMPLES) this.#samples.shift();
      this.#timer = setTimeout(takeSample, isIdle ? IDLE_INTERVAL_MS : SAMPLE_INTERVAL_MS).unref();
    };
    this.#timer = setTimeout(takeSample, SAMPLE_INTERVAL_MS).unref();
  }

  /** Oldest first. */
  get samples(): readonly StatusSample[] {
    return this.#samples;
  }

  stop(): void {
    clearTimeout(this.#timer);
  }
}
