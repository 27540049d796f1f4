// Finds out whether lost requests may have had effects that a rollback does not undo. The requests are classified
// again with an up-to-date catalog, which may have to be loaded from the next primary first.

import { performance } from 'node:perf_hooks';
import type { SessionComponents } from '../frontend/session-components.ts';
import {
  type ClientRequest,
  getUnresolvedCatalogNames,
  isReplayable,
  reclassifyRequest,
} from '../requests/client-request.ts';

const CATALOG_POLL_MS = 200;

/**
 * Returns why the open transaction may have had such effects, or null if it had none. This covers the recorded
 * requests, and the queued ones that the lost server may have run: `head` and those behind it in its transaction.
 */
export async function findExternalEffect(
  { classifier, catalog, state, queue }: SessionComponents<'classifier' | 'catalog' | 'state' | 'queue'>,
  head: ClientRequest,
  deadlineAtMs: number,
): Promise<string | null> {
  const requests = (state.transaction?.recordedRequests ?? []).map(({ request }) => request);
  for (const queued of queue) {
    if (queued !== head && !queued.progress.inTransaction) break;
    if (queued.progress.attempts > 0) requests.push(queued);
  }
  // The cached catalog may lack DDL that the server had already applied when the requests ran.
  const usedStaleCatalog =
    catalog.lookup.snapshot !== null && requests.some(request => request.progress.usedStaleCatalog);
  for (;;) {
    for (const request of requests) reclassifyRequest(request, classifier);
    if (requests.every(isReplayable) && !(usedStaleCatalog && catalog.isStale)) return null;
    const unknownNames = requests.flatMap(getUnresolvedCatalogNames);
    if (catalog.areKnownMissing(unknownNames) && !catalog.isStale) return describeObstacle(requests, unknownNames);
    if (performance.now() > deadlineAtMs) return 'the catalog could not be read in time';
    catalog.recordUse(unknownNames);
    await catalog.waitForLoad(CATALOG_POLL_MS);
  }
}

function describeObstacle(requests: readonly ClientRequest[], [unknownName]: readonly string[]): string {
  if (requests.some(({ isTruncated }) => isTruncated)) return 'it has sent more data than the router keeps';
  if (requests.some(request => request.runsUnknownSql && !isReplayable(request)))
    return 'it has run SQL whose text the router lacks';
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

/** Returns the time (monotonic clock) until which recovery may wait for the request: as long as for a primary. */
export const getRecoveryDeadlineMs = ({ context }: SessionComponents<'context'>, request: ClientRequest): number =>
  request.arrivedAtMs + context.options.holdTimeoutMs;
