// Decides when a transaction's earlier reads must run again on the primary; see replay/verify-reads.ts.

import type { BackendConnection } from '../backend/connection.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { SessionState } from './session-state.ts';

/** Returns true if the verification must precede the request on this connection. */
export function mustVerifyReads(state: SessionState, request: ClientRequest, connection: BackendConnection): boolean {
  const { transaction } = state;
  if (transaction === null || connection.role !== 'primary' || state.status !== 'T') return false;
  const isOpen = transaction.connection === connection;
  if (transaction.leading.countUnverified(isOpen || connection.hasEarlyBegin) === 0) return false;
  const { isPlainEnd, mayWrite, mayUseTransactionTime, mayChangeSettings, hasRollback } = describeRequest(request);
  if (isPlainEnd || state.isTransactionOnReplica) return false;
  if (!request.complete || mayWrite || mayUseTransactionTime || mayChangeSettings || hasRollback) return true;
  // Once the transaction is open, its reads can no longer run with their earlier settings.
  return !isOpen && transaction.leading.hasSettingAfterRead;
}
