// The first stage after a loss: sorts the requests that were in flight when a connection was lost. The requests are
// judged together, because the server may have run all of them.

import type { ConnectionLossDecision, ContinuityFailure, Retry } from './decisions.ts';
import type { ConnectionLossFacts, LostRequestFacts, RequestDoubt } from './facts.ts';
import { fail, findReasonNotToRerun, OUT_OF_ATTEMPTS } from './rerun.ts';

export function decideAfterConnectionLoss(facts: ConnectionLossFacts): ConnectionLossDecision {
  const { server, transaction, requests } = facts;
  // The client would read any further message as the rest of the row.
  if (facts.isMidRow) return { kind: 'disconnect' };
  const reason = findReasonNotToReplay(facts);
  if (reason === null) {
    const beginsOnPrimary = server === 'primary' && transaction === 'none';
    return { kind: 'replay', doubts: requests.map((_, i) => (i === 0 && beginsOnPrimary ? 'begin' : 'none')) };
  }
  const doubts = server === 'primary' ? findCommitDoubts(facts) : null;
  return doubts === null
    ? { kind: 'abandon', reason, requests: retryOrFail(facts, reason) }
    : { kind: 'check-commit-status', doubts };
}

/** Returns why the open transaction cannot be kept with its requests queued again, or null if it can. */
function findReasonNotToReplay(facts: ConnectionLossFacts): string | null {
  const { server, session, transaction, requests } = facts;
  const [first] = requests;
  const mayHaveRun = server === 'primary' && first !== undefined && !isKnownNotCommitted(first, facts) ? requests : [];
  const committing = mayHaveRun.find(({ mayCommit }) => mayCommit);
  if (committing !== undefined) return explainUnknownCommit(committing, requests.length);
  // Drivers send BEGIN together with the first statement. Such a transaction has no record yet, and needs none.
  const isNewTransaction =
    transaction === 'none' &&
    first?.control === 'begin' &&
    requests.every(({ control }) => control === 'none' || control === 'begin');
  if (transaction === 'elsewhere' || (transaction === 'none' && !isNewTransaction))
    return server === 'primary' && first?.mayCommit && first.responseStarted
      ? 'part of its response had been sent'
      : 'it ran outside a recorded transaction';
  if (!requests.every(canResend)) return 'part of it had been sent or answered';
  if (requests.some(({ isOutOfAttempts }) => isOutOfAttempts)) return OUT_OF_ATTEMPTS;
  // A transaction that changed nothing can commit without a replay.
  const mayOnlyCommit = transaction === 'lost-unchanged' && requests.every(({ control }) => control === 'commit');
  if (mayOnlyCommit && session.lostState.length === 0) return null;
  // Requests that follow the end of the transaction would be resent without the checks that precede a replay.
  const endIndex = mayHaveRun.findIndex(({ statusAfter }) => statusAfter === 'I');
  if (endIndex >= 0 && requests.slice(endIndex + 1).some(({ mayHaveExternalEffects }) => mayHaveExternalEffects))
    return 'a request behind it may have had effects outside the database';
  // Nothing that ran on a replica can take effect twice, so the setting does not apply there.
  return findReasonNotToRerun(server === 'replica' ? { ...session, continuity: 'on' } : session);
}

function explainUnknownCommit({ transactionId, responseStarted }: LostRequestFacts, requestCount: number): string {
  if (requestCount > 1) return 'several statements had been sent at once';
  if (transactionId === 'not-requested') return 'the router could not ask for its transaction ID';
  return responseStarted ? 'part of its response had been sent' : 'the server had not reported its transaction ID';
}

const canResend = ({ isComplete, awaitsSync, responseStarted }: LostRequestFacts): boolean =>
  (isComplete || awaitsSync) && !responseStarted;

/**
 * Returns the doubt to resolve for each request. Every request must be an autocommit transaction, except that the first
 * may be the COMMIT of an explicit transaction. Returns null if the outcome of any request cannot be determined, or if
 * none is in doubt.
 */
