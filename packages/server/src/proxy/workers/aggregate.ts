// Combines the statistics, events and drain reports of several workers into those of one proxy.

import type { EventDraft } from '@understudy/core/cluster';
import { addCounts, addTraffic, withoutGauges } from '@understudy/core/routing';
import type { ProxyStats } from '../proxy-stats.ts';

/** Sums the statistics of all workers. The counters of exited workers still count, but their gauges, such as the number of clients, do not. */
export class StatsAggregator {
  readonly #latest = new Map<number, ProxyStats>();
  readonly #exited: ProxyStats[] = [];

  record(slot: number, stats: ProxyStats): void {
    this.#latest.set(slot, stats);
  }

  onWorkerExit(slot: number): void {
    const last = this.#latest.get(slot);
    this.#latest.delete(slot);
    if (last === undefined) return;
    const exited = { ...last, ...withoutGauges(last), clients: 0, held: 0 };
    // Fold all exited workers into one entry.
    this.#exited.splice(0, this.#exited.length, this.#exited.reduce(addStats, exited));
  }

  /** Null until a worker has reported. */
  get total(): ProxyStats | null {
    const [first, ...others] = [...this.#latest.values(), ...this.#exited];
    return first === undefined ? null : others.reduce(addStats, first);
  }
}

function addStats(a: ProxyStats, b: ProxyStats): ProxyStats {
  return {
    clients: a.clients + b.clients,
    held: a.held + b.held,
    writes: a.writes + b.writes,
    reads: addCounts(a.reads, b.reads),
    listening: a.listening ?? b.listening,
    ...addTraffic(a, b),
  };
}

/** Filters the workers' events, so that an event that every worker emits is reported only once. `router-held` (requests are waiting for a primary) is reported for the first worker, and `router-released` for the last. */
export class EventDeduplicator {
  readonly #holding = new Set<number>();
  #switchedTerm = 0;

  /** Returns the event if it should be reported, or null if another worker has reported it or will. */
  filter(slot: number, event: EventDraft): EventDraft | null {
    switch (event.kind) {
      case 'router-switched': {
        const alreadyReported = event.term !== null && event.term <= this.#switchedTerm;
        this.#switchedTerm = Math.max(this.#switchedTerm, event.term ?? 0);
        return alreadyReported ? null : event;
      }
      case 'router-held': {
        const first = this.#holding.size === 0;
        this.#holding.add(slot);
        return first ? event : null;
      }
      case 'router-released':
        return this.#holding.delete(slot) && this.#holding.size === 0 ? event : null;
      default:
        return event;
    }
  }

  onWorkerExit(slot: number): void {
    this.#holding.delete(slot);
  }
}

/** Tracks which workers have drained for a switchover, meaning that they have no transaction open on the primary. `intentId` identifies the switchover request. */
export class DrainTracker {
  readonly #slots: () => readonly number[];
  #intentId: string | null = null;
  #reported = false;
  readonly #drained = new Set<number>();

  /** @param getRunningWorkers Returns the indexes of the running workers. */
  constructor(slots: () => readonly number[]) {
    this.#slots = slots;
  }

  /** Returns true if this was the last worker to drain. */
  record(slot: number, intentId: string): boolean {
    if (intentId !== this.#intentId) {
      this.#intentId = intentId;
      this.#reported = false;
      this.#drained.clear();
    }
    this.#drained.add(slot);
    return this.#shouldReport();
  }

  /** Handles the exit of a worker. Returns the switchover's ID if all remaining workers have drained and that has not been reported yet. Otherwise returns null. */
  onWorkerExit(slot: number): string | null {
    this.#drained.delete(slot);
    return this.#intentId !== null && this.#drained.size > 0 && this.#shouldReport() ? this.#intentId : null;
  }

  #shouldReport(): boolean {
    if (this.#reported || !this.#slots().every(slot => this.#drained.has(slot))) return false;
    this.#reported = true;
    return true;
  }
}
