// The entry point of SQL classification. The classifier computes a query's fingerprint (the normalized text without
// literals) and looks the fingerprint up in a cache. Only on a cache miss is the fingerprint parsed and classified.

import {
  type CatalogLookup,
  EMPTY_CATALOG_LOOKUP,
  type FunctionRoutingOverrides,
  NO_FUNCTION_OVERRIDES,
} from '../catalog/database-facts.ts';
import { Fingerprinter } from '../fingerprint/fingerprinter.ts';
import { parseLeadingHints } from '../statement/hints.ts';
import type { ParsedQuery } from '../statement/parsed-query.ts';
import type { ClassificationReasonCode } from '../statement/reasons.ts';
import { quotePrimaryKeywordInSetRoute } from '../statement/router-commands.ts';
import type { SqlParser } from '../syntax/parser.ts';
import { decodeUtf8, encodeUtf8, maxUtf8Length } from '../syntax/utf8.ts';
import { buildFallbackClassification, buildParsedQuery } from './build-parsed-query.ts';
import type { ClassificationContext } from './classify-statement.ts';
import { StatementCache, type StatementCacheEntry } from './statement-cache.ts';
import { estimateUnparsedSideEffects } from './unparsed-text.ts';

export interface SqlClassifierOptions {
  readonly parser: SqlParser;
  /**
   * Looks up the effects of the functions, relations and other objects in the database's catalog. Each classifier
   * serves one database.
   */
  readonly facts?: CatalogLookup;
  readonly overrides?: FunctionRoutingOverrides;
  /** Maximum number of cached fingerprints. Defaults to 10,000. */
  readonly maxEntries?: number;
}

const DEFAULT_MAX_ENTRIES = 10_000;

/**
 * The reason codes of statements that were never parsed. `too-long` means that the text is too long, and
 * `read-otherwise` that the client's settings make its string literals ambiguous. Such statements have no fingerprint
 * and cannot be reclassified.
 */
const UNPARSED_REASONS: ReadonlySet<ClassificationReasonCode> = new Set<ClassificationReasonCode>([
  'too-long',
  'read-otherwise',
]);

/** Classifies the queries of one database, with a cache keyed by fingerprint. Classification never throws. */
export class SqlClassifier {
  readonly #parser: SqlParser;
  readonly #context: ClassificationContext;
  readonly #cache: StatementCache;
  readonly #fingerprinter: Fingerprinter = new Fingerprinter();
  #catalogGeneration = 0;

