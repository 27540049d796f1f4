// The state of the statements panel, fed by the stream of statement samples.

import { type Signal, signal } from '@preact/signals';
import { streamStatementSamples } from '../api/client.ts';
import { aggregateStatements, type StatementStats, type StatementStatsOrder } from '../model/statement-stats.ts';
import { prependStatements, type StatementFilter, type StatementListItem } from '../model/statements.ts';

/** The recently routed statements, collected while the user is watching. */
export const recentStatements: Signal<readonly StatementListItem[]> = signal<readonly StatementListItem[]>([]);
export const statementFilter: Signal<StatementFilter> = signal<StatementFilter>({ kind: 'all', text: '' });
/** Statistics by statement text since the user started watching. */
export const statementStats: Signal<ReadonlyMap<string, StatementStats>> = signal<ReadonlyMap<string, StatementStats>>(
  new Map(),
);
/** `each` lists the statements one by one. Any other value shows the statistics, in that sort order. */
export const statementViewMode: Signal<'each' | StatementStatsOrder> = signal<'each' | StatementStatsOrder>('each');
/**
 * Null while the user is not watching. `totalCount` counts all statements since watching began, sampled or not.
 * `errorMessage` describes the error that ended the stream, if any.
 */
export const statementStreamState: Signal<{
  readonly totalCount: number;
  readonly errorMessage: string | null;
} | null> = signal(null);

let activeStream: AbortController | null = null;

export function watchStatements(token: string): void {
  activeStream?.abort();
  const controller = new AbortController();
  activeStream = controller;
  statementStreamState.value = { totalCount: 0, errorMessage: null };
  statementStats.value = new Map();
  streamStatementSamples(token, controller.signal, sample => {
    recentStatements.value = prependStatements(recentStatements.value, sample);
    statementStats.value = aggregateStatements(statementStats.value, sample);
    statementStreamState.value = {
      totalCount: (statementStreamState.value?.totalCount ?? 0) + sample.seen,
      errorMessage: null,
    };
  }).catch((error: unknown) => {
    if (!controller.signal.aborted)
      statementStreamState.value = {
        totalCount: statementStreamState.value?.totalCount ?? 0,
        errorMessage: error instanceof Error ? error.message : String(error),
      };
  });
}

export function unwatchStatements(): void {
  activeStream?.abort();
  activeStream = null;
  statementStreamState.value = null;
}
