// Finds out what requests may have done on a server that was lost: written, changed the session, or had effects that a
// rollback does not undo. The requests are classified again with the catalog of the next primary.

import { performance } from 'node:perf_hooks';
import { isReplayVerifiable, mayDefineStatefulCode, type ReferencedNames } from '@understudy/sql';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest, reclassifyRequest, recordCatalogState } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { isReplayable, mayReachOutside } from '../requests/description/outcomes.ts';
import { namesTransactionTime } from '../requests/description/transaction-time.ts';
import { type OpenTransaction } from '../state/open-transaction.ts';
import { formatStatementFingerprint } from '../stats/statement-sampler.ts';

type Components = SessionComponents<'context' | 'classifier' | 'catalog' | 'state' | 'queue'>;

export const CATALOG_POLL_MS = 200;

/**
 * Returns why the open transaction may have had such effects, or null if it had none. This covers the recorded
 * requests, and the queued ones that the lost server may have run: `head` and those behind it in its transaction.
 */
export async function findExternalEffect(
  components: Components,
  head: ClientRequest,
  deadlineAtMs: number,
): Promise<string | null> {
  const { catalog } = components;
  const requests = listRequestsThatRan(components, head);
  // The cached catalog may lack DDL that the server had already applied when the requests ran.
  const usedStaleCatalog = catalog.lookup.snapshot !== null && requests.some(request => request.usedStaleCatalog);
  const obstacles = await filterWithCurrentCatalog(
    requests,
    request => !isReplayable(request) || (usedStaleCatalog && catalog.isStale),
    components,
    deadlineAtMs,
  );
  if (obstacles === null) return 'the catalog could not be read in time';
  return obstacles.length === 0 ? null : describeObstacle(obstacles);
}

function listRequestsThatRan({ state, queue }: Components, head: ClientRequest | null): ClientRequest[] {
  const requests = (state.transaction?.recordedRequests ?? []).map(({ request }) => request);
  for (const queued of queue) {
    if (queued !== head && !queued.progress.inTransaction) break;
    if (queued.progress.attempts > 0) requests.push(queued);
  }
  return requests;
}

/**
 * Returns true if the transaction that is about to fail may have had effects outside the database. It does not wait for
 * the catalog, and assumes the worst of a name that the cached one lacks. `lost` are requests that were in flight.
 */
export function mayHaveHadOutsideEffects(components: Components, lost: readonly ClientRequest[] = []): boolean {
  const { state, queue, classifier, catalog } = components;
  const unrecorded = state.transaction === null ? [] : state.transaction.unrecordedRequests;
  if (unrecorded === null) return true;
  const requests = [...unrecorded, ...listRequestsThatRan(components, queue.head ?? null), ...lost];
  for (const request of requests) reclassifyRequest(request, classifier);
  const definesCode = requests.some(({ statements }) => statements.some(mayDefineStatefulCode));
  return requests.some(request => {
    // If the primary lacks a name too, then only the transaction itself can have defined it.
    const usesOwnObjects = !definesCode && catalog.areKnownMissing(describeRequest(request).unresolvedNames);
    const mayLackCode = request.usedStaleCatalog && !catalog.hasCodeAsOf(request.arrivedAtMs, []);
    return mayLackCode || mayReachOutside(request, usesOwnObjects);
  });
}

/**
 * Returns why a replay could store other values than the lost transaction did although all responses are equal, or
 * null. Call this after {@link findExternalEffect}, which brings the classifications up to date.
 */
export function findUnverifiableWrite({ catalog }: Components, transaction: OpenTransaction): string | null {
  const requests = transaction.recordedRequests.map(({ request }) => request);
  const first = requests.map(describeRequest).find(each => each.takesSnapshot || each.mayWrite);
  if (transaction.hasTimeAfterReads || (first?.isPlainRead && requests.some(namesTransactionTime)))
    return 'its now() would be later than its reads';
  const usesTablesInCode = (names: ReferencedNames): boolean =>
    catalog.lookup.snapshot?.getReach(names).plansWhileRunning === true;
  const text = requests
    .flatMap(request => request.executedTexts)
    .find(({ parsed }) => !isReplayVerifiable(parsed, usesTablesInCode));
  return text ? `a second run might store other values: ${formatStatementFingerprint(text.fingerprint)}` : null;
}

/** Resolves to true if any of these completed requests may have changed session state. */
export const mayHaveChangedSessionState = (
  requests: readonly ClientRequest[],
  components: Components,
): Promise<boolean> => mayMatch(requests, request => describeRequest(request).sideEffects !== 'nothing', components);

/** Resolves to true if the request may have written data on its server before that server was lost. */
export const lostRequestMayHaveWritten = (request: ClientRequest, components: Components): Promise<boolean> =>
  mayMatch(
    [request],
    () => describeRequest(request).mayWrite || describeRequest(request).mayWriteDespiteClassification,
    components,
  );

type Predicate = (request: ClientRequest) => boolean;

/** Assumes the worst if the catalog cannot be read within `holdTimeoutMs`. */
async function mayMatch(
  requests: readonly ClientRequest[],
  predicate: Predicate,
  components: Components,
): Promise<boolean> {
  const matchesNow: Predicate = request => {
    recordCatalogState(request, components.catalog.isStale);
    return predicate(request);
  };
  const deadlineAtMs = performance.now() + components.context.options.holdTimeoutMs;
  return (await filterWithCurrentCatalog(requests, matchesNow, components, deadlineAtMs))?.length !== 0;
}

/**
 * Returns the requests that satisfy `predicate` once their names have been looked up on a primary, because an unknown
 * name counts as having every effect. Returns null at the deadline (monotonic clock).
 */
async function filterWithCurrentCatalog(
  requests: readonly ClientRequest[],
  predicate: Predicate,
  { classifier, catalog }: Components,
  deadlineAtMs: number,
): Promise<readonly ClientRequest[] | null> {
  for (;;) {
    for (const request of requests) reclassifyRequest(request, classifier);
    const matches = requests.filter(predicate);
    const unknownNames = matches.flatMap(request => describeRequest(request).unresolvedNames);
    if (matches.length === 0 || (catalog.areKnownMissing(unknownNames) && !catalog.isStale)) return matches;
    if (performance.now() > deadlineAtMs) return null;
    catalog.recordUse(unknownNames);
    await catalog.waitForLoad(CATALOG_POLL_MS);
  }
}

function describeObstacle(requests: readonly ClientRequest[]): string {
  const [unknownName] = requests.flatMap(request => describeRequest(request).unresolvedNames);
  if (requests.some(({ isTruncated }) => isTruncated)) return 'it has sent more data than the router keeps';
  if (requests.some(request => request.runsUnknownSql)) return 'it has run SQL whose text the router lacks';
  return unknownName === undefined
    ? 'it may have had effects outside the database'
    : `it uses ${unknownName.replace(/^\./, '')}, which is not in the catalog`;
}

/** Waits until the router has a cached copy of the database's catalog, or until the deadline passes. */
export async function awaitCatalog({ catalog }: SessionComponents<'catalog'>, deadlineAtMs: number): Promise<void> {
  while (catalog.lookup.snapshot === null && performance.now() < deadlineAtMs) {
    catalog.recordUse([]);
    await catalog.waitForLoad(CATALOG_POLL_MS);
  }
}
