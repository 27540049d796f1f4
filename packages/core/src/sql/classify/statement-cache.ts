// The entries of the statement cache. It keeps classifications by fingerprint (the normalized text without literals),
// so that each distinct statement is parsed only once.

import type { ParsedQuery } from '../statement/parsed-query.ts';

/**
 * Statistics from the past runs of a statement. The router updates the statistics, which last as long as the cache
 * entry.
 */
export interface StatementRunStats {
  /**
   * True if a replica rejected the statement with SQLSTATE 25006 (read_only_sql_transaction). The statement then writes
   * in a way that the parse tree does not show.
   */
  failedAsReadOnly: boolean;
  /**
   * True if the statement has reached a driver's fetch size on a replica, and has not run to its end in one fetch on
   * the primary since.
   */
  exceedsRowLimit: boolean;
  /**
   * How long the last snapshot or cursor transaction that began with the statement has lasted. Null before the first.
   */
  transactionMs: number | null;
  /** When a snapshot transaction that began with the statement last needed the primary (monotonic clock). */
  neededPrimaryAtMs: number | null;
  /** Rises while the statement after this one is its transaction's first write. */
  precedesWriteScore: number;
  /** The number of transactions that have run this read before they needed the primary. */
  leadingRunCount: number;
  /** Up to this `leadingRunCount`, a statement that names the time is expected later in the transaction. */
  precedesTimeUntilRun: number;
  /** True if a later transaction has called currval() or lastval() after this write. */
  precedesSequenceRead: boolean;
  /** The number of requests with only this statement that the router has described. */
  describedCount: number;
  /** Moving average of the duration of past runs, or 0 before the first run. */
  meanDurationMs: number;
  /** Moving average of the response size of past runs, or 0 before the first run. */
  meanResponseBytes: number;
  runCount: number;
}

/** A statement's fingerprint with its classification and run statistics. */
export interface StatementCacheEntry {
  readonly fingerprint: Uint8Array;
  /** The classification. Its destination is changed to the primary when `runStats.failedAsReadOnly` is set. */
  parsed: ParsedQuery;
  /** The classifier counts catalog changes. This is the count at the time when `parsed` was computed. */
  catalogGeneration: number;
  readonly runStats: StatementRunStats;
  /** If the classification holds only for one search path, the entry that holds for any path. */
  readonly general: StatementCacheEntry | null;
  /** Set if the entry belongs to one text with data (fingerprint/statement-data.ts). The cache holds `template`. */
  readonly binding: { readonly template: StatementCacheEntry; readonly data: readonly (string | undefined)[] } | null;
}

/**
 * Estimates the memory that an entry keeps in use, in bytes. That includes what the router derives from the
 * classification and keeps with it.
 */
export function estimateEntryBytes({ fingerprint, parsed }: StatementCacheEntry): number {
  const { statements, effects, functions, referencedNames, namesOfWrites, unknownRelations } = parsed;
  const lists = [
    effects,
    functions,
    unknownRelations,
    ...Object.values(referencedNames),
    namesOfWrites.writtenRelations,
  ];
  const names = lists.reduce((sum, { length }) => sum + length, 0);
  return 1_600 + 1.5 * fingerprint.length + 300 * statements.length + 100 * names;
}
