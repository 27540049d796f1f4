// Says what a completed request may have left on its backend. A request is either analyzed completely, or unknown.
// After an unknown request, the session keeps its backend, and reads there, until the router knows more.

import {
  type CatalogSnapshot,
  maxSideEffectLevel,
  type ParsedQuery,
  type SideEffectLevel,
  type SqlClassifier,
  type StatementCacheEntry,
  UNNAMED_SETTING,
} from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import type { CatalogCache } from '../catalog/catalog-cache.ts';
import { type ClientRequest, getSettingNames } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { RequestDescription } from '../requests/description/request-description.ts';
import { customSettingNamesDefinedBy } from '../requests/description/statements.ts';
import { listUserFunctions, SettingNames } from '../requests/setting-names.ts';
import type { InFlightRequest } from './in-flight-request.ts';
import { mayRedefineTable } from './stateless-tables.ts';

/** The effects on a session of code that a request's text does not show. */
export interface CodeEffects {
  readonly sideEffects: SideEffectLevel;
  /** The settings that the request has named in calls of setting helpers, or in strings for dynamic SQL. */
  readonly settingNames: readonly string[];
}

export type RequestAnalysis =
  | ({ readonly kind: 'complete' } & CodeEffects)
  /** The effects are those that are known so far. A catalog will arrive, whereas a text is never analyzed later. */
  | ({ readonly kind: 'unknown'; readonly lacks: 'catalog' | 'text' } & CodeEffects);

const NO_EFFECTS: RequestAnalysis = { kind: 'complete', sideEffects: 'nothing', settingNames: [] };
export const UNKNOWN_TEXT: RequestAnalysis = {
  kind: 'unknown',
  lacks: 'text',
  sideEffects: 'unknown',
  settingNames: [],
};

/** @param mayUseOtherCode True if the request may have run definitions that its classification does not rest on. */
export function analyzeCompletion(
  entry: InFlightRequest,
  { sideEffects, queries, mayCommitInternally }: RequestDescription,
  catalog: CatalogSnapshot | null,
  mayUseOtherCode: boolean,
): RequestAnalysis {
  const { request } = entry;
  if (entry.hasRunNothing || (sideEffects === 'nothing' && !mayUseOtherCode && !mayCommitInternally)) return NO_EFFECTS;
  // The failure has undone the request's settings. A pin would keep the session from logging in anew for its retry.
  if (entry.hasHiddenReset && !entry.hasCommitTag && !queries.some(each => each.sideEffects === 'permanent'))
    return { kind: 'complete', sideEffects: 'state', settingNames: [] };
  if (hasRunUnknownText(entry, catalog)) return UNKNOWN_TEXT;
  const analyzed = queries.filter(each => !isUnknown(each));
  const runsCode = analyzed.some(mayRunCode);
  const isStale = request.usedStaleCatalog || (mayUseOtherCode && runsCode);
  const effects = findCodeEffects(
    analyzed,
    () => getSettingNames(request),
    isStale || (request.runsUnknownSql && sideEffects !== 'nothing') ? 'state' : 'nothing',
    catalog,
  );
  // A DO block may call a function that it has just defined.
  const lacksCatalog =
    runsCode && (isStale || mayCommitInternally || analyzed.some(each => listMissingNames(each).length > 0));
  return lacksCatalog ? { kind: 'unknown', lacks: 'catalog', ...effects } : { kind: 'complete', ...effects };
}

/**
 * Returns true if only definitions that the catalog lacks could give the request side effects. A procedure or DO block
 * may make such definitions itself.
 */
export function hasNoKnownSideEffects(request: ClientRequest): boolean {
  const { queries, mayCommitInternally } = describeRequest(request);
  const isFullyKnown = !request.runsUnknownSql && !request.isTruncated && request.kind !== 'function';
  return isFullyKnown && !mayCommitInternally && queries.every(each => each.knownSideEffects === 'nothing');
}

/** Returns true if the catalog has all of the request's definitions, except those of these temporary tables. */
export const lacksOnlyTables = (request: ClientRequest, tables: ReadonlySet<string>): boolean =>
  !request.usedStaleCatalog &&
  !request.statements.some(mayRedefineTable) &&
  describeRequest(request).queries.every(each => listMissingNames(each).every(name => tables.has(name)));

const isUnknown = ({ statements }: ParsedQuery): boolean => statements[0]?.kind === 'unknown';

