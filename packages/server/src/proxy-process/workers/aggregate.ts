// Combines the statistics, events and drain reports of several workers into those of one proxy.

import type { UnsavedEvent } from '@understudy/core/cluster';
import { sumCountsByName, sumTrafficMetrics, withTrafficGaugesCleared } from '@understudy/core/routing';
import type { ProxyStats } from '@understudy/proxy';

/**
 * Sums the statistics of all workers. The counters of exited workers still count, but their gauges, such as the number
 * of clients, do not.
 */
export class WorkerStatsAggregator {
  readonly #statsByWorker = new Map<number, ProxyStats>();
  readonly #exitedWorkerStats: ProxyStats[] = [];

  record(workerIndex: number, stats: ProxyStats): void {
    this.#statsByWorker.set(workerIndex, stats);
  }

  onWorkerExit(workerIndex: number): void {
    const last = this.#statsByWorker.get(workerIndex);
    this.#statsByWorker.delete(workerIndex);
    if (last === undefined) return;
    const exited = { ...last, ...withTrafficGaugesCleared(last), clients: 0, held: 0, externalCluster: undefined };
    // Fold all exited workers into one entry.
    this.#exitedWorkerStats.splice(0, this.#exitedWorkerStats.length, this.#exitedWorkerStats.reduce(addStats, exited));
  }

  /** The sum over all workers, or null until a worker has reported. */
  get total(): ProxyStats | null {
    const running = [...this.#statsByWorker.values()];
    const [first, ...others] = [...running, ...this.#exitedWorkerStats];
    if (first === undefined) return null;
    // The groups of only some workers could name the wrong application as the largest.
    const fullWorkers = running.flatMap(each => each.full ?? []);
    const full = fullWorkers.length === running.length ? fullWorkers[0] : undefined;
    return {
      ...others.reduce(addStats, first),
      full: full && { ...full, groups: fullWorkers.flatMap(each => each.groups) },
    };
  }
}

function addStats(a: ProxyStats, b: ProxyStats): ProxyStats {
  // Each worker watches external servers by itself, and the one with the most alarms has the most to report.
  const countAlarms = ({ externalCluster }: ProxyStats): number => externalCluster?.alarms.length ?? -1;
  const { externalCluster } = countAlarms(b) > countAlarms(a) ? b : a;
  return {
    ...(externalCluster && { externalCluster }),
    clients: a.clients + b.clients,
    held: a.held + b.held,
    writes: a.writes + b.writes,
    reads: sumCountsByName(a.reads, b.reads),
    listening: a.listening ?? b.listening,
    ...sumTrafficMetrics(a, b),
  };
}

/**
 * Filters the workers' events, so that an event emitted by every worker is reported only once. `router-held` (requests
 * are waiting for a primary) is reported when the first worker starts to wait, and `router-released` when the last
 * worker stops waiting.
 */
export class WorkerEventDeduplicator {
  readonly #workersAwaitingPrimary = new Set<number>();
  #lastReportedPrimaryTerm = 0;

  /**
   * Returns the event if it should be reported, or null if another worker's event of the same kind is reported instead.
   */
  filter(workerIndex: number, event: UnsavedEvent): UnsavedEvent | null {
    switch (event.kind) {
      case 'router-switched': {
        const alreadyReported = event.term !== null && event.term <= this.#lastReportedPrimaryTerm;
        this.#lastReportedPrimaryTerm = Math.max(this.#lastReportedPrimaryTerm, event.term ?? 0);
        return alreadyReported ? null : event;
      }
      case 'router-held': {
        const isFirst = this.#workersAwaitingPrimary.size === 0;
        this.#workersAwaitingPrimary.add(workerIndex);
        return isFirst ? event : null;
      }
      case 'router-released':
        return this.#workersAwaitingPrimary.delete(workerIndex) && this.#workersAwaitingPrimary.size === 0
          ? event
          : null;
      default:
        return event;
    }
  }

  onWorkerExit(workerIndex: number): void {
    this.#workersAwaitingPrimary.delete(workerIndex);
  }
}

/**
 * Tracks which workers have drained for a switchover. A worker has drained when none of its clients has a transaction
 * open on the primary.
 */
export class WorkerDrainTracker {
  readonly #getRunningWorkers: () => readonly number[];
  #switchoverId: string | null = null;
  #reported = false;
  readonly #drainedWorkers = new Set<number>();

  /** @param getRunningWorkers Returns the indexes of the running workers. */
  constructor(getRunningWorkers: () => readonly number[]) {
    this.#getRunningWorkers = getRunningWorkers;
  }

  /**
   * Records that a worker has drained. Returns true if this completes the drain, which happens only once per
   * switchover.
   */
  record(workerIndex: number, switchoverId: string): boolean {
    if (switchoverId !== this.#switchoverId) {
      this.#switchoverId = switchoverId;
      this.#reported = false;
      this.#drainedWorkers.clear();
    }
    this.#drainedWorkers.add(workerIndex);
    return this.#markReportedIfAllDrained();
  }

  /**
   * Handles the exit of a worker. Returns the switchover's ID if the exit completes the drain, because all remaining
   * workers have already drained. Otherwise returns null.
   */
  onWorkerExit(workerIndex: number): string | null {
    this.#drainedWorkers.delete(workerIndex);
    return this.#switchoverId !== null && this.#drainedWorkers.size > 0 && this.#markReportedIfAllDrained()
      ? this.#switchoverId
      : null;
  }

  #markReportedIfAllDrained(): boolean {
    if (this.#reported || !this.#getRunningWorkers().every(workerIndex => this.#drainedWorkers.has(workerIndex)))
      return false;
    this.#reported = true;
    return true;
  }
}
