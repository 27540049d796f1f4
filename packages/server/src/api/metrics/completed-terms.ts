// Detects completed changes of primary, for the metrics. Each change begins a new term (the numbered period in
// which one member is the primary). The change is complete once the new primary accepts writes; the term is then called
// "established".

import { beginsWithNewData, type TermRecord } from '@understudy/core/cluster';
import type { ClusterFacade } from '../facade.ts';

/**
 * Reports each change of primary once, when its term is established. Skips terms that began with new data, or were
 * established before the tracker was created.
 */
export class PrimaryChangeTracker {
  #lastEstablishedTerm: number;

  constructor(facade: Pick<ClusterFacade, 'state'>) {
    this.#lastEstablishedTerm = Math.max(
      0,
      ...facade
        .state()
        .history.filter(isEstablished)
        .map(record => record.term),
    );
  }

  /** Returns the records of the terms that have become established since the last call. */
  takeNewlyEstablishedTerms(history: readonly TermRecord[]): readonly TermRecord[] {
    const established = history.filter(record => record.term > this.#lastEstablishedTerm && isEstablished(record));
    this.#lastEstablishedTerm = Math.max(this.#lastEstablishedTerm, ...established.map(record => record.term));
    return established.filter(record => !beginsWithNewData(record));
  }
}

function isEstablished(record: TermRecord): boolean {
  return record.establishedAtMs !== null;
}