function findCommitDoubts(facts: ConnectionLossFacts): readonly RequestDoubt[] | null {
  if (facts.requests.every(request => wasAbortedByServer(request, facts))) return null;
  const doubts: RequestDoubt[] = [];
  // If a request is known not to have committed, the backend never started the later requests.
  let isRolledBack = false;
  for (const request of facts.requests) {
    const { transactionId, doubtfulRead, isOutOfAttempts } = request;
    isRolledBack ||= isKnownNotCommitted(request, facts);
    const isAutocommit = request.statusBefore === 'I' && request.statusAfter === 'I';
    const isTrackedCommit = doubts.length === 0 && transactionId !== 'not-requested';
    if (!canResend(request) || !(isAutocommit || isTrackedCommit)) return null;
    const mayResend = isAutocommit && !isOutOfAttempts;
    if (mayResend && isHarmless(request)) doubts.push(doubtfulRead === null ? 'none' : 'read');
    else if (isRolledBack) doubts.push('rolled-back');
    else if (transactionId === 'received' && request.error === 'none') doubts.push('commit');
    else if (mayResend && doubtfulRead === 'unknown-names') doubts.push('read');
    else return null;
  }
  return doubts.some(doubt => doubt !== 'none') ? doubts : null;
}

const isHarmless = ({ mayCommit, mayHaveExternalEffects }: LostRequestFacts): boolean =>
  !mayCommit && !mayHaveExternalEffects;

/**
 * Returns true if the backend committed nothing of the request and did not start any later request: it had not
 * received the Sync, it reported that it aborted the statement, or it exited without sending a message that precedes
 * the commit. That is the transaction ID, or the ReadyForQuery of a request that leaves its transaction open.
 */
function isKnownNotCommitted(request: LostRequestFacts, { receivedAllOutput }: ConnectionLossFacts): boolean {
  const { awaitsSync, responseStarted, error, transactionId, statusAfter, control, mayCommit } = request;
  if (awaitsSync || (error === 'fatal' && !responseStarted)) return true;
  const staysOpen = statusAfter !== 'I' && !mayCommit && (control === 'none' || control === 'begin');
  return receivedAllOutput && (transactionId === 'requested' || staysOpen);
}

/**
 * Returns true if the server ended the session before the first statement of a transaction completed. This happens at
 * shutdown, or when an operator terminates a connection that this client has only just checked out. A backend that has
 * committed never sends only the termination error: it either reports the commit first or sends nothing
 * (ProcessInterrupts in postgres.c, SyncRepWaitForLSN in syncrep.c).
 */
function wasAbortedByServer(request: LostRequestFacts, { wasTerminated }: ConnectionLossFacts): boolean {
  return (
    (request.error === 'fatal' || wasTerminated) &&
    request.isUndoneByAbort &&
    request.statusBefore === 'I' &&
    request.isComplete &&
    !request.responseStarted
  );
}

/** Decides for each request when the transaction cannot be kept and no commit status can be looked up. */
function retryOrFail(facts: ConnectionLossFacts, reason: string): readonly (Retry | ContinuityFailure)[] {
  const { server, requests } = facts;
  const onReplica = server === 'replica';
  const isOutsideTransaction = requests[0]?.statusBefore === 'I';
  const areRepeatable = requests.every(
    request =>
      request.isComplete &&
      ((onReplica && request.isReplicaRead) || (request.statusAfter === 'I' && isHarmless(request))),
  );
  // A read-only transaction that has returned nothing yet starts again on another server.
  const canRestart = onReplica && requests.every(({ isComplete, responseStarted }) => isComplete && !responseStarted);
  const firstUncommitted = requests.findIndex(request => isKnownNotCommitted(request, facts));
  const mayHaveEnded = firstUncommitted < 0 ? requests : requests.slice(0, firstUncommitted);
  const isOutcomeUnknown =
    !onReplica && requests[0]?.error !== 'fatal' && mayHaveEnded.some(({ mayCommit }) => mayCommit);
  // An aborted request is retried only if all later requests are. Otherwise their errors would overtake its response.
  const lastNotAborted = requests.map(request => wasAbortedByServer(request, facts)).lastIndexOf(false);
  return requests.map((request, i) => {
    const retry = request.isOutOfAttempts ? fail('no-server', facts.cause) : ({ kind: 'retry' } as const);
    if (request.error === 'discarded' || i > lastNotAborted) return retry;
    if (isOutsideTransaction && (areRepeatable || canRestart))
      return request.responseStarted ? fail('read-interrupted') : retry;
    if (isOutcomeUnknown) return fail('outcome-unknown', reason);
    const isAutocommitRead = request.isReplicaRead && request.statusBefore === 'I';
    return isAutocommitRead ? fail('read-interrupted') : fail('rolled-back', reason);
  });
}
