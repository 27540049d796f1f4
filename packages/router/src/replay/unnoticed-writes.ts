// Finds writes among the reads of a lost transaction. A schema change that bypasses the router can turn a read into a
// write before the router's next catalog poll. A replay leaves out the reads before a transaction's first write, so it
// must first confirm their classification with a catalog that is newer than those reads.

import { performance } from 'node:perf_hooks';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest, reclassifyRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { SessionState } from '../state/session-state.ts';

/** Call this after a request has completed on the primary. A replica rejects writes, so its reads need no record. */
export function recordLeadingPrimaryRead(state: SessionState, request: ClientRequest): void {
  const { transaction } = state;
  if (transaction === null || state.transactionHasWritten || !describeRequest(request).takesSnapshot) return;
  transaction.recordLeadingPrimaryRead(request.classifierGeneration, performance.now());
}

/**
 * Marks the open transaction as having written if the cached catalog shows that one of its reads may write. Returns
 * `unverified` if that catalog is older than the reads. The caller must then call again after the next poll.
 */
export function findUnnoticedWrites({
  state,
  classifier,
  catalog,
}: SessionComponents<'state' | 'classifier' | 'catalog'>): 'verified' | 'unverified' {
  const { transaction } = state;
  if (!transaction?.leadingPrimaryReads) return 'verified';
  const { generation, lastAtMs } = transaction.leadingPrimaryReads;
  // Without a record, any change of the catalog may concern the reads.
  if (transaction.replayDisabledReason !== null && generation !== classifier.generation) state.recordUnnoticedWrite();
  for (const { request } of transaction.recordedRequests) {
    reclassifyRequest(request, classifier);
    if (describeRequest(request).mayWrite) state.recordUnnoticedWrite();
  }
  return catalog.confirmChangesUntil(lastAtMs) ? 'verified' : 'unverified';
}