  constructor(options: SqlClassifierOptions) {
    this.#parser = options.parser;
    this.#context = {
      facts: options.facts ?? EMPTY_CATALOG_LOOKUP,
      overrides: options.overrides ?? NO_FUNCTION_OVERRIDES,
    };
    this.#cache = new StatementCache(options.maxEntries ?? DEFAULT_MAX_ENTRIES);
  }

  /**
   * Classifies the SQL text in `bytes[start..end)`, as it appears in a Query or Parse message without the terminating
   * zero byte.
   */
  classifyBytes(bytes: Uint8Array, start: number = 0, end: number = bytes.length): StatementCacheEntry {
    this.#fingerprinter.scan(bytes, start, end);
    return this.#fingerprinter.tooLong ? this.#classifyUnparsed('too-long', bytes, start, end) : this.#findOrClassify();
  }

  /**
   * Classifies a text whose string literals cannot be delimited reliably (see {@link canScanSqlBytes}). Such a text
   * always goes to the primary.
   */
  classifyUnscannable(bytes: Uint8Array, start: number, end: number): StatementCacheEntry {
    return this.#classifyUnparsed('read-otherwise', bytes, start, end);
  }

  /** Classifies SQL given as a string. */
  classifyText(sql: string): StatementCacheEntry {
    this.#fingerprinter.scanText(sql);
    if (!this.#fingerprinter.tooLong) return this.#findOrClassify();
    const bytes = new Uint8Array(maxUtf8Length(sql));
    return this.#classifyUnparsed('too-long', bytes, 0, encodeUtf8(sql, bytes));
  }

  #classifyUnparsed(
    code: ClassificationReasonCode,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): StatementCacheEntry {
    const parsed = {
      ...buildFallbackClassification(code),
      sideEffects: estimateUnparsedSideEffects(bytes, start, end),
    };
    return createCacheEntry(new Uint8Array(0), 0, parsed, this.#catalogGeneration);
  }

  /**
   * Records that a replica rejected the statement with SQLSTATE 25006 (read_only_sql_transaction). The statement then
   * goes to the primary until the catalog changes.
   */
  recordReadOnlyError(statement: StatementCacheEntry): void {
    statement.runStats.failedAsReadOnly = true;
    statement.parsed = redirectToPrimary(statement.parsed);
  }

  /**
   * Marks all cached classifications as stale after a catalog change. Each statement is reclassified on its next use.
   * Reclassification also undoes {@link recordReadOnlyError}.
   */
  invalidate(): void {
    this.#catalogGeneration++;
  }

  /** Increases with each {@link invalidate}. A classification from an older generation must be refreshed before use. */
  get generation(): number {
    return this.#catalogGeneration;
  }

  get stats(): { readonly size: number; readonly hits: number; readonly misses: number } {
    return { size: this.#cache.size, hits: this.#cache.hits, misses: this.#cache.misses };
  }

  #findOrClassify(): StatementCacheEntry {
    const fingerprinter = this.#fingerprinter;
    const cached = this.#cache.find(fingerprinter.bytes, fingerprinter.length, fingerprinter.hash);
    if (cached) {
      if (cached.catalogGeneration !== this.#catalogGeneration) this.#reclassify(cached, fingerprinter.text());
      return cached;
    }
    const entry = createCacheEntry(
      fingerprinter.bytes.slice(0, fingerprinter.length),
      fingerprinter.hash,
      this.#classify(fingerprinter.text()),
      this.#catalogGeneration,
    );
    this.#cache.add(entry);
    return entry;
  }

  /**
   * Reclassifies a statement if the catalog has changed since the statement was classified. For callers that keep a
   * `StatementCacheEntry` instead of looking up the text again.
   */
  reclassifyIfStale(statement: StatementCacheEntry): void {
    if (statement.catalogGeneration === this.#catalogGeneration || UNPARSED_REASONS.has(statement.parsed.reason.code))
      return;
    this.#reclassify(statement, decodeUtf8(statement.fingerprint, 0, statement.fingerprint.length));
  }

  #reclassify(statement: StatementCacheEntry, sql: string): void {
    statement.parsed = this.#classify(sql);
    statement.catalogGeneration = this.#catalogGeneration;
    statement.runStats.failedAsReadOnly = false;
  }

  /** Parses and classifies a fingerprint. */
  #classify(sql: string): ParsedQuery {
    const hints = parseLeadingHints(sql);
    // The parser rejects an empty text, but the server accepts it.
    if (sql === '') return buildParsedQuery({ stmts: [] }, hints, this.#context);
    try {
      return buildParsedQuery(this.#parser.parse(quotePrimaryKeywordInSetRoute(sql)), hints, this.#context);
    } catch {
      // The statement goes to the primary, so that the client gets PostgreSQL's own syntax error.
      return buildFallbackClassification('unparsable', hints);
    }
  }
}

function redirectToPrimary(parsed: ParsedQuery): ParsedQuery {
  if (parsed.destination !== 'replica') return parsed;
  const reason = { code: 'refused-read-only', detail: '' } as const;
  return {
    ...parsed,
    destination: 'primary',
    reason,
    statements: parsed.statements.map(statement => ({ ...statement, reason })),
    isMultiplexable: false,
  };
}

function createCacheEntry(
  fingerprint: Uint8Array,
  hash: number,
  parsed: ParsedQuery,
  catalogGeneration: number,
): StatementCacheEntry {
  return {
    fingerprint,
    hash,
    parsed,
    catalogGeneration,
    runStats: { failedAsReadOnly: false, meanDurationMs: 0, meanResponseBytes: 0, runCount: 0 },
  };
}
