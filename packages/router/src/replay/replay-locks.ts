// Reads from the primary which locks a replayed transaction holds, and whether other transactions have written there.
// The server is asked because SQL text does not show the locks that functions and triggers take.

import { performance } from 'node:perf_hooks';
import { withoutAgentXids } from '@understudy/core/cluster';
import type { LockFindings } from '@understudy/core/continuity';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';

/** A restarted server may accept connections before its agent has reported the restart. */
const RESTART_REPORT_TIMEOUT_MS = 1_000;
/** The agent reports the IDs of its transactions a little after they have begun. */
const XID_REPORT_TIMEOUT_MS = 2_000;
/** With more IDs than this since the loss, the router does not look for the agent's among them. */
const MAX_EXAMINED_XIDS = 10_000n;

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
  const sql = `SELECT DISTINCT pid, locktype, mode, pg_snapshot_xmax(pg_current_snapshot()), transactionid FROM pg_locks
    WHERE pid = ${pid} OR (locktype = 'transactionid' AND granted)`;
  const rows = await replayGate.query(connection.term, sql).catch(() => []);
  const xmax = BigInt(rows[0]?.[3] ?? '0');
  // pg_locks has only the lower 32 bits of an ID.
  const writers = rows.flatMap(([holder, , , , xid]) =>
    holder == null || xid == null || replayGate.hasReplay(Number(holder))
      ? []
      : [xmax + BigInt.asIntN(32, BigInt(xid) - xmax)],
  );
  const { hasReusedSequenceValues } = transaction;
  const firstXidAfterLoss = await findFirstXidAfterLoss(context, transaction, connection);
  return {
    locks: rows.flatMap(([holder, type, mode]) => (Number(holder) === pid ? [[type ?? '', mode ?? ''] as const] : [])),
    xmax: String(await findXmaxOfClients(context, connection, firstXidAfterLoss, xmax)),
    hasOtherWriters: (hasReusedSequenceValues ? await dropAgentXids(context, connection, writers) : writers).length > 0,
    hasReusedSequenceValues,
    firstXidAfterLoss,
  };
}

/** Lowers `xmax` by the transactions in which the agent has advanced sequences since the primary was opened. */
async function findXmaxOfClients(
  context: SessionContext,
  connection: BackendConnection,
  firstXidAfterLoss: string | null,
  xmax: bigint,
): Promise<bigint> {
  if (firstXidAfterLoss === null || context.topologyTracker.topology.agentXids === undefined) return xmax;
  const first = BigInt(firstXidAfterLoss);
  if (xmax <= first || xmax - first > MAX_EXAMINED_XIDS) return xmax;
  const sql = `SELECT xid FROM generate_series(${first}::int8, ${xmax - 1n}) xid
    WHERE pg_xact_status(xid::text::xid8) IS DISTINCT FROM 'in progress' ORDER BY xid`;
  const rows = await context.replayGate.query(connection.term, sql).catch(() => null);
  if (rows === null) return xmax;
  const ended = await dropAgentXids(
    context,
    connection,
    rows.map(([xid]) => BigInt(xid!)),
  );
  return ended.length === 0 ? first : ended.at(-1)! + 1n;
}

/** Waits for the agent's next reports, as long as they may account for all the IDs. */
async function dropAgentXids(
  { topologyTracker, sequenceGate }: SessionContext,
  { term, serverRunId }: BackendConnection,
  xids: readonly bigint[],
): Promise<readonly bigint[]> {
  const deadlineAtMs = performance.now() + XID_REPORT_TIMEOUT_MS;
  for (;;) {
    const { topology } = topologyTracker;
    // Another run of the server may have assigned the same IDs.
    if (topology.term !== term || (serverRunId !== null && serverRunId.startedAtMs !== topology.startedAtMs))
      return xids;
    const { others, mayShrink } = withoutAgentXids(xids, topology.agentXids);
    if (!mayShrink || performance.now() >= deadlineAtMs) return others;
    await sequenceGate.waitForChange();
  }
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
