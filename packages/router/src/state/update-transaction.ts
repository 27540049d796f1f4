// Follows a session's open transaction through the requests that have completed on a backend.

import { isChained, isEndOfTransaction, UNSPECIFIED_TRANSACTION_MODES } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type ClientRequest, getHints } from '../requests/client-request.ts';
import { isPlainEndRequest } from '../requests/leading-requests.ts';
import { beginsByEndingUnnamedPortal, getPortalName } from '../requests/portals.ts';
import type { InFlightRequest } from './in-flight-request.ts';
import { OpenTransaction } from './open-transaction.ts';

/** The part of `SessionState` that this file uses. */
interface TransactionOwner {
  /** The status before the request. */
  readonly status: TransactionStatus;
  transaction: OpenTransaction | null;
  readonly settings: { readonly needsReadBack: boolean };
  readonly pins: { readonly needsAudit: boolean };
  isLeadingRead(request: ClientRequest): boolean;
}

/** Records the request in the open transaction, or drops the record when the transaction has ended. */
export function updateTransaction(
  state: TransactionOwner,
  {
    request,
    connection,
    digest,
    returnedRows,
    failed,
    leadingPortal,
    wasSuspended,
    isReadOfMissingTable,
  }: InFlightRequest,
  status: TransactionStatus,
): void {
  if (status === 'I') {
    state.transaction = null;
    return;
  }
  // The request may have ended one transaction and begun the next. The router reads session state back only when no
  // transaction is open, so changes made before the new transaction are not known yet, and a replay on another server
  // would lack them. The new transaction is therefore replayable only if the session state is unchanged.
  const isStateUnchanged = !state.settings.needsReadBack && !state.pins.needsAudit && request.effects.length === 0;
  const next = isStateUnchanged
    ? (getChainedTransaction(state, request) ?? getNewlyBegunTransaction(state, request))
    : null;
  if (next !== null) {
    state.transaction = next;
    next.connection = connection;
    return;
  }
  // If the request ended a transaction and left another open, disable replay, because replaying the request would
  // repeat work that is already committed. This applies even if no transaction was open before the request.
  const followsEndedTransaction = request.statements.some(isEndOfTransaction);
  if (state.transaction === null || followsEndedTransaction) {
    state.transaction = new OpenTransaction(
      null,
      getHints(request),
      followsEndedTransaction ? null : UNSPECIFIED_TRANSACTION_MODES,
    );
    if (followsEndedTransaction) state.transaction.disableReplay('it began with the end of another one');
  }
  state.transaction.connection = connection;
  // pg8000 prepares its COMMIT in a request of its own, which leaves nothing for a replay to restore.
  if (onlyPreparesTransactionEnd(request)) return;
  // A request that failed before its Bind has left a suspended portal in place.
  const mayKeepPortal = failed && state.transaction.unnamedPortal === 'suspended';
  const replacesPortal = !mayKeepPortal && beginsByEndingUnnamedPortal(request);
  if (
    leadingPortal !== null ||
    isReadOfMissingTable ||
    (connection.role === 'replica' && state.isLeadingRead(request))
  ) {
    if (state.status !== 'E') state.transaction.recordPlainRead(request);
    if (wasSuspended || replacesPortal) state.transaction.unnamedPortal = wasSuspended ? 'suspended' : 'finished';
    return;
  }
  if (replacesPortal) state.transaction.unnamedPortal = 'recorded';
  state.transaction.record(request, digest?.value ?? null, returnedRows ?? [], state.status === 'E');
  state.transaction.trackSnapshotAndIsolation(request.statements, failed ? 'failed' : 'done');
}

const onlyPreparesTransactionEnd = (request: ClientRequest): boolean =>
  request.statements.length === 0 &&
  request.texts.length > 0 &&
  isPlainEndRequest(request) &&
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
      : new OpenTransaction(previous.inheritedModes, previous.hints, previous.inheritedModes);
  if (previous.modes === null || previous.replayDisabledReason !== null) return null;
  const mayHaveOtherModes = previous.recordedRequests.some(({ request: recordedRequest }) =>
    recordedRequest.effects.some(({ kind }) => kind === 'set-transaction' || kind === 'set-config'),
  );
  return mayHaveOtherModes ? null : new OpenTransaction(previous.modes, previous.hints, previous.modes);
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
  return beginsNewTransaction ? new OpenTransaction(last.control.modes, getHints(request)) : null;
}
