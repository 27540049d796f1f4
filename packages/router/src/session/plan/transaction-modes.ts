// Keeps the router's internal queries from breaking a client's SET TRANSACTION, which PostgreSQL rejects once the
// transaction has taken a snapshot.

import { buildEarlySetTransactionSql } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { type ClientRequest } from '../../requests/client-request.ts';
import { describeRequest } from '../../requests/description/describe-request.ts';
import { type SessionState } from '../../state/session-state.ts';

/**
 * Returns the SQL to run before an internal query that takes a snapshot. The result is one of:
 *
 * - A SET TRANSACTION with the modes that the request sets. The client's own SET TRANSACTION then changes nothing, so
 *   PostgreSQL accepts it even after the snapshot.
 * - '' if no such SQL is needed.
 * - null if setting the modes in advance would not work, or would let a statement succeed that must fail.
 */
export function getSetTransactionBeforeFirstQuery(
  request: ClientRequest,
  { hasBackendTransaction, transaction }: SessionState,
): string | null {
  if (
    !hasBackendTransaction ||
    transaction?.hasRunQuery === true ||
    !describeRequest(request).mustRunBeforeFirstSnapshot
  )
    return '';
  // If the request first parses or binds another statement, that statement takes a snapshot. The client's SET
  // TRANSACTION must then fail, as it would on a plain server.
  const executeIndex = request.messages.findIndex(({ type }) => type === FrontendMessageType.execute);
  const executed = request.messages[executeIndex]?.statement;
  const isFirstStatementToRun =
    executeIndex < 0 ||
    request.messages.slice(0, executeIndex).every(({ statement }) => statement === null || statement === executed);
  return isFirstStatementToRun ? buildEarlySetTransactionSql(request.statements) : null;
}
