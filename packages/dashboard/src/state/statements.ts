// The state of the statements panel, fed by the stream of statement samples.

import { type Signal, signal } from '@preact/signals';
import { streamStatementSamples } from '../api/client.ts';
import { aggregateStatements, type StatementStats, type StatementStatsOrder } from '../model/statement-stats.ts';
import { prependStatements, type StatementFilter, type StatementListItem } from '../model/statements.ts';
import { sleep } from './feed.ts';
import { onLock } from './store.ts';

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
 * `errorMessage` describes the error that ended the stream, until the stream is open again.
 */
export const statementStreamState: Signal<{
  readonly totalCount: number;
  readonly errorMessage: string | null;
} | null> = signal(null);

const RECONNECT_MS = 1000;

let activeStream: AbortController | null = null;

onLock(() => {
  unwatchStatements();
  recentStatements.value = [];
});

/** Streams the statements until `unwatchStatements`, and reconnects after an error. */
export async function watchStatements(token: string): Promise<void> {
  activeStream?.abort();
  const controller = new AbortController();
  activeStream = controller;
  let totalCount = 0;
  statementStreamState.value = { totalCount, errorMessage: null };
  statementStats.value = new Map();
  while (!controller.signal.aborted) {
    const { message } = await streamStatementSamples(token, controller.signal, samples => {
      for (const sample of samples) {
        recentStatements.value = prependStatements(recentStatements.value, sample);
        statementStats.value = aggregateStatements(statementStats.value, sample);
        totalCount += sample.seen;
      }
      statementStreamState.value = { totalCount, errorMessage: null };
    }).catch((error: Error) => error);
    if (controller.signal.aborted) return;
    statementStreamState.value = { totalCount, errorMessage: `${message}; trying again` };
    await sleep(RECONNECT_MS);
  }
}

export function unwatchStatements(): void {
  activeStream?.abort();
  activeStream = null;
  statementStreamState.value = null;
}
