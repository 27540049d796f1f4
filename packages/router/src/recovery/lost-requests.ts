// Decides what a client receives for requests that were in flight on a lost server. Used when the router can neither
// replay the transaction nor look up whether it committed. A request is retried, reported as rolled back (57P01), or
// reported as having an unknown outcome (08007).

import { isEndOfTransaction } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import {
  commitOutcomeUnknownError,
  primaryLostRollbackError,
  type RouterFailure,
  readInterruptedError,
} from '../errors.ts';
import {
  type ClientRequest,
  mayCommit,
  mayHaveExternalEffects,
  opensTransaction,
  predictTransactionStatus,
} from '../requests/client-request.ts';

/** A request that was sent to a server that has since been lost. */
export interface LostRequest {
  readonly request: ClientRequest;
  /** Part of the response has reached the client, so a transparent retry is impossible. */
  readonly responseStarted: boolean;
  /** True if the backend sent a FATAL error for the request before any part of the request could have committed. */
  readonly abortedByFatal: boolean;
}

/** How to handle one lost request. */
export type LostRequestOutcome =
  /** Retry the request: it had no lasting effect, and the client has seen none of its response. */
  | { readonly kind: 'retry' }
  /**
   * Fail the request. `status` goes into the ReadyForQuery, and is 'E' while the client believes that a transaction is
   * open.
   */
  | { readonly kind: 'failed'; readonly failure: RouterFailure; readonly status: TransactionStatus };

/**
 * Returns one outcome for each request that was in flight on a lost server, in order. The requests are classified
 * together: if any of them may commit, the outcome of all is unknown, because the server may have run them all before
 * it failed.
 *
 * @param status transaction status before the first request
 * @param transactionHasWritten whether the open transaction may have written before these requests
 * @param role the server's role; a replica commits nothing, so on a replica the outcome is never unknown
 * @param reason human-readable explanation, for the error message, of why the router could not recover the requests
 */
export function classifyLostRequests(
  lost: readonly LostRequest[],
  status: TransactionStatus,
  transactionHasWritten: boolean,
  role: 'primary' | 'replica' = 'primary',
  reason: string = 'a statement was under way',
): LostRequestOutcome[] {
  if (status === 'I' && lost.every(lostRequest => isSafeToRetry(lostRequest.request, role))) {
    return lost.map(lostRequest =>
      lostRequest.responseStarted
        ? { kind: 'failed', failure: readInterruptedError(), status: 'I' }
        : { kind: 'retry' },
    );
  }
  // A read-only transaction that has returned nothing yet restarts on another server.
  if (
    role === 'replica' &&
    status === 'I' &&
    lost.every(lostRequest => !lostRequest.responseStarted && lostRequest.request.complete)
  )
    return lost.map(() => ({ kind: 'retry' }));
  let statusBefore = status;
  let isOutcomeUnknown = false;
  // Check whether any request may have committed. None has if the server was a replica, or if the backend aborted the
  // first request and so never started the others.
  for (const { request } of lost[0]?.abortedByFatal === true || role === 'replica' ? [] : lost) {
    isOutcomeUnknown ||= mayCommit(request, statusBefore, transactionHasWritten || statusBefore !== 'I');
    statusBefore = predictTransactionStatus(request, statusBefore);
  }
  let currentStatus = status;
  return lost.map(({ request }) => {
    const inTransaction = currentStatus !== 'I';
    currentStatus = predictTransactionStatus(request, currentStatus);
    const failure = isOutcomeUnknown
      ? commitOutcomeUnknownError(reason)
      : inTransaction || currentStatus !== 'I' || !isCompleteReplicaRead(request)
        ? primaryLostRollbackError(reason)
        : readInterruptedError();
    return { kind: 'failed', failure, status: currentStatus === 'I' ? 'I' : 'E' };
  });
}

/**
 * Returns true if the first request opens a transaction and no request ends it. This happens when a driver pipelines
 * BEGIN with the first statement. There is no recorded transaction to replay yet, so the requests are simply resent,
 * provided that they have no effects outside the database (see `SessionRecovery.failIfLostTransactionNotRetryable`).
 */
export function areAllInOneNewTransaction(lost: readonly LostRequest[]): boolean {
  const [first] = lost;
  return (
    first !== undefined &&
    opensTransaction(first.request) &&
    lost.every(({ request }) => !request.statements.some(isEndOfTransaction))
  );
}

/**
 * Returns true if a request that was sent outside a transaction can be repeated on another server. This holds for a
 * read that was sent to a replica, and for a complete request that only reads, prepares statements or changes settings.
 */
function isSafeToRetry(request: ClientRequest, role: 'primary' | 'replica'): boolean {
  if (role === 'replica' && isCompleteReplicaRead(request)) return true;
  return (
    request.complete &&
    predictTransactionStatus(request, 'I') === 'I' &&
    !mayCommit(request, 'I', false) &&
    !mayHaveExternalEffects(request)
  );
}

function isCompleteReplicaRead(request: ClientRequest): boolean {
  return request.kind !== 'function' && request.destination === 'replica' && request.complete;
}
