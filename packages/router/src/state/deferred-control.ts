// Handles BEGIN, SET TRANSACTION, COMMIT and ROLLBACK while the transaction is on no backend.

import {
  getModesIfOnlySetTransaction,
  getSoleTransactionControl,
  isChained,
  UNSPECIFIED_TRANSACTION_MODES,
} from '@understudy/core/sql';
import {
  type ClientRequest,
  getHints,
  hasValidStatementName,
  onlyFetchesFromPortals,
} from '../requests/client-request.ts';
import { isPlainEndRequest } from '../requests/leading-requests.ts';
import { OpenTransaction } from './open-transaction.ts';
import type { SessionState } from './session-state.ts';

const TRANSACTION_END_KINDS: ReadonlySet<string> = new Set(['commit', 'rollback']);

/**
 * Returns true if the request only begins, configures or ends a transaction that is on no backend yet. The router
 * handles such a request itself.
 */
export function isDeferredTransactionControl(state: SessionState, request: ClientRequest): boolean {
  if (
    !request.complete ||
    request.runsUnknownSql ||
    request.statements.length !== 1 ||
    !request.messages.every(hasValidStatementName) ||
    // Only a server knows whether the portal of an earlier request still exists.
    onlyFetchesFromPortals(request)
  )
    return false;
  if (state.status === 'I')
    return request.texts.every(text => getSoleTransactionControl(text.parsed)?.kind === 'begin');
  if (
    state.transaction === null ||
    state.transaction.connection !== null ||
    state.transaction.recordedRequests.length > 0
  )
    return false;
  if (state.status === 'E') return isPlainEndRequest(request);
  const { hasRunQuery } = state.transaction;
  return request.texts.every(
    text =>
      TRANSACTION_END_KINDS.has(getSoleTransactionControl(text.parsed)?.kind ?? '') ||
      (!hasRunQuery && getModesIfOnlySetTransaction(text.parsed) !== null),
  );
}

/** Applies a request for which {@link isDeferredTransactionControl} is true. Returns its command tag. */
export function applyDeferredTransactionControl(state: SessionState, request: ClientRequest): string {
  const control = getSoleTransactionControl(request);
  const modes = getModesIfOnlySetTransaction(request);
  const hadFailed = state.status === 'E';
  if (control?.kind === 'begin') {
    state.transaction = new OpenTransaction(control.modes, getHints(request));
    state.status = 'T';
  } else if (modes !== null) state.transaction?.applySetTransaction(modes);
  else if (request.statements.some(isChained)) {
    const { modes: inherited, hints } =
      state.transaction ?? new OpenTransaction(UNSPECIFIED_TRANSACTION_MODES, getHints(request));
    state.transaction = new OpenTransaction(inherited, hints, inherited);
  } else {
    state.transaction = null;
    state.status = 'I';
  }
  state.routerSettingScopes.applyStatements(request.statements, false, state.status !== 'I');
  if (modes !== null) return 'SET';
  return control?.kind === 'begin' ? control.tag : control?.kind === 'rollback' || hadFailed ? 'ROLLBACK' : 'COMMIT';
}
