// Reads from the primary which locks a replayed transaction holds, and whether other transactions have written there.
// The server is asked because SQL text does not show the locks that functions and triggers take.

import { performance } from 'node:perf_hooks';
import type { LockFindings } from '@understudy/core/continuity';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';

/** A restarted server may accept connections before its agent has reported the restart. */
const RESTART_REPORT_TIMEOUT_MS = 1_000;

/**
 * Call this after the replay has finished. The query runs on another connection, because the replayed transaction may
 * have an old snapshot or may have failed. If the query fails, the result has no locks.
 */
export async function readLocksAfterReplay(
  context: SessionContext,
  transaction: OpenTransaction,
  connection: BackendConnection,
): Promise<LockFindings> {
  const { replayGate } = context;
  const pid = connection.cancelKey?.processId ?? 0;
  const sql = `SELECT DISTINCT pid, locktype, mode, pg_snapshot_xmax(pg_current_snapshot()) FROM pg_locks
    WHERE pid = ${pid} OR (locktype = 'transactionid' AND granted)`;
  const rows = await replayGate.query(connection.term, sql).catch(() => []);
  return {
    locks: rows.flatMap(([holder, type, mode]) => (Number(holder) === pid ? [[type ?? '', mode ?? ''] as const] : [])),
    xmax: rows[0]?.[3] ?? '0',
    hasOtherWriters: rows.some(([holder]) => holder !== null && !replayGate.hasReplay(Number(holder))),
    hasReusedSequenceValues: transaction.hasReusedSequenceValues,
    firstXidAfterLoss: await findFirstXidAfterLoss(context, transaction, connection),
  };
}

async function findFirstXidAfterLoss(
  { topologyTracker }: SessionContext,
  { loss }: OpenTransaction,
  { term, serverRunId }: BackendConnection,
): Promise<string | null> {
  if (loss === null) return null;
  const hasRestarted = term === loss.run.term && serverRunId?.startedAtMs !== loss.run.startedAtMs;
  const deadlineAtMs = performance.now() + (hasRestarted ? RESTART_REPORT_TIMEOUT_MS : 0);
  for (;;) {
    const xid = topologyTracker.xidBoundaries.findFirstXidAfter(loss.run, topologyTracker.topology);
    const remainingMs = deadlineAtMs - performance.now();
    if (xid !== null || remainingMs <= 0) return xid;
    await topologyTracker.waitForNextTopology(remainingMs).finished;
  }
}
