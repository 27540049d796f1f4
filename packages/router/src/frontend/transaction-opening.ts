// Opens a session's transaction on a backend, in the same write as its next request: the BEGIN, the wait for the
// commits that replicas have shown it, and the savepoints and settings that it has had on another backend.

import type { BackendConnection } from '../backend/connection.ts';
import { prependStatement } from '../backend/internal-query.ts';
import { INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { repeatSetup } from '../requests/repeat-setup.ts';
import { recordEffectsOnConnection } from '../requests/send-request.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';
import type { SessionState } from '../state/session-state.ts';
import type { SessionComponents } from './session-components.ts';

type Components = SessionComponents<'context' | 'state' | 'sendContext'>;

/** Returns true if the transaction, which is on no server, needs no response before the request can follow. */
export function canOpenInPreamble(state: SessionState, request: ClientRequest): boolean {
  const { transaction, status } = state;
  if (status !== 'T' || transaction === null || describeRequest(request).mustRunBeforeFirstSnapshot) return false;
  if (transaction.place.kind === 'deferred') return true;
  return (
    state.canRepeatSetupUnseen &&
    (transaction.unnamedPortal !== 'recorded' || describeRequest(request).beginsByEndingUnnamedPortal)
  );
}

const SNAPSHOT_TAKING_TYPES: ReadonlySet<string> = new Set(['select', 'insert', 'update', 'delete']);

/** Queues the statements. `extendPreamble` is called only if there are any that may fail. */
export function openTransaction(
  { context, state, sendContext }: Components,
  request: ClientRequest,
  connection: BackendConnection,
  extendPreamble: () => ResponseHandler,
): void {
  const transaction = state.transaction!;
  const { recordedRequests, replicaReads } = transaction;
  const awaitsCommits = connection.role === 'primary' && replicaReads.length > 0;
  const handler = awaitsCommits || recordedRequests.length > 0 ? extendPreamble() : INTERNAL;
  prependBeginToNextRequest(transaction, connection, handler);
  if (awaitsCommits)
    context.commitVisibility.queueWait(replicaReads, connection, {
      ...handler,
      onDone: ok => ok && transaction.confirmReplicaReads(),
    });
  for (const { request: setup } of recordedRequests) {
    recordEffectsOnConnection(setup, connection, sendContext);
    connection.record({ kind: 'settings-defined', names: describeRequest(setup).checkout.definedSettingNames });
    repeatSetup(setup, connection, handler);
    connection.statementCache.invalidateUnnamedPortal();
  }
  // After the transaction's standalone reads, SET TRANSACTION must fail as it does after any query.
  if (transaction.hasRunQuery && !SNAPSHOT_TAKING_TYPES.has(request.statements[0]?.type ?? ''))
    prependStatement(connection, 'SELECT WHERE false');
  transaction.becomeOpen(connection);
}

/** Queues the transaction's BEGIN without a Sync, so that the next request cannot run if the BEGIN fails. */
export function prependBeginToNextRequest(
  transaction: OpenTransaction,
  connection: BackendConnection,
  handler?: ResponseHandler,
): void {
  if (connection.takeEarlyBegin()) return;
  if (connection.role === 'primary') transaction.leading.recordLateBegin();
  for (const statement of transaction.getBeginStatements(connection.role))
    prependStatement(connection, statement, handler);
}
