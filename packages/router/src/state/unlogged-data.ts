// Tracks whether a session has used the rows of unlogged relations, which the primary loses when it crashes or is
// replaced.

import type { CatalogFinding } from '@understudy/core/continuity';
import type { SqlClassifier, StatementCacheEntry } from '@understudy/sql';
import type { CatalogCache } from '../catalog/catalog-cache.ts';
import type { ClientRequest } from '../requests/client-request.ts';

/** A session with more unverified SQL texts than this is assumed to have used unlogged data, if there is any. */
export const MAX_UNVERIFIED_TEXTS = 256;

/** Returns true for a text whose relations are unknown, for example because it was too long for the parser. */
const isUnparsed = ({ fingerprint, parsed }: StatementCacheEntry): boolean =>
  fingerprint.length === 0 && parsed.statements.length > 0;

/** The use of unlogged data by one session. */
export class UnloggedDataTracker {
  #isUsed = false;
  /**
   * Texts that were not parsed, or that ran while the cached catalog was stale or lacked their names, as after CREATE
   * UNLOGGED TABLE.
   */
  #unverifiedTexts: Set<StatementCacheEntry> | null = null;
  /** True if older texts have been dropped from that set to keep it within its limit. */
  #hasDroppedTexts = false;

  get finding(): CatalogFinding {
    if (this.#isUsed) return 'yes';
    return this.#unverifiedTexts === null ? 'no' : 'unverified';
  }

  /** Records a request that is being sent to the primary. See {@link verify} for `hasUncommittedWrites`. */
  record(
    { executedTexts, usedStaleCatalog }: ClientRequest,
    classifier: SqlClassifier,
    catalog: CatalogCache,
    hasUncommittedWrites: boolean,
  ): void {
    if (this.#unverifiedTexts !== null && !catalog.isStale) this.verify(classifier, catalog, hasUncommittedWrites);
    for (const text of executedTexts) {
      const { unloggedData, statements } = text.parsed;
      this.#isUsed ||= unloggedData.isUsed;
      if (this.#isUsed) return;
      const isOnlyDdl = statements.length === 1 && statements[0]!.type === 'ddl';
      if (unloggedData.unknownNames.length === 0 && !isUnparsed(text) && (!usedStaleCatalog || isOnlyDdl)) continue;
      this.#unverifiedTexts ??= new Set();
      this.#unverifiedTexts.add(text.binding?.template ?? text);
      if (this.#unverifiedTexts.size <= MAX_UNVERIFIED_TEXTS) continue;
      this.#unverifiedTexts.delete(this.#unverifiedTexts.values().next().value!);
      this.#hasDroppedTexts = true;
    }
  }

  assumeUsed(): void {
    this.#isUsed = true;
  }

  /**
   * Classifies the unverified texts again, and asks the catalog cache for the names that it still lacks. If the session
   * `hasUncommittedWrites`, a missing name stays unverified, because the open transaction may have created the object.
   */
  verify(classifier: SqlClassifier, catalog: CatalogCache, hasUncommittedWrites: boolean): void {
    const texts = this.#unverifiedTexts;
    if (texts === null) return;
    for (const text of texts) {
      this.#classifyAgain(text, classifier, catalog);
      const { unknownNames } = text.parsed.unloggedData;
      if (hasUncommittedWrites && (unknownNames.length > 0 || this.#hasDroppedTexts)) continue;
      catalog.recordUse(unknownNames);
      if (!catalog.isStale && catalog.areKnownMissing(unknownNames)) texts.delete(text);
    }
    if (texts.size === 0) this.conclude(classifier, catalog);
  }

  /** Verifies all texts. Call this only if a poll has begun and ended since their transactions ended. */
  conclude(classifier: SqlClassifier, catalog: CatalogCache): void {
    for (const text of this.#unverifiedTexts ?? []) this.#classifyAgain(text, classifier, catalog);
    this.#unverifiedTexts = null;
    this.#hasDroppedTexts = false;
  }

  #classifyAgain(text: StatementCacheEntry, classifier: SqlClassifier, { lookup }: CatalogCache): void {
    classifier.reclassifyIfStale(text);
    const mayUseAny = this.#hasDroppedTexts || isUnparsed(text);
    this.#isUsed ||= text.parsed.unloggedData.isUsed || (mayUseAny && lookup.snapshot?.hasUnloggedTables === true);
  }
}