/** A text that the server has rejected at its Parse, or in a failed transaction, has not run. */
function hasRunUnknownText(
  { request, connection, statusBefore, hasCompletedStatement }: InFlightRequest,
  catalog: CatalogSnapshot | null,
): boolean {
  if (statusBefore === 'E' && connection.status === 'E' && !hasCompletedStatement) return false;
  const { hasUnknownText, sideEffects } = describeRequest(request);
  if (request.kind === 'function') return sideEffects !== 'nothing';
  if (hasUnknownText && request.isTruncated) return true;
  return request.messages.some(({ type, statement }) => {
    if (type === FrontendMessageType.query) return hasUnknownText && isUnknown(request.executedTexts.at(-1)!.parsed);
    if (type !== FrontendMessageType.bind || statement?.state !== 'accepted') return false;
    const { parsed } = statement.classification;
    // No text shows the checks of a parameter's domain.
    const exceedsAudit = (type: number): boolean | undefined =>
      catalog?.mayParameterTypeAddEffects(type, { ...parsed, destination: 'primary', sideEffects: 'state' });
    return isUnknown(parsed) || (request.runsUnknownSql && statement.text.userDefinedTypes.some(exceedsAudit));
  });
}

const mayRunCode = (query: ParsedQuery): boolean =>
  !query.onlySelectsLiterals &&
  !query.onlySetsConstants &&
  !isUnknown(query) &&
  (listUserFunctions(query).length > 0 ||
    query.statements.some(({ kind, type }) => kind !== 'transaction' && type !== 'ddl' && type !== 'whole-database'));

const listMissingNames = ({ unloggedData }: ParsedQuery): readonly string[] => unloggedData.unknownNames;

/** Returns the `mentionedSettings` of the functions that the query can reach. */
export const listSettingsInCode = (query: ParsedQuery, catalog: CatalogSnapshot | null): readonly string[] =>
  [query.referencedNames, query.namesOfWrites].flatMap(names => catalog?.getReach(names).mentionedSettings ?? []);

/** Returns the effects of the code that the queries reach, given the names that their requests pass to it. */
export function findCodeEffects(
  queries: readonly ParsedQuery[],
  getNames: () => SettingNames,
  atLeast: SideEffectLevel,
  catalog: CatalogSnapshot | null,
): CodeEffects {
  const settingNames = new Set<string>();
  let worst = atLeast;
  for (const { sideEffects, helperCalls } of queries) {
    const named = helperCalls?.names.map(helper => getNames().get(helper));
    const isNamed = named?.every(names => names !== null);
    worst = maxSideEffectLevel(worst, helperCalls && isNamed ? helperCalls.sideEffects : sideEffects);
    for (const name of named?.flatMap(names => [...(names ?? [])]) ?? []) {
      settingNames.add(name);
      // Only a full audit finds a built-in setting.
      if (!name.includes('.')) worst = maxSideEffectLevel(worst, 'state');
    }
  }
  for (const query of queries.filter(each => each.runsDynamicSql))
    for (const name of [...(getNames().mentioned ?? [UNNAMED_SETTING]), ...listSettingsInCode(query, catalog)])
      if (name === UNNAMED_SETTING) worst = maxSideEffectLevel(worst, 'unknown');
      else settingNames.add(name);
  return { sideEffects: worst === 'transaction' ? 'nothing' : worst, settingNames: [...settingNames] };
}

/** If the catalog has changed, further texts are assumed to have the worst side effects of any code in it. */
export const MAX_UNKNOWN_TEXTS = 1_000;
/**
 * An audit is deferred for at most this many texts, and this long. The number is below the limits of everything else
 * that keeps texts until the catalog arrives.
 */
export const MAX_DEFERRED_TEXTS = 200;
const MAX_DEFERRAL_MS = 1_000;
/** Two polls suffice for a deferred audit. If they are slow, further waits would delay every request of the session. */
const MAX_CATALOG_WAITS = 3;

/** `after-own-definition` means that the request has succeeded in a transaction that may have defined its functions. */
export type UnknownRun = 'ordinary' | 'after-own-definition' | 'audit-deferred';

/** A session's requests that are unknown until the router has read the catalog. */
export class RequestsAwaitingCatalog {
  /** The value is true if the text has run `after-own-definition`. */
  readonly #texts = new Map<StatementCacheEntry, boolean>();
  readonly #names = new SettingNames();
  #hasFurtherTexts = false;
  /** The classifier's generation for the first request. */
  #generation: number | null = null;
  /** When the transaction of the latest request has ended (monotonic clock), or infinity while it is open. */
  #endedAtMs = Number.POSITIVE_INFINITY;
  /** The texts whose audit is deferred until the catalog has arrived, and the time of the first (monotonic clock). */
  #deferred: { readonly texts: Set<StatementCacheEntry>; readonly sinceMs: number } | null = null;
  #waitCount = 0;

