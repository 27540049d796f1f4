// Determines what requests may have done on a server that was lost and can no longer be queried. The requests are classified again using the catalog of the next primary, which shows what their functions and views do.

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

/** Resolves to true if any request satisfies `predicate` when classified with an up-to-date catalog. Waits for the catalog if necessary, and also resolves to true if `holdTimeoutMs` passes first. */
async function anyMatchesWithCurrentCatalog(
  requests: readonly ClientRequest[],
  predicate: (request: ClientRequest) => boolean,
  { classifier, catalog, context }: Parts,
): Promise<boolean> {
  // A statement with names that the catalog cache has not resolved is assumed to do anything, so it matches. Keep trying until a primary has resolved those names.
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
