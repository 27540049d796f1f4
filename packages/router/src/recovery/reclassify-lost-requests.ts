// Determines whether requests may have written data or changed session state on a server that was lost and can no
// longer be queried. The requests are classified again using the catalog of the next primary, which has the definitions
// of the functions and views that the requests use.

import { performance } from 'node:perf_hooks';
import type { SessionComponents } from '../frontend/session-components.ts';
import {
  type ClientRequest,
  getSideEffectsOfCalledCode,
  getUnresolvedCatalogNames,
  mayWrite,
  mayWriteDespiteClassification,
  reclassifyRequest,
} from '../requests/client-request.ts';

const CATALOG_POLL_MS = 200;

type CatalogComponents = SessionComponents<'classifier' | 'catalog' | 'context'>;

/** Resolves to true if any of these completed requests may have changed session state. */
export const mayHaveChangedSessionState = (
  requests: readonly ClientRequest[],
  components: CatalogComponents,
): Promise<boolean> =>
  anyMatchesWithCurrentCatalog(
    requests,
    request => getSideEffectsOfCalledCode(request) === 'state' || getSideEffectsOfCalledCode(request) === 'unknown',
    components,
  );

/** Resolves to true if the request may have written data on its server before that server was lost. */
export const lostRequestMayHaveWritten = (
  lostRequest: ClientRequest,
  components: CatalogComponents,
): Promise<boolean> =>
  anyMatchesWithCurrentCatalog(
    [lostRequest],
    request => mayWrite(request) || mayWriteDespiteClassification(request),
    components,
  );

/**
 * Resolves to true if any request satisfies `predicate` when classified with an up-to-date catalog. Waits for the
 * catalog if necessary. If the catalog is not available within `holdTimeoutMs`, assumes the worst and resolves to true.
 */
async function anyMatchesWithCurrentCatalog(
  requests: readonly ClientRequest[],
  predicate: (request: ClientRequest) => boolean,
  { classifier, catalog, context }: CatalogComponents,
): Promise<boolean> {
  // A statement that uses names unknown to the catalog cache is assumed to have every possible effect, so it satisfies
  // `predicate`. Keep trying until those names have been looked up on a primary.
  const deadlineAtMs = performance.now() + context.options.holdTimeoutMs;
  for (;;) {
    for (const request of requests) {
      reclassifyRequest(request, classifier);
      request.progress.recordCatalogState({ isStale: catalog.isStale });
    }
    const matches = requests.filter(predicate);
    if (matches.length === 0) return false;
    const unknownNames = matches.flatMap(getUnresolvedCatalogNames);
    if ((catalog.areKnownMissing(unknownNames) && !catalog.isStale) || performance.now() > deadlineAtMs) return true;
    catalog.recordUse(unknownNames);
    await catalog.waitForLoad(CATALOG_POLL_MS);
  }
}
