// The third stage after a loss: decides whether an open transaction that is on no server continues by a replay.
//
// Equal responses are not enough. The client has been told that it holds the transaction's locks, and those locks were
// free from the loss until the replay. The transaction continues only if no other transaction can have used them.

import type { TransactionContinuityDecision } from './decisions.ts';
import type { LockFindings, TransactionContinuityFacts } from './facts.ts';
import { fail, findReasonNotToRerun } from './rerun.ts';

export function decideForLostTransaction(facts: TransactionContinuityFacts): TransactionContinuityDecision {
  const { findings } = facts;
  if (findings.replay === undefined) return decideBeforeReplay(facts);
  if (findings.replay.kind === 'failed') return fail('replay-failed', findings.replay.reason);
  if (!facts.mayHaveHeldLocks) return { kind: 'resume' };
  if (findings.locks === undefined) return { kind: 'check', subject: 'locks' };
  const reason = findReasonToDistrustLocks(findings.locks);
  return reason === null ? { kind: 'resume' } : fail('replay-failed', reason);
}

function decideBeforeReplay(facts: TransactionContinuityFacts): TransactionContinuityDecision {
  const { session, nextRequest, hasBeenOnPrimary, hasUntrackedCommit, findings } = facts;
  if (nextRequest === 'rollback' || (nextRequest === 'commit' && facts.hasFailed))
    return { kind: 'end', outcome: 'rollback' };
  if (hasUntrackedCommit && facts.hasWritten)
    return fail('outcome-unknown', 'it may have written by way of a view or a function');
  const needsReplay = nextRequest !== 'commit' || facts.mayHaveChanges;
  const reason = hasBeenOnPrimary ? findReasonNotToRerun(session) : session.replayDisabledReason;
  if (needsReplay && reason !== null) return fail('rolled-back', reason);
  // Neither a commit without a server nor a replay repeats the reads, so none of them may have written.
  if (findings.reads === undefined) return { kind: 'check', subject: 'reads' };
  if (findings.reads === 'unverifiable')
    return fail(hasUntrackedCommit ? 'outcome-unknown' : 'rolled-back', 'the catalog could not be read in time');
  if (!needsReplay) return { kind: 'end', outcome: 'commit' };
  const effect = hasBeenOnPrimary ? findings.externalEffect : null;
  if (effect === undefined) return { kind: 'check', subject: 'externalEffect' };
  return effect === null ? { kind: 'replay' } : fail('rolled-back', effect);
}

/** The locks that a plain read takes, as `locktype mode`. They exclude nothing but DDL. */
const READ_LOCKS: ReadonlySet<string> = new Set([
  'virtualxid ExclusiveLock',
  'relation AccessShareLock',
  'object AccessShareLock',
  'relation SIReadLock',
  'page SIReadLock',
  'tuple SIReadLock',
]);

/** The locks that come with writing or locking rows. */
const ROW_LOCKS: ReadonlySet<string> = new Set([
  'transactionid ExclusiveLock',
  'relation RowShareLock',
  'relation RowExclusiveLock',
]);

/**
 * Returns why another transaction may have held one of the replayed transaction's locks, or null if none can have.
 *
 * PostgreSQL assigns an ID to every transaction that writes or locks a row (heap_lock_tuple in heapam.c). If none of
 * the IDs assigned since the loss has ended, their transactions still hold their row locks, so these do not conflict
 * with the locks of the replay. Any other lock, such as an advisory or a table lock, can be taken and released without
 * a trace.
 */
function findReasonToDistrustLocks(findings: LockFindings): string | null {
  const { locks, firstXidAfterLoss, xmax } = findings;
  // Every open transaction has at least the lock on its virtual ID.
  if (locks.length === 0) return 'its locks could not be read';
  const heldLocks = locks.map(lock => lock.join(' ')).filter(lock => !READ_LOCKS.has(lock));
  const untraceable = heldLocks.find(lock => !ROW_LOCKS.has(lock));
  if (untraceable !== undefined) return `another transaction may have held its lock in the meantime (${untraceable})`;
  if (heldLocks.length === 0) return null;
  if (firstXidAfterLoss === null) return 'it is not known whether other transactions have locked its rows since';
  if (BigInt(xmax) > BigInt(firstXidAfterLoss))
    return 'other transactions have written there while its rows were unlocked';
  return findings.hasReusedSequenceValues && findings.hasOtherWriters
    ? 'another transaction may have drawn its sequence values'
    : null;
}
