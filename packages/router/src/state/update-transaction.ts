// Follows a session's open transaction through the requests that have completed on a backend.

import { isChained, isEndOfTransaction } from '@understudy/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type ClientRequest, getHints } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { bindsUnnamedPortal, getPortalName } from '../requests/portals.ts';
import type { InFlightRequest } from './in-flight-request.ts';
import { createTransaction, type OpenTransaction } from './open-transaction.ts';

/**
 * A read that a READ COMMITTED transaction need not repeat when it leaves a replica.
 *
 * - `standalone`: a replica can run it in autocommit mode, because the transaction has nothing to open there.
 * - `plain`: it runs inside the transaction.
 * - `limited`: it also has a row limit, so it may leave a portal there.
 */
export type LeadingRead = 'standalone' | 'plain' | 'limited';

/** The part of `SessionState` that this file uses. */
interface TransactionOwner {
  /** The status before the request. */
  readonly status: TransactionStatus;
  readonly transaction: OpenTransaction | null;
  readonly settings: { readonly needsReadBack: boolean };
  readonly pins: { readonly needsAudit: boolean };
  classifyRead(request: ClientRequest): LeadingRead | null;
}

/** Returns the transaction that is open after the request, in which the request is recorded. Null if there is none. */
export function updateTransaction(
  state: TransactionOwner,
  { request, connection, digest, returnedRows, failed, leadingPortal, wasSuspended, hasRunNothing }: InFlightRequest,
  status: TransactionStatus,
): OpenTransaction | null {
  if (status === 'I') return null;
  const description = describeRequest(request);
  // The request may have ended one transaction and begun the next. The router reads session state back only when no
  // transaction is open, so changes made before the new transaction are not known yet, and a replay on another server
  // would lack them. The new transaction is therefore replayable only if the session state is unchanged.
  const isStateUnchanged = !state.settings.needsReadBack && !state.pins.needsAudit && request.effects.length === 0;
  const next = isStateUnchanged
    ? (getChainedTransaction(state, request) ?? getNewlyBegunTransaction(state, request))
    : null;
  if (next !== null) {
    next.becomeOpen(connection);
    return next;
  }
  // If the request ended a transaction and left another open, disable replay, because replaying the request would
  // repeat work that is already committed. This applies even if no transaction was open before the request.
  const followsEndedTransaction = description.endsTransaction;
  const transaction = followsEndedTransaction
    ? createTransaction(null, getHints(request), null)
    : (state.transaction ?? createTransaction(null, getHints(request)));
  if (followsEndedTransaction) transaction.disableReplay('it began with the end of another one');
  transaction.becomeOpen(connection);
  // pg8000 prepares its COMMIT in a request of its own, which leaves nothing for a replay to restore.
  if (onlyPreparesTransactionEnd(request)) return transaction;
  // A request that failed before its Bind has left a suspended portal in place.
  const mayKeepPortal = failed && transaction.unnamedPortal === 'suspended';
  const replacesPortal = !mayKeepPortal && description.beginsByEndingUnnamedPortal;
  if (
    leadingPortal !== null ||
    hasRunNothing ||
    (connection.role === 'replica' && state.classifyRead(request) === 'plain')
  ) {
    if (state.status !== 'E') transaction.recordPlainRead(request, failed ? undefined : (digest?.value ?? null));
    if (wasSuspended || replacesPortal) transaction.recordUnnamedPortal(wasSuspended ? 'suspended' : 'finished');
    return transaction;
  }
  // A replay may skip the read that has replaced the portal, which must not bring back an earlier one.
  if (replacesPortal || (!failed && request.messages.some(bindsUnnamedPortal)))
    transaction.recordUnnamedPortal(description.mayFetchFromPortalLater ? 'recorded' : 'finished');
  transaction.record(request, digest?.value ?? null, returnedRows ?? [], state.status === 'E');
  transaction.trackOpenReads(request, failed ? 'failed' : wasSuspended ? 'suspended' : 'done');
  transaction.trackSnapshotAndIsolation(request, failed ? 'failed' : 'done');
  return transaction;
}

const onlyPreparesTransactionEnd = (request: ClientRequest): boolean =>
  request.statements.length === 0 &&
  request.texts.length > 0 &&
  describeRequest(request).isPlainEnd &&
  request.messages.every(message => getPortalName(message) === null);

/**
 * Returns the transaction begun by COMMIT AND CHAIN or ROLLBACK AND CHAIN, which inherits the previous transaction's
 * modes. Returns null if those modes are unknown.
 */
function getChainedTransaction(state: TransactionOwner, request: ClientRequest): OpenTransaction | null {
  const previous = state.transaction;
  if (previous === null || request.statements.length !== 1 || !request.statements.every(isEndOfTransaction))
    return null;
  // A failed transaction reverts the modes set by BEGIN and SET TRANSACTION.
  if (state.status === 'E')
    return previous.inheritedModes === null
      ? null
      : createTransaction(previous.inheritedModes, previous.hints, previous.inheritedModes);
  if (previous.modes === null || previous.replayDisabledReason !== null) return null;
  const mayHaveOtherModes = previous.recordedRequests.some(({ request: recordedRequest }) =>
    recordedRequest.effects.some(({ kind }) => kind === 'set-transaction' || kind === 'set-config'),
  );
  return mayHaveOtherModes ? null : createTransaction(previous.modes, previous.hints, previous.modes);
}

/**
 * If the request ends with a BEGIN that is outside any other transaction, returns the new transaction. Otherwise
 * returns null.
 */
function getNewlyBegunTransaction(state: TransactionOwner, request: ClientRequest): OpenTransaction | null {
  const last = request.statements.at(-1);
  if (last?.kind !== 'transaction' || last.control.kind !== 'begin') return null;
  const previousStatement = request.statements.at(-2);
  const beginsNewTransaction =
    previousStatement === undefined
      ? state.status === 'I'
      : isEndOfTransaction(previousStatement) && !isChained(previousStatement);
  return beginsNewTransaction ? createTransaction(last.control.modes, getHints(request)) : null;
}
