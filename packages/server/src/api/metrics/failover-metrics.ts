// Counts events and failovers, and measures the phases of each failover, for the Prometheus metrics.

import {
  beginsWithNewData,
  computeFailoverTiming,
  type EventKind,
  FAILOVER_PHASES,
  type FailoverPhaseName,
  type TermRecord,
} from '@understudy/core/cluster';
import { createHistogram, type Histogram, recordDuration } from '@understudy/core/routing';
import type { ClusterFacade } from '../facade.ts';
import responseSchemas from '../response-schemas.json' with { type: 'json' };

/** The schema is bundled anyway. `EVENT_KINDS` would add the description of every kind to the bundle. */
const KINDS = responseSchemas.Events.properties.events.items.properties.kind.enum as readonly EventKind[];

/** The possible causes of a change of primary. */
export type FailoverTrigger = Exclude<TermRecord['trigger'], 'bootstrap' | 'restore' | 'upgrade' | 'rollback'>;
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

/**
 * Counts the events and changes of primary since this process started. The counts cannot be taken from the stored
 * history, because old entries are dropped from it.
 */
export class FailoverMetrics {
  readonly eventCounts: Map<EventKind, number> = new Map(KINDS.map(kind => [kind, 0]));
  readonly failoverCounts: Map<FailoverTrigger, number> = new Map(
    Object.keys(TRIGGERS).map(trigger => [trigger as FailoverTrigger, 0]),
  );
  readonly phaseHistograms: ReadonlyMap<FailoverPhaseName, Histogram> = new Map(
    FAILOVER_PHASES.map(name => [name, createHistogram()]),
  );
  /** A change of primary is complete once the new primary accepts writes. Its term is then called "established". */
  #lastEstablishedTerm: number;

  constructor(facade: Pick<ClusterFacade, 'state' | 'subscribe'>) {
    const established = facade.state().history.filter(isEstablished);
    this.#lastEstablishedTerm = Math.max(0, ...established.map(record => record.term));
    facade.subscribe(({ kind }) => {
      this.eventCounts.set(kind, (this.eventCounts.get(kind) ?? 0) + 1);
      this.update(facade.state().history);
    });
  }

  /** Counts the changes of primary that have completed since the last call. Skips terms that began with new data. */
  update(history: readonly TermRecord[]): void {
    const established = history.filter(record => record.term > this.#lastEstablishedTerm && isEstablished(record));
    this.#lastEstablishedTerm = Math.max(this.#lastEstablishedTerm, ...established.map(record => record.term));
    for (const record of established.filter(each => !beginsWithNewData(each))) {
      const trigger = record.trigger as FailoverTrigger;
      this.failoverCounts.set(trigger, (this.failoverCounts.get(trigger) ?? 0) + 1);
      for (const { name, ms } of computeFailoverTiming(record).phases)
        recordDuration(this.phaseHistograms.get(name)!, ms);
    }
  }
}

const isEstablished = (record: TermRecord): boolean => record.establishedAtMs !== null;
