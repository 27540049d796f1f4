// The entries of the statement cache. It keeps classifications by fingerprint (the normalized text without literals),
// so that each distinct statement is parsed only once.

import { type StatementData } from '../fingerprint/statement-data.ts';
import type { ParsedQuery } from '../statement/parsed-query.ts';
import { type ParseTree } from '../syntax/parser.ts';
import { hashKey, SegmentedCache } from './segmented-cache.ts';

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
  /** The number of those transactions that have ended. */
  endedLeadingRunCount: number;
  /** Up to this `leadingRunCount`, a statement that names the time is expected later in the transaction. */
  precedesTimeUntilRun: number;
  /** Rises while this read's transactions write at any later point. */
  leadsToWriteScore: number;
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
  readonly binding: (StatementData & { readonly template: StatementCacheEntry }) | null;
}

/**
 * Estimates the memory that an entry keeps in use, in bytes. That includes what the router derives from the
 * classification and keeps with it.
 */
export function estimateEntryBytes({
  fingerprint,
  parsed,
}: Pick<StatementCacheEntry, 'fingerprint' | 'parsed'>): number {
  const { statements, effects, functions, referencedNames, namesOfWrites, unknownRelations } = parsed;
  const lists = [
    effects,
    functions,
    unknownRelations,
    ...Object.values(referencedNames),
    namesOfWrites.writtenRelations,
  ];
  const names = lists.reduce((sum, { length }) => sum + length, 0);
  return 1_800 + 1.5 * fingerprint.length + 300 * statements.length + 100 * names;
}

/** The memory of an entry that shares its fingerprint and classification with another, in bytes. */
const SHARING_ENTRY_BYTES = 400;
/** A new classification is compared with this many others of its fingerprint at most. */
const MAX_COMPARED_CLASSIFICATIONS = 4;
const [ENTRIES, TREES] = [1, 2];

type EntriesByTenant = Map<number, StatementCacheEntry>;

/**
 * The entries of all tenants, within one limit. A tenant is a role in a database. Tenants share the parse tree of a
 * fingerprint, and its classification if their catalogs lead to the same one.
 */
export class StatementCache {
  /** A parse tree is kept as JSON. It is evicted by itself when no further tenant needs it. */
  readonly #storage: SegmentedCache<EntriesByTenant | string>;
  #tenantCount = 0;

  constructor(getMaxBytes?: () => number) {
    this.#storage = new SegmentedCache(getMaxBytes);
  }

  /** The estimated memory in use. */
  get bytes(): number {
    return this.#storage.bytes;
  }

  addTenant(): number {
    return ++this.#tenantCount;
  }

  /** Returns the entries for the fingerprint `bytes[0..length)`, or null. */
  find(bytes: Uint8Array, length: number = bytes.length): EntriesByTenant | null {
    return this.#storage.find(ENTRIES, hashKey(ENTRIES, bytes, 0, length), bytes, 0, length) as EntriesByTenant | null;
  }

  /** Returns the fingerprint's parse tree from the cache, or else the result of `parse`. */
  getTree(fingerprint: Uint8Array, parse: () => ParseTree | null): ParseTree | null {
    // Most fingerprints occur once, and a tree is many times as large.
    if (this.find(fingerprint) === null) return parse();
    const hash = hashKey(TREES, fingerprint, 0, fingerprint.length);
    const cached = this.#storage.find(TREES, hash, fingerprint, 0, fingerprint.length);
    if (cached !== null) return JSON.parse(cached as string);
    const tree = parse();
    const json = JSON.stringify(tree);
    this.#storage.add(TREES, hash, fingerprint, json, SHARING_ENTRY_BYTES + fingerprint.length + json.length);
    return tree;
  }

  /** Records a tenant's new or reclassified entry. Replaces its `parsed` by an equal one that is already cached. */
  store(tenant: number, entry: StatementCacheEntry): void {
    const { fingerprint } = entry;
    const hash = hashKey(ENTRIES, fingerprint, 0, fingerprint.length);
    const entries = this.#storage.find(ENTRIES, hash, fingerprint, 0, fingerprint.length) as EntriesByTenant | null;
    if (entries === null)
      return this.#storage.add(ENTRIES, hash, fingerprint, new Map([[tenant, entry]]), estimateEntryBytes(entry));
    entries.delete(tenant);
    const distinct = new Set<ParsedQuery>();
    for (const { parsed } of entries.values()) distinct.add(parsed);
    const json = distinct.size > 0 && JSON.stringify(entry.parsed);
    entry.parsed =
      [...distinct].slice(-MAX_COMPARED_CLASSIFICATIONS).find(each => JSON.stringify(each) === json) ?? entry.parsed;
    let bytes = SHARING_ENTRY_BYTES * entries.size;
    for (const parsed of distinct.add(entry.parsed)) bytes += estimateEntryBytes({ fingerprint, parsed });
    this.#storage.resize(hash, entries.set(tenant, entry), bytes);
  }
}
