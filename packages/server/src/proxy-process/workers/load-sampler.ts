// Measures the load of one worker over the last few seconds, from its event loop and its statistics.

import { type RouterLoad, SATURATED_UTILIZATION } from '@understudy/core/routing';
import type { ProxyStats } from '@understudy/proxy';

/** The load is averaged over this many intervals. */
const WINDOW_INTERVALS = 8;
/** Timers are late by a few milliseconds even on an idle machine. */
const DELAY_STEP_MS = 5;

/** A member can occur several times, once for each of its pools. */
type MemberCounts = readonly (readonly [member: string, count: number])[];

export interface LoadSample {
  readonly atMs: number;
  /** The timer's delay before this sample, if it was not the usual interval. */
  readonly intervalMs?: number;
  /** The total time for which the event loop has been busy. */
  readonly busyMs: number;
  readonly stats: Pick<ProxyStats, 'answers' | 'pools'>;
  readonly onPrimary: RouterLoad['onPrimary'];
  /** The clients that wait for a connection in a pool that is not growing. */
  readonly waiting: MemberCounts;
}

/** Values are rounded, so that the statistics of an idle worker do not change and need not be sent. */
export class LoadSampler {
  readonly #intervalMs: number;
  readonly #samples: LoadSample[] = [];

  /** @param intervalMs The period of the timer that calls `add`. */
  constructor(intervalMs: number) {
    this.#intervalMs = intervalMs;
  }

  add(last: LoadSample): RouterLoad {
    const samples = this.#samples;
    if (samples.push(last) > WINDOW_INTERVALS + 1) samples.shift();
    const first = samples[0]!;
    // A worker that has just started counts as idle before that, so that loading its code does not look like load.
    const spanMs = Math.max(last.atMs - first.atMs, WINDOW_INTERVALS * this.#intervalMs);
    const utilization = Math.round(((last.busyMs - first.busyMs) / spanMs) * 50) / 50;
    const delaysMs = samples
      .slice(1)
      .map(({ atMs, intervalMs = this.#intervalMs }, i) => atMs - samples[i]!.atMs - intervalMs);
    const { answers } = last.stats;
    const averageOnPrimary = (kind: 'reads' | 'writes'): number =>
      samples.slice(1).reduce((sum, { onPrimary }) => sum + onPrimary[kind], 0) / WINDOW_INTERVALS;
    const averageByMember = (count: (sample: LoadSample) => MemberCounts): Record<string, number> =>
      sumByMember(samples.slice(1).flatMap(sample => count(sample).map(([id, n]) => [id, n / WINDOW_INTERVALS])));
    // By Little's law, the total response time per unit of time is the average number of statements under way. That
    // misses statements that have not ended yet, and the busy connections miss reads that share one.
    const completed = sumByMember(
      Object.entries(answers).map(([id, { sumMs }]) => [id, (sumMs - (first.stats.answers[id]?.sumMs ?? 0)) / spanMs]),
    );
    const busy = averageByMember(({ stats }) => stats.pools.map(pool => [pool.member, pool.connections - pool.idle]));
    return {
      workers: 1,
      saturatedWorkers: Number(utilization >= SATURATED_UTILIZATION),
      maxUtilization: utilization,
      maxDelayMs: Math.floor(Math.max(0, ...delaysMs) / DELAY_STEP_MS) * DELAY_STEP_MS,
      running: Object.fromEntries(
        Object.keys({ ...completed, ...busy }).map(id => [id, Math.max(completed[id] ?? 0, busy[id] ?? 0)]),
      ),
      waiting: averageByMember(({ waiting }) => waiting),
      onPrimary: { reads: averageOnPrimary('reads'), writes: averageOnPrimary('writes') },
    };
  }
}

function sumByMember(entries: MemberCounts): Record<string, number> {
  const sums = new Map<string, number>();
  for (const [id, value] of entries) if (value > 0) sums.set(id, (sums.get(id) ?? 0) + value);
  return Object.fromEntries([...sums].map(([id, sum]) => [id, Math.round(sum * 100) / 100]));
}
