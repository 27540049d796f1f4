// Says what a request may have done by the time that its connection is lost.

import { isQueryReplayable, mayHaveOutsideEffects, statementsMayCommitWrite } from '@understudy/sql';
import { type TransactionStatus } from '@understudy/wire';
import { type ClientRequest } from '../client-request.ts';
import { isLargeObjectCall } from '../large-objects.ts';
import { describeRequest } from './describe-request.ts';

/**
 * Returns true if the request may commit a write. If the connection is lost after such a request was sent, the outcome
 * is in doubt. `wroteBefore` is true if the open transaction may already have written.
 */
export function mayCommit(request: ClientRequest, statusBefore: TransactionStatus, wroteBefore: boolean): boolean {
  // A routing hint makes a statement count as a read, but the statement can still write if it runs on the primary.
  const hasReplicaHint = request.texts.some(text => text.parsed.followsReplicaHint);
  if (
    statementsMayCommitWrite(
      hasReplicaHint ? { statements: request.statements, destination: 'primary' } : request,
      statusBefore,
      wroteBefore,
    )
  )
    return true;
  return request.runsUnknownSql && describeRequest(request).statusAfter[statusBefore] === 'I';
}

/** Returns true if the request can be run again after its effects were rolled back. */
export function isReplayable(request: ClientRequest): boolean {
  if (isLargeObjectCall(request.messages)) return true;
  return !request.runsUnknownSql && !request.isTruncated && request.texts.every(text => isQueryReplayable(text.parsed));
}

/** Returns true if the request may have effects that a rollback does not undo. */
export function mayHaveExternalEffects(request: ClientRequest): boolean {
  return describeRequest(request).mayWrite && !isReplayable(request);
}

/** Returns true if `mayHaveOutsideEffects` holds for the request, as it is classified now. */
export const mayReachOutside = (request: ClientRequest, ignoresMissingNames = false): boolean =>
  (request.runsUnknownSql && !isLargeObjectCall(request.messages)) ||
  request.executedTexts.some(text => mayHaveOutsideEffects(text.parsed, ignoresMissingNames));

/** Returns true if the request starts with BEGIN and leaves a transaction open. */
export function opensTransaction(request: ClientRequest): boolean {
  const [first] = request.statements;
  return (
    first?.kind === 'transaction' && first.control.kind === 'begin' && describeRequest(request).statusAfter.I !== 'I'
  );
}
