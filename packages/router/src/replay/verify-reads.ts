// Keeps a transaction from using a now() that is later than its reads. A job that reads the changed rows and then
// stores now() as its mark would otherwise skip the rows that arrive in between.
//
// now() is the time at which the primary got the BEGIN. `EarlyBegin` sends that ahead of the reads where it expects a
// write. In any other transaction, and after a failover, the reads run again after the BEGIN, before the first write
// changes what they see. If their results are the same, the whole transaction could have run then. If not, a statement
// that may use the time fails with 40001, and the changed read gets its BEGIN ahead from then on.

import type { BackendConnection } from '../backend/connection.ts';
import { type SendContext } from '../requests/send-request.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';
import { replayBatch } from './replay-batch.ts';

const SAVEPOINT = 'understudy_reads';

/**
 * Runs the reads again that have preceded the transaction's BEGIN on the primary, and records whether one has changed.
 * The connection has that BEGIN, and afterwards is as it was. Rejects if the connection is lost.
 */
export async function verifyReads(
  transaction: OpenTransaction,
  connection: BackendConnection,
  sendContext: SendContext,
): Promise<void> {
  const { leading } = transaction;
  const hasSetup = transaction.connection === connection;
  const list = leading.listUnverified().filter(({ isRead }) => isRead || !hasSetup);
  if (list.length === 0) return;
  const incomparable = list.find(({ digest }) => digest === null);
  if (incomparable !== undefined) return leading.recordVerification(list.find(({ isRead }) => isRead)!.request);
  const requests = list.map(({ request }) => request);
  await connection.query(`SAVEPOINT ${SAVEPOINT}`);
  const outcome = await replayBatch(requests, list, connection, sendContext, 'finish');
  if (outcome.kind === 'lost') throw outcome.cause;
  await connection.query(`ROLLBACK TO ${SAVEPOINT}; RELEASE ${SAVEPOINT}`);
  leading.recordVerification(
    outcome.kind === 'same' ? null : list.find(({ isRead }, i) => isRead && i >= outcome.index)!.request,
  );
}
