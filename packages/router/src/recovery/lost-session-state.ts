// Determines what requests may have done on a server that was lost and can no longer be audited. The requests are
// reclassified with the catalog of the next primary.

import { performance } from 'node:perf_hooks';
import type { SessionParts } from '../frontend/session-parts.ts';
import {
  type ClientRequest,
  hiddenSideEffects,
  mayHaveHiddenWrite,
  mayWrite,
  reclassify,
  unresolvedNames,
} from '../requests/client-request.ts';

const CATALOG_POLL_MS = 200;

type Parts = Pick<SessionParts, 'classifier' | 'catalog' | 'context'>;

/** Resolves to true if any of these completed requests may have changed session state. */
export const mayHaveChangedSession = (requests: readonly ClientRequest[], parts: Parts): Promise<boolean> =>
  anyMatchesWithCurrentCatalog(
    requests,
    request => hiddenSideEffects(request) === 'state' || hiddenSideEffects(request) === 'unknown',
    parts,
  );

/** Resolves to true if a request that was lost with its server may have written there. */
export const lostRequestMayHaveWritten = (lost: ClientRequest, parts: Parts): Promise<boolean> =>
  anyMatchesWithCurrentCatalog([lost], request => mayWrite(request) || mayHaveHiddenWrite(request), parts);

/**
 * Tests the requests against the catalog, and waits for it if necessary. Resolves to true if the hold timeout expires
 * first.
 */
async function anyMatchesWithCurrentCatalog(
  requests: readonly ClientRequest[],
  predicate: (request: ClientRequest) => boolean,
  { classifier, catalog, context }: Parts,
): Promise<boolean> {
  // Until a primary can be queried, assume that any statement may have run any code.
  const deadlineAtMs = performance.now() + context.options.holdTimeoutMs;
  for (;;) {
    for (const request of requests) {
      reclassify(request, classifier);
      request.usedStaleCatalog = catalog.isStale;
    }
    const matches = requests.filter(predicate);
    if (matches.length === 0) return false;
    const unknown = matches.flatMap(unresolvedNames);
    if ((catalog.areKnownMissing(unknown) && !catalog.isStale) || performance.now() > deadlineAtMs) return true;
    catalog.touch(unknown);
    await catalog.waitForLoad(CATALOG_POLL_MS);
  }
}
