// The entry point of SQL classification. It fingerprints a query, looks the fingerprint up in the cache, and parses and classifies it only on a miss.

import { type CachedStatement, StatementCache } from './cache.ts';
import type { Knowledge } from './classify.ts';
import { Fingerprinter } from './fingerprint.ts';
import { type DatabaseFacts, type FunctionOverrides, NO_FACTS, NO_OVERRIDES } from './functions.ts';
import { leadingHints } from './hints.ts';
import type { SqlParser } from './parser.ts';
import { quoteReservedRoute } from './router-commands.ts';
import type { ReasonCode } from './reasons.ts';
import type { Unit } from './statement.ts';
import { unitOf, unknownUnit } from './unit.ts';
import { leftByUnread } from './unread.ts';
import { decodeUtf8, encodeUtf8, utf8Bound } from './utf8.ts';

export interface SqlClassifierOptions {
  readonly parser: SqlParser;
  /** Facts from the database's catalog. Each classifier serves one database. */
  readonly facts?: DatabaseFacts;
  readonly overrides?: FunctionOverrides;
  /** Maximum number of cached fingerprints. Defaults to 10,000. */
  readonly maxEntries?: number;
}

const DEFAULT_MAX_ENTRIES = 10_000;

/** Statements classified with these reasons have no fingerprint and cannot be reclassified. */
const UNREAD: ReadonlySet<ReasonCode> = new Set<ReasonCode>(['too-long', 'read-otherwise']);

/** Classifies the queries of one database, with a cache keyed by fingerprint. Classification never throws. */
export class SqlClassifier {
  readonly #parser: SqlParser;
  readonly #knowledge: Knowledge;
  readonly #cache: StatementCache;
  readonly #fingerprinter: Fingerprinter = new Fingerprinter();
  #factsGeneration = 0;

  constructor(options: SqlClassifierOptions) {
    this.#parser = options.parser;
    this.#knowledge = { facts: options.facts ?? NO_FACTS, overrides: options.overrides ?? NO_OVERRIDES };
    this.#cache = new StatementCache(options.maxEntries ?? DEFAULT_MAX_ENTRIES);
  }

  /** Classifies the SQL text in `bytes[start..end)`, as it appears in a Query or Parse message without the terminating zero byte. */
  classifyBytes(bytes: Uint8Array, start: number = 0, end: number = bytes.length): CachedStatement {
    this.#fingerprinter.scan(bytes, start, end);
    return this.#fingerprinter.tooLong ? this.#unread('too-long', bytes, start, end) : this.#lookUp();
  }

  /** Classifies a text whose string literals cannot be delimited reliably (see {@link canScanSqlBytes}). It goes to the primary. */
  unreadable(bytes: Uint8Array, start: number, end: number): CachedStatement {
    return this.#unread('read-otherwise', bytes, start, end);
  }

  /** Classifies SQL given as a string. */
  classifyText(sql: string): CachedStatement {
    this.#fingerprinter.scanText(sql);
    if (!this.#fingerprinter.tooLong) return this.#lookUp();
    const bytes = new Uint8Array(utf8Bound(sql));
    return this.#unread('too-long', bytes, 0, encodeUtf8(sql, bytes));
  }

  #unread(code: ReasonCode, bytes: Uint8Array, start: number, end: number): CachedStatement {
    const unit = { ...unknownUnit(code), leaves: leftByUnread(bytes, start, end) };
    return newEntry(new Uint8Array(0), 0, unit, this.#factsGeneration);
  }

  /** Records that a replica rejected the statement with 25006, so that it goes to the primary from now on. */
  learnRefusedReadOnly(statement: CachedStatement): void {
    statement.learned.refusedReadOnly = true;
    statement.unit = corrected(statement.unit);
  }

  /** Marks all cached classifications as stale after a catalog change. Each statement is reclassified on its next use, and recorded 25006 refusals are cleared. */
  functionsChanged(): void {
    this.#factsGeneration++;
  }

  /** Increases with each {@link invalidate}. A classification from an older generation must be refreshed before use. */
  get generation(): number {
    return this.#factsGeneration;
  }

  get stats(): { readonly size: number; readonly hits: number; readonly misses: number } {
    return { size: this.#cache.size, hits: this.#cache.hits, misses: this.#cache.misses };
  }

  #lookUp(): CachedStatement {
    const scan = this.#fingerprinter;
    const found = this.#cache.find(scan.bytes, scan.length, scan.hash);
    if (found) {
      if (found.factsGeneration !== this.#factsGeneration) this.#renew(found, scan.text());
      return found;
    }
    const entry = newEntry(scan.bytes.slice(0, scan.length), scan.hash, this.#classify(scan.text()), this.#factsGeneration);
    this.#cache.add(entry);
    return entry;
  }

  /** Reclassifies a statement that the caller has kept, if the catalog has changed since it was classified. */
  bringUpToDate(statement: CachedStatement): void {
    if (statement.factsGeneration === this.#factsGeneration || UNREAD.has(statement.unit.reason.code)) return;
    this.#renew(statement, decodeUtf8(statement.fingerprint, 0, statement.fingerprint.length));
  }

  #renew(statement: CachedStatement, sql: string): void {
    statement.unit = this.#classify(sql);
    statement.factsGeneration = this.#factsGeneration;
    statement.learned.refusedReadOnly = false;
  }

  /** Parses and classifies a fingerprint. */
  #classify(sql: string): Unit {
    const hints = leadingHints(sql);
    // The parser rejects an empty text, but the server accepts it.
    if (sql === '') return unitOf({ stmts: [] }, hints, this.#knowledge);
    try {
      return unitOf(this.#parser.parse(quoteReservedRoute(sql)), hints, this.#knowledge);
    } catch {
      // The statement goes to the primary, which reports the syntax error better than the router could.
      return unknownUnit('unparsable', hints);
    }
  }
}

function corrected(unit: Unit): Unit {
  if (unit.demand !== 'replica') return unit;
  const reason = { code: 'refused-read-only', detail: '' } as const;
  return { ...unit, demand: 'primary', reason, statements: unit.statements.map(statement => ({ ...statement, reason })), plainRead: false };
}

function newEntry(fingerprint: Uint8Array, hash: number, unit: Unit, factsGeneration: number): CachedStatement {
  return { fingerprint, hash, unit, factsGeneration, learned: { refusedReadOnly: false, meanMs: 0, meanBytes: 0, runs: 0 } };
}
