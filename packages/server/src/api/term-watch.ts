// Detects completed changes of primary in the term history, for metrics and traces.

import type { TermRecord } from '@understudy/core/cluster';
import type { ClusterFacade } from './facade.ts';

/** Reports each change of primary once, when its term is established. Skips the cluster's first term and terms that were established before the tracker was created. */
export class TermWatch {
  #term: number;

  constructor(facade: Pick<ClusterFacade, 'state'>) {
    this.#term = Math.max(
      0,
      ...facade
        .state()
        .history.filter(isOver)
        .map(record => record.term),
    );
  }

  /** Returns the terms that have been established since the last call. */
  take(history: readonly TermRecord[]): readonly TermRecord[] {
    const ended = history.filter(record => record.term > this.#term && isOver(record));
    this.#term = Math.max(this.#term, ...ended.map(record => record.term));
    return ended.filter(record => record.trigger !== 'bootstrap');
  }
}

function isOver(record: TermRecord): boolean {
  return record.establishedAtMs !== null;
}
