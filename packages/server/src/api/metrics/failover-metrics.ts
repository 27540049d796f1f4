// Counts events and failovers, and measures the phases of each failover, for the Prometheus metrics.

import { EVENT_KINDS, type EventKind, type TermRecord } from '@understudy/core/cluster';
import { createHistogram, type Histogram, recordDuration } from '@understudy/core/routing';
import type { ClusterFacade } from '../facade.ts';
import { PrimaryChangeTracker } from './completed-terms.ts';

/** The possible causes of a change of primary. */
export type FailoverTrigger = Exclude<TermRecord['trigger'], 'bootstrap'>;
const TRIGGERS: Readonly<Record<FailoverTrigger, true>> = {
  'primary-exited': true,
  'primary-unresponsive': true,
  'primary-failing': true,
  'primary-lost': true,
  'primary-unheard': true,
  'primary-fenced': true,
  switchover: true,
  operator: true,
  'election-stalled': true,
  'standby-leader-lost': true,
  promotion: true,
  demotion: true,
};

export const FAILOVER_PHASES = ['detect', 'elect', 'promote', 'establish'] as const;
export type FailoverPhase = (typeof FAILOVER_PHASES)[number];

/**
 * Counts the events and changes of primary since this process started. The counts cannot be taken from the stored
 * history, because old entries are dropped from it.
 */
export class FailoverMetrics {
  readonly eventCounts: Map<EventKind, number> = new Map(Object.keys(EVENT_KINDS).map(kind => [kind as EventKind, 0]));
  readonly failoverCounts: Map<FailoverTrigger, number> = new Map(
    Object.keys(TRIGGERS).map(trigger => [trigger as FailoverTrigger, 0]),
  );
  readonly phaseHistograms: Readonly<Record<FailoverPhase, Histogram>> = {
    detect: createHistogram(),
    elect: createHistogram(),
    promote: createHistogram(),
    establish: createHistogram(),
  };
  readonly #primaryChanges: PrimaryChangeTracker;

  constructor(facade: Pick<ClusterFacade, 'state' | 'subscribe'>) {
    this.#primaryChanges = new PrimaryChangeTracker(facade);
    facade.subscribe(({ kind }) => {
      this.eventCounts.set(kind, (this.eventCounts.get(kind) ?? 0) + 1);
      this.update(facade.state().history);
    });
  }

  /** Counts the changes of primary that have completed since the last call. */
  update(history: readonly TermRecord[]): void {
    for (const record of this.#primaryChanges.takeNewlyEstablishedTerms(history)) {
      const trigger = record.trigger as FailoverTrigger;
      this.failoverCounts.set(trigger, (this.failoverCounts.get(trigger) ?? 0) + 1);
      for (const [phase, ms] of Object.entries(computePhaseDurations(record)))
        if (ms !== null) recordDuration(this.phaseHistograms[phase as FailoverPhase], ms);
    }
  }
}

/**
 * Returns the duration of each phase of a change of primary, in milliseconds, or null for a phase that has not
 * completed or was not measured. `detect` ends when the new term is proposed, `elect` when the winner is chosen,
 * `promote` when the winner has been promoted, and `establish` when it accepts writes.
 */
export function computePhaseDurations(record: TermRecord): Readonly<Record<FailoverPhase, number | null>> {
  const { detectMs, raisedAtMs, electedAtMs, promotedAtMs, establishedAtMs } = record;
  return {
    detect: detectMs,
    elect: Math.max(0, electedAtMs - raisedAtMs),
    promote: promotedAtMs === null ? null : Math.max(0, promotedAtMs - electedAtMs),
    establish: establishedAtMs === null || promotedAtMs === null ? null : Math.max(0, establishedAtMs - promotedAtMs),
  };
}
