// Reduces the requests that were in flight on a lost connection to the plain facts that `decideContinuity` needs.

import type { LostRequestFacts } from '@understudy/core/continuity';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { isReplayable, mayCommit, mayHaveExternalEffects, opensTransaction } from '../requests/description/outcomes.ts';
import { commitsOnlyAtSync } from '../requests/description/statements.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';

/** `transactionMayHaveWritten` refers to the requests of the open transaction that had completed. */
export function describeLostRequests(
  lost: readonly InFlightRequest[],
  transactionMayHaveWritten: boolean,
): readonly LostRequestFacts[] {
  let mayHaveWritten = transactionMayHaveWritten;
  return lost.map(entry => {
    const { request, statusBefore, statusAfter, responseStarted, commit } = entry;
    // PREPARE TRANSACTION has a lasting effect even if the transaction has written nothing.
    mayHaveWritten ||=
      describeRequest(request).mayWrite ||
      describeRequest(request).mayWriteDespiteClassification ||
      request.statements.some(({ type }) => type === 'two-phase-commit');
    return {
      statusBefore,
      statusAfter,
      control: describeControl(request),
      isComplete: request.complete,
      awaitsSync:
        !request.complete &&
        entry.connection.role === 'primary' &&
        !request.runsUnknownSql &&
        request.statements.every(commitsOnlyAtSync),
      isOutOfAttempts: request.progress.isOutOfAttempts,
      isReplicaRead:
        (request.kind !== 'function' && request.destination === 'replica' && request.complete) ||
        describeRequest(request).setupServer !== null,
      doubtfulRead: describeDoubtfulRead(request),
      mayCommit: mayCommit(request, statusBefore, statusBefore !== 'I' && mayHaveWritten),
      mayHaveExternalEffects: mayHaveExternalEffects(request),
      isUndoneByAbort: isUndoneByAbort(entry),
      transactionId: describeTransactionId(commit),
      responseStarted,
      error: entry.willRetry ? 'discarded' : entry.abortedByFatal ? 'fatal' : entry.failed ? 'error' : 'none',
    };
  });
}

function describeTransactionId(commit: InFlightRequest['commit']): LostRequestFacts['transactionId'] {
  if (commit !== null && commit.xid === undefined) return 'requested';
  return commit === null || commit.idQueryTiming === 'before-first-commit' ? 'not-requested' : 'received';
}

function describeControl(request: ClientRequest): LostRequestFacts['control'] {
  if (describeRequest(request).isPlainCommit) return 'commit';
  if (describeRequest(request).endsTransaction) return 'end';
  return opensTransaction(request) ? 'begin' : 'none';
}

function describeDoubtfulRead(request: ClientRequest): LostRequestFacts['doubtfulRead'] {
  if (!describeRequest(request).isSyntacticallyRead) return null;
  if (describeRequest(request).unresolvedNames.length > 0) return 'unknown-names';
  return request.usedStaleCatalog ? 'stale-catalog' : null;
}

const isUndoneByAbort = ({ request, hasCompletedStatement }: InFlightRequest): boolean =>
  !hasCompletedStatement &&
  !describeRequest(request).mayCommitInternally &&
  request.statements.every(({ kind }) => kind === 'read' || kind === 'write' || kind === 'transaction') &&
  isReplayable(request);