  /** Returns true if one more request may wait for the catalog because of the deferred audit. */
  claimWait(): boolean {
    return this.#waitCount++ < MAX_CATALOG_WAITS;
  }

  get hasDeferredAudit(): boolean {
    return this.#deferred !== null;
  }

  /** True if the deferred audit has reached a limit. No further request may then be deferred. */
  get isAuditDue(): boolean {
    if (this.#deferred === null) return false;
    return this.#texts.size >= MAX_DEFERRED_TEXTS || performance.now() - this.#deferred.sinceMs >= MAX_DEFERRAL_MS;
  }

  /** True if the catalog shows side effects of a text whose audit was deferred. Call {@link analyze} first. */
  get hasDeferredSideEffects(): boolean {
    return [...(this.#deferred?.texts ?? [])].some(({ parsed }) => parsed.knownSideEffects !== 'nothing');
  }

  add(request: ClientRequest, run: UnknownRun): void {
    if (run === 'audit-deferred') this.#deferred ??= { texts: new Set(), sinceMs: performance.now() };
    this.#generation ??= request.classifierGeneration;
    for (const each of request.texts.filter(({ parsed }) => mayRunCode(parsed))) {
      const template = each.binding?.template ?? each;
      const text = template.general ?? template;
      if (this.#texts.size < MAX_UNKNOWN_TEXTS || this.#texts.has(text)) {
        this.#texts.set(text, run === 'after-own-definition' || this.#texts.get(text) === true);
        if (run === 'audit-deferred') this.#deferred?.texts.add(text);
      } else this.#hasFurtherTexts = true;
    }
    if (!this.#hasFurtherTexts) this.#names.addAll(getSettingNames(request));
    this.#endedAtMs = Number.POSITIVE_INFINITY;
  }

  /** Returns the time of the first call since the latest request (monotonic clock). */
  recordTransactionEnd(): number {
    this.#endedAtMs = Math.min(this.#endedAtMs, performance.now());
    return this.#endedAtMs;
  }

  /** True if a text itself calls a user-defined function, or has a DO block. */
  get callsUserCode(): boolean {
    const calls = ({ parsed }: StatementCacheEntry): boolean =>
      listUserFunctions(parsed).length > 0 || parsed.statements.some(({ type }) => type === 'do-block');
    return this.#hasFurtherTexts || [...this.#texts.keys()].some(calls);
  }

  /**
   * Returns the requests' effects, with the settings that their functions can set. Returns null, and asks for a poll,
   * if the catalog may still lack their code. Call this only after their transactions have ended.
   */
  analyze(classifier: SqlClassifier, catalog: CatalogCache): CodeEffects | null {
    this.recordTransactionEnd();
    const { snapshot } = catalog.lookup;
    for (const text of this.#texts.keys()) classifier.reclassifyIfStale(text);
    const queries = [...this.#texts.keys()].map(({ parsed }) => parsed);
    if (!catalog.hasCodeAsOf(this.#endedAtMs, queries.flatMap(listMissingNames)) || snapshot === null) return null;
    const hasRunDroppedFunction = [...this.#texts].some(
      ([{ parsed }, isOwn]) =>
        isOwn &&
        listUserFunctions(parsed).some(
          call => call.schema !== 'information_schema' && snapshot.getFunctionEffects(call) === null,
        ),
    );
    const atLeast = maxSideEffectLevel(
      hasRunDroppedFunction ? 'unknown' : 'nothing',
      this.#hasFurtherTexts && this.#generation !== classifier.generation ? snapshot.worstSideEffect : 'nothing',
    );
    const { sideEffects, settingNames } = findCodeEffects(queries, () => this.#names, atLeast, snapshot);
    const inCode = queries
      .filter(each => each.sideEffects !== 'nothing')
      .flatMap(({ effects, referencedNames, namesOfWrites }) => [
        ...customSettingNamesDefinedBy(effects),
        ...snapshot.getReach(referencedNames).settingNames,
        ...snapshot.getReach(namesOfWrites).settingNames,
      ]);
    return { sideEffects, settingNames: [...settingNames, ...inCode].filter(name => name.includes('.')) };
  }
}
