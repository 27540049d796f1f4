// Keeps the router's internal queries from breaking a client's SET TRANSACTION, which PostgreSQL rejects once the
// transaction has taken a snapshot.

import { buildEarlySetTransaction } from '@understudy/core/sql';
import { Frontend } from '@understudy/wire';
import { type ClientRequest, mustPrecedeSnapshot } from '../requests/client-request.ts';
import type { SessionState } from '../state/session-state.ts';

/**
 * Returns the SQL to run before an internal query takes a snapshot, so that the request can still set its transaction's
 * modes. Returns '' if nothing is needed, and null if no SQL would help.
 */
export function modesToSetBeforeSnapshot(
  request: ClientRequest,
  { hasBackendTransaction, transaction }: SessionState,
): string | null {
  if (!hasBackendTransaction || transaction?.hasRead === true || !mustPrecedeSnapshot(request)) return '';
  // The client's own Parse or Bind of a query also takes a snapshot.
  const executeIndex = request.messages.findIndex(({ type }) => type === Frontend.execute);
  const executed = request.messages[executeIndex]?.statement;
  const isFirst =
    executeIndex < 0 ||
    request.messages.slice(0, executeIndex).every(({ statement }) => statement === null || statement === executed);
  return isFirst ? buildEarlySetTransaction(request.statements) : null;
}
