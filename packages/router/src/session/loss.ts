// Decides what a client receives for requests that were in flight on a lost server, when neither replay nor commit status resolution applies. A request is retried, reported as rolled back (57P01), or reported as having an unknown outcome (08007).

import { isEndOfTransaction } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type ClientUnit, mayCommit, mayReachBeyond, opensTransaction, statusAfter } from '../units/client-unit.ts';
import { outcomeUnknown, type RouterFailure, readInterrupted, rolledBack } from '../errors.ts';

/** A request that was sent to a server that has since been lost. */
export interface LostUnit {
  readonly unit: ClientUnit;
  /** Part of the response has reached the client, so a transparent retry is impossible. */
  readonly answered: boolean;
  /** The backend reported that it aborted the statement. */
  readonly fatal: boolean;
}

/** How to handle one lost request. */
export type LossVerdict =
  /** Retry: the request had no lasting effect, and the client has seen none of its response. */
  | { readonly kind: 'again' }
  /** Fail. `status` goes into the ReadyForQuery, and is 'E' while the client believes that a transaction is open. */
  | { readonly kind: 'failed'; readonly failure: RouterFailure; readonly status: TransactionStatus };

/**
 * Returns one outcome for each request that was in flight on a lost server, in order. The requests are classified together: a COMMIT that was sent makes everything before it unknown too, because the server may have run all of it before it died.
 *
 * @param status transaction status before the first request
 * @param wrote whether the open transaction may have written before these requests
 * @param role the server's role; a replica commits nothing, so no outcome there is unknown
 * @param reason human-readable explanation of why the requests could be neither replayed nor resolved
 */
export function judgeLoss(
  lost: readonly LostUnit[],
  status: TransactionStatus,
  wrote: boolean,
  role: 'primary' | 'replica' = 'primary',
  why: string = 'a statement was under way',
): LossVerdict[] {
  if (status === 'I' && lost.every(l => leavesNothing(l.unit, role))) {
    return lost.map(l => (l.answered ? { kind: 'failed', failure: readInterrupted(), status: 'I' } : { kind: 'again' }));
  }
  // A read-only transaction that has returned nothing yet restarts on another server.
  if (role === 'replica' && status === 'I' && lost.every(l => !l.answered && l.unit.complete)) return lost.map(() => ({ kind: 'again' }));
  let before = status;
  let unknown = false;
  // If the backend aborted the first request, it did not start any of the others.
  for (const { unit } of lost[0]?.fatal === true || role === 'replica' ? [] : lost) {
    unknown ||= mayCommit(unit, before, wrote || before !== 'I');
    before = statusAfter(unit, before);
  }
  let now = status;
  return lost.map(({ unit }) => {
    const inTransaction = now !== 'I';
    now = statusAfter(unit, now);
    const failure = unknown ? outcomeUnknown(why) : inTransaction || now !== 'I' || !isRead(unit) ? rolledBack(why) : readInterrupted();
    return { kind: 'failed', failure, status: now === 'I' ? 'I' : 'E' };
  });
}

/** Returns true if the requests start with BEGIN and all belong to that transaction. When a driver sends BEGIN together with the first statement, there is no recorded transaction to replay yet. The requests are simply resent, if the catalog allows it (see `SessionRecovery.verifyLostBegin`). */
export function onlyBegin(lost: readonly LostUnit[]): boolean {
  const [first] = lost;
  return first !== undefined && opensTransaction(first.unit) && lost.every(({ unit }) => !unit.statements.some(isEndOfTransaction));
}

/** Returns true for requests outside a transaction that only read, prepare statements or change settings. These have the same result wherever they run. */
function leavesNothing(unit: ClientUnit, role: 'primary' | 'replica'): boolean {
  if (role === 'replica' && isRead(unit)) return true;
  return unit.complete && statusAfter(unit, 'I') === 'I' && !mayCommit(unit, 'I', false) && !mayReachBeyond(unit);
}

function isRead(unit: ClientUnit): boolean {
  return unit.kind !== 'function' && unit.demand === 'replica' && unit.complete;
}
