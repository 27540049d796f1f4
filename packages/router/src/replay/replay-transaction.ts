// Transaction replay: continues an open transaction on another server, after a failover or when a transaction
// must leave its replica.
//
// `OpenTransaction` records each request with a digest of the response that the client received. Replay begins a new
// transaction, pipelines the recorded requests and compares the digests. If all digests match, the new transaction has
// returned exactly what the client already saw, so the client can continue and notices only a pause. If a digest
// differs, the caller discards the connection and the client gets a serialization failure (40001).
//
// Two adjustments avoid needless mismatches. First, INSERTs reuse their original sequence values. Second, at READ
// COMMITTED, plain reads before the first write are skipped, because each had its own snapshot. They matter only
// to a transaction that uses its start time; see verify-reads.ts.
//
// `decideContinuity` decides whether a transaction is replayed, and whether equal responses suffice to continue it.

import { behavesAsReadCommitted, isTransactionIndependentRead, type Statement } from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { prependBeginToNextRequest } from '../frontend/transaction-opening.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { type SendContext } from '../requests/send-request.ts';
import type { OpenTransaction, RecordedRequest } from '../state/open-transaction.ts';
import { type OnDifference, type ReplayOutcome, replayBatch } from './replay-batch.ts';
import { advanceSequencesPast, type RewrittenInsert, rewriteInsertsToReuseSequenceValues } from './sequence-values.ts';
import { verifyReads } from './verify-reads.ts';

const FAILING_QUERY = `SELECT 'this transaction had failed on another server'::pg_catalog.int4`;

/** Puts the connection's open transaction into the failed state, unless it has already failed. */
export async function forceTransactionIntoFailedState(connection: BackendConnection): Promise<void> {
  if (connection.status !== 'E') await connection.query(FAILING_QUERY).catch(() => undefined);
}

/**
 * Replays the recorded requests on an idle connection, and compares the responses with those that the client received.
 * The connection's owner is restored afterwards. Unless the outcome is `same`, a partly replayed transaction may be
 * open on the connection.
 *
 * @param sequenceMode whether inserted rows reuse the sequence values that the client has seen
 * @param purpose `end` if a transaction that wrote nothing is replayed only so that the client can end it. The
 *   transaction's plain reads are then skipped.
 * @param onDifference `finish` waits for the remaining responses, so that the caller can roll back and keep the
 *   connection. After `stop`, the caller must close it.
 */
