// Obtains a transaction's ID before it commits, so that `resolveCommitStatus` can determine the outcome if the primary
// is lost.
//
// In an explicit transaction, the ID query is sent with the statement after the first write, or at the latest just
// before the COMMIT. For an autocommit write, it is sent between the statement and the Sync. A simple Query has no
// Sync, so it is converted to the extended protocol for this purpose. Either way, the backend sends the ID before it
// starts to commit.

import { type CatalogSnapshot, getSoleTransactionControl, type Statement } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { requestTransactionId } from '../backend/transaction-id.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest, getSideEffectsOfCalledCode, mayWrite } from '../requests/client-request.ts';
import type { PendingCommit } from '../requests/pending-commit.ts';

const isQueryOrDml = ({ kind, reason }: Statement): boolean =>
  (kind === 'write' && DML_REASONS.has(reason.code)) || kind === 'read';
const DML_REASONS: ReadonlySet<string> = new Set(['insert', 'update', 'delete', 'merge', 'writing-cte']);

/**
 * Returns the record that tracks the request's commit, including when to query its transaction ID. Returns null if the
 * request commits nothing, or if its commit cannot be tracked.
 */
export function createPendingCommit(
  { context, state, inFlight, catalog }: SessionComponents<'context' | 'state' | 'inFlight' | 'catalog'>,
  request: ClientRequest,
  connection: BackendConnection,
  statusBefore: TransactionStatus,
): PendingCommit | null {
  const { term, primary } = context.topologyTracker.topology;
  if (
    connection.role !== 'primary' ||
    primary.kind === 'absent' ||
    state.routerSettings.continuity === 'off' ||
    !request.complete
  )
    return null;
  const { timeline } = primary.server;
  const control = getSoleTransactionControl(request);
  if (
    statusBefore === 'T' &&
    connection.status === 'T' &&
    inFlight.size === 0 &&
    control?.kind === 'commit' &&
    !control.chain
  ) {
    const place = state.transaction?.place;
    const mayWriteAtCommit = state.pins.has('cursors with hold');
    return state.transactionMayHaveWritten
      ? {
          xid: (place?.kind === 'on-primary' && place.id) || undefined,
          idQueryTiming: 'before-commit',
          term,
          timeline,
          mayWriteAtCommit,
        }
      : null;
  }
  // If the previous in-flight request is a tracked commit, no transaction will be open after it, even if the backend
  // has not reported that yet.
  const isOutsideTransaction =
    connection.status === 'I' || (inFlight.last !== undefined && inFlight.last.commit !== null);
  const isAutocommitWrite =
    statusBefore === 'I' && isOutsideTransaction && request.statements.every(isQueryOrDml) && mayWrite(request);
  // A simple Query is converted to the extended protocol only if the client cannot notice the difference. For example,
  // a rewrite rule (CREATE RULE) can expand one statement into several, and the extended protocol returns only one
  // result for them.
  const canConvertToExtended =
    isSingleWriteWithoutParameters(request) &&
    !state.settings.receivesLogMessages &&
    !catalog.isStale &&
    !request.texts.some(({ parsed }) => parsed.mayBeRewritten) &&
    !mayCallStatementTimestamp(request, catalog.lookup.snapshot);
  return isAutocommitWrite && (request.kind === 'extended' || canConvertToExtended)
    ? { xid: undefined, idQueryTiming: 'after-statement', term, timeline }
    : null;
}

/**
 * Sends the query for the transaction ID if that ID is needed and not yet known. There are two cases:
 *
 * - The request commits (`commit` is set). The backend is told to send the ID at once, before it commits.
 * - The open transaction has written. The ID query accompanies this request and costs no round trip, so the ID is known
 *   long before the commit.
 */
export function requestTransactionIdIfNeeded(
  { state, inFlight }: SessionComponents<'state' | 'inFlight'>,
  request: ClientRequest,
  connection: BackendConnection,
  commit: PendingCommit | null,
): void {
  const { transaction, routerSettings } = state;
  if (commit !== null) {
    if (commit.xid === undefined) requestCommitId(commit, connection);
    return;
  }
  if (
    transaction?.place.kind !== 'on-primary' ||
    transaction.place.id !== undefined ||
    !state.transactionHasWritten ||
    routerSettings.continuity === 'off'
  )
    return;
  if (connection.status !== 'T' || inFlight.size > 0) return;
  // The ID query takes an MVCC snapshot. A transaction that has only run LOCK has no snapshot yet, and must not get one
  // early. Therefore send the ID query only before a statement that takes a snapshot anyway.
  const [first] = request.statements;
  if (first === undefined || !isQueryOrDml(first)) return;
  requestTransactionId(connection, 'with-next-response', transaction.awaitId());
}

/** Has the backend send the transaction's ID before it starts to commit. */
export function requestCommitId(commit: PendingCommit, connection: BackendConnection): void {
  requestTransactionId(connection, 'flush-immediately', xid => Object.assign(commit, { xid }));
}

/**
 * Returns true for a simple Query with one write statement that has no `$n` parameters and no indirect session effects.
 * The fingerprint is the text without its constants, so any dollar sign left in it is a parameter or part of a name.
 */
function isSingleWriteWithoutParameters(request: ClientRequest): boolean {
  const { kind, statements, texts } = request;
  const [text] = texts;
  const isWrite = kind === 'query' && statements.length === 1 && statements[0]?.kind === 'write';
  return (
    isWrite &&
    getSideEffectsOfCalledCode(request) === 'nothing' &&
    text !== undefined &&
    !text.fingerprint.includes(DOLLAR)
  );
}

const DOLLAR = 0x24;

/**
 * Returns true if the request may call statement_timestamp(). For an autocommit statement in a simple Query,
 * statement_timestamp() equals the transaction's start time. In the extended protocol it is later, so the client could
 * notice a conversion to that protocol.
 */
function mayCallStatementTimestamp({ texts }: ClientRequest, catalog: CatalogSnapshot | null): boolean {
  return (
    catalog?.readsStatementTime !== false ||
    texts.some(({ parsed }) => parsed.functions.some(({ name }) => name === 'statement_timestamp'))
  );
}
