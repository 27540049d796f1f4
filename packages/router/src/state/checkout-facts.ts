// Describes a session and a request in the terms of `decideCheckout`.

import type { CheckoutRequest, CheckoutSession, SessionIdentity } from '@understudy/core/routing';
import type { Statement } from '@understudy/sql';
import { type ClientRequest, referencedStatements } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { type RequestDescription } from '../requests/description/request-description.ts';
import { type SessionState } from './session-state.ts';

/** Returns `last`, an earlier result for the same session, if that is idle and unchanged. */
export function describeSessionForCheckout(
  state: SessionState,
  identity: SessionIdentity,
  last?: CheckoutSession,
): CheckoutSession {
  const { customSettingNames, status, hasBackendTransaction } = state;
  const settings = state.settings.current;
  const { isPinned } = state.pins;
  if (status === 'I' && last?.status === status && last.settings === settings && last.isPinned === isPinned)
    return last;
  const canRestartTransaction = canRestart(state);
  return { identity, settings, customSettingNames, isPinned, status, hasBackendTransaction, canRestartTransaction };
}

/** Adapts the needs in the request's description to the session. Most requests need no copy. */
export function describeRequestForCheckout(
  request: ClientRequest,
  description: RequestDescription,
  state: SessionState,
): CheckoutRequest {
  const { checkout, isPlainEnd, isSetup: onlySetsUp } = description;
  const isSetup = (isPlainEnd || (onlySetsUp && isRestartable(request, state))) && !mayReplayReadSettings(state);
  const hasTemporaryObjects = checkout.createsFirstTemporaryObject && state.pins.has('temporary objects');
  if (hasTemporaryObjects) return { ...checkout, createsFirstTemporaryObject: false };
  return isSetup ? { ...checkout, isSetup } : checkout;
}

/** Above READ COMMITTED, a restart would replace the snapshot that the first query has taken. */
const canRestart = (state: SessionState): boolean =>
  state.transaction?.hasOnlySetup === true && (!state.transaction.hasRunQuery || state.isTransactionReadCommitted);

const mayReplayReadSettings = ({ needsReplay, transaction }: SessionState): boolean =>
  needsReplay &&
  (!transaction?.hasOnlySetup ||
    transaction.recordedRequests.some(({ request }) => describeRequest(request).checkout.readsSettings));

/** Savepoints are left out, because with one a transaction can survive an error that prevents its restart. */
function isRestartable(request: ClientRequest, state: SessionState): boolean {
  const { statements, bytes } = request;
  if (statements.some(({ kind }) => kind === 'transaction')) return false;
  if (state.transaction === null) return state.status === 'I';
  const isCommand = ({ kind }: Statement): boolean => kind === 'session' || kind === 'transaction';
  return (
    canRestart(state) &&
    state.transaction.hasRoomForSetup(bytes) &&
    (state.isTransactionReadCommitted || referencedStatements(request).every(isCommand))
  );
}