export async function replayTransaction(
  transaction: OpenTransaction,
  connection: BackendConnection,
  sendContext: SendContext,
  sequenceMode: 'reuse' | 'regenerate',
  purpose: 'continue' | 'end',
  onDifference: OnDifference,
): Promise<ReplayOutcome> {
  let { recordedRequests } = transaction;
  let rewritten: ReadonlyMap<RecordedRequest, RewrittenInsert> = new Map();
  try {
    if (sequenceMode === 'reuse') rewritten = await rewriteInsertsToReuseSequenceValues(recordedRequests, connection);
    transaction.recordReplay({ reusesSequenceValues: rewritten.size > 0 });
    if (transaction.modes !== null) {
      prependBeginToNextRequest(transaction, connection);
      const mayChangeModes = recordedRequests.some(({ request }) => request.statements.some(setsTransactionModes));
      // After a transaction's first query, PostgreSQL rejects changes to the transaction modes (such as the isolation
      // level). The replay may skip the recorded reads, but later mode changes must still be rejected. So if a read was
      // recorded, get the isolation level with SELECT, which counts as a query, rather than with SHOW. The exception is
      // a recorded request that may itself change the modes, which the SELECT would cause to fail.
      const mustTakeSnapshot =
        !mayChangeModes &&
        (transaction.hasRunQuery || recordedRequests.some(({ request }) => request.destination === 'replica'));
      const [isolation] = await connection.query(
        mustTakeSnapshot ? `SELECT pg_catalog.current_setting('transaction_isolation')` : 'SHOW transaction_isolation',
      );
      if (purpose === 'end' || (behavesAsReadCommitted(isolation?.[0]) && !mayChangeModes))
        recordedRequests = dropLeadingReads(recordedRequests);
      if (purpose === 'continue' && connection.role === 'primary' && behavesAsReadCommitted(isolation?.[0]))
        await verifyReads(transaction, connection, sendContext);
    }
  } catch (error) {
    return { kind: 'lost', cause: error as Error };
  }
  if (recordedRequests.length === 0) return { kind: 'same' };
  const requests = recordedRequests.map(recordedRequest => (rewritten.get(recordedRequest) ?? recordedRequest).request);
  // If the first request contains the BEGIN, send that request alone. Otherwise, if it failed before opening the
  // transaction, the requests pipelined behind it would run in autocommit mode.
  const lastForcedBatchStart = transaction.modes === null ? 1 : 0;
  const firstRewritten = recordedRequests.findIndex(recordedRequest => rewritten.has(recordedRequest));
  const batchStarts = recordedRequests.flatMap(({ ranInFailedTransaction }, i) =>
    i <= lastForcedBatchStart || i === firstRewritten || ranInFailedTransaction ? [i] : [],
  );
  // The sequences are advanced inside the transaction, because a transaction of their own would look like another
  // client's write to the check that follows the replay.
  const advanceSequencesAt = firstRewritten < 0 ? -1 : Math.max(firstRewritten, lastForcedBatchStart);
  const differsAt = (index: number): ReplayOutcome => ({
    kind: 'differs',
    index: transaction.recordedRequests.indexOf(recordedRequests[index] as RecordedRequest),
  });
  const cannotAdvanceSequences = async (position: number): Promise<boolean> =>
    position === advanceSequencesAt &&
    !(await advanceSequencesPast(rewritten.values(), connection)) &&
    !connection.isLost;
  for (const [i, batchStart] of batchStarts.entries()) {
    const batchEnd = batchStarts[i + 1];
    if (await cannotAdvanceSequences(batchStart)) return differsAt(firstRewritten);
    if (recordedRequests[batchStart]?.ranInFailedTransaction && !connection.isLost)
      await forceTransactionIntoFailedState(connection);
    if (connection.isLost) break;
    const outcome = await replayBatch(
      requests.slice(batchStart, batchEnd),
      recordedRequests.slice(batchStart, batchEnd),
      connection,
      sendContext,
      onDifference,
    );
    if (outcome.kind === 'differs') return differsAt(batchStart + outcome.index);
    if (outcome.kind === 'lost') return outcome;
  }
  if (await cannotAdvanceSequences(recordedRequests.length)) return differsAt(firstRewritten);
  return connection.isLost ? { kind: 'lost', cause: new Error('the connection was lost') } : { kind: 'same' };
}

/** Returns true if the statement may change the transaction modes. This includes a BEGIN inside an open transaction. */
function setsTransactionModes(statement: Statement): boolean {
  if (statement.kind === 'transaction') return statement.control.kind === 'begin';
  return (
    statement.kind === 'session' &&
    (statement.effect.kind === 'set-transaction' || statement.effect.kind === 'set-config')
  );
}

/**
 * Drops the plain reads before the first write, except reads whose portal the client may still fetch from. At READ
 * COMMITTED, the dropped results were correct when they were returned, and no later statement shares their snapshot.
 */
function dropLeadingReads(recorded: readonly RecordedRequest[]): readonly RecordedRequest[] {
  const firstWriteIndex = recorded.findIndex(({ request }) => describeRequest(request).mayWrite);
  return recorded.filter(
    ({ request }, i) =>
      (firstWriteIndex >= 0 && i >= firstWriteIndex) ||
      !request.texts.every(text => isTransactionIndependentRead(text.parsed)) ||
      describeRequest(request).mayFetchFromPortalLater,
  );
}
