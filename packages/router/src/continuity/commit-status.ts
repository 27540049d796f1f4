// Resolves in-doubt commits: the connection to the primary was lost after a commit was sent and before it was
// confirmed.
//
// The router obtains the transaction ID before the commit (see `createPendingCommit`). After losing the connection, it
// waits for a primary and calls pg_xact_status() on that primary. The call alone is not safe: if the transaction's WAL
// never reached the new primary, or was not flushed before a restart, the same ID may since have been assigned to
// another transaction. Each promotion and restart therefore records a transaction ID boundary, which is the next ID to
// be assigned at that moment. If the lost transaction's ID is at or above the boundary, the transaction was rolled
// back. If the ID is below the boundary, pg_xact_status() can be trusted. Without a usable boundary the status is
// unknown.
//
// If the same server is still running and only the connection was lost, the commit may be visible but not yet
// replicated. Before it reports success, the router then makes a synchronous commit of its own, which ensures that the
// standbys have the earlier commit too.

import { performance } from 'node:perf_hooks';
import type { CommitStatus } from '@understudy/core/continuity';
import {
  type InDoubtCommit,
  planCommitStatusCheck,
  planCommitStatusCheckOnSamePrimary,
  type Topology,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { requestAddressAndServerRunId } from '../backend/transaction-id.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { SYNCHRONOUS_COMMIT_SQL } from '../requests/commit-settings.ts';
import type { LostCommit } from '../requests/pending-commit.ts';

const COMMITTED: CommitStatus = { kind: 'committed' };
const ROLLED_BACK_STATUS: CommitStatus = { kind: 'rolled-back' };
const unknownStatus = (reason: string): CommitStatus => ({ kind: 'unknown', reason });

/**
 * Determines whether a lost commit took effect, by querying the new primary, or the old primary once it is reachable
 * again. Retries until `deadlineAtMs` (monotonic clock), and then returns `unknown`.
 */
export async function resolveCommitStatus(
  commit: LostCommit,
  { context, backends }: SessionComponents<'context' | 'backends'>,
  deadlineAtMs: number,
): Promise<CommitStatus> {
  const { xid } = commit;
  // A transaction without an ID had written nothing. The exception is a WITH HOLD cursor, whose query runs during the
  // commit and may write.
  if (xid === null && commit.mayWriteAtCommit)
    return unknownStatus('a cursor WITH HOLD may have written at the commit');
  if (xid === null) return { kind: 'empty' };
  for (;;) {
    if (backends.hasEnded) return unknownStatus('its client is gone');
    const { topology } = context.topologyTracker;
    const inDoubtCommit = { ...commit, xid };
    const plan = planCommitStatusCheck(inDoubtCommit, topology, context.topologyTracker.xidBoundaries);
    if (plan.kind === 'rolled-back' || plan.kind === 'unknown') return plan;
    if (plan.kind !== 'wait') {
      const status = await queryCommitStatusOnPrimary(inDoubtCommit, plan.kind, topology, { backends }).catch(
        () => null,
      );
      if (status !== null) return status;
    }
    const remainingMs = deadlineAtMs - performance.now();
    if (remainingMs <= 0) return unknownStatus('no primary could be asked in time');
    await context.topologyTracker.waitForNextTopology(Math.min(remainingMs, RETRY_INTERVAL_MS)).finished;
  }
}

/** Interval between attempts while the primary refuses connections or has no definite status yet. */
const RETRY_INTERVAL_MS = 100;

async function queryCommitStatusOnPrimary(
  commit: InDoubtCommit,
  mode: 'query-status' | 'check-same-primary',
  topology: Topology,
  { backends }: SessionComponents<'backends'>,
): Promise<CommitStatus | null> {
  const { term, primary } = topology;
  if (primary.kind !== 'open') return null;
  const checkedOut = backends.primary;
  const connection =
    checkedOut !== null && !checkedOut.isLost && checkedOut.term === term
      ? checkedOut
      : await backends.acquire(primary.server, 'primary', term);
  return mode === 'query-status'
    ? await queryXactStatus(commit.xid, connection)
    : await queryCommitStatusOnSamePrimary(commit, connection, topology);
}

/**
 * Queries the status when the primary has not changed: the server restarted, or only the connection was lost. If the
 * transaction committed and the server has not restarted, also waits until the synchronous standbys have the commit.
 * Returns null if the status is not known yet.
 */
async function queryCommitStatusOnSamePrimary(
  commit: InDoubtCommit,
  connection: BackendConnection,
  { restart }: Topology,
): Promise<CommitStatus | null> {
  requestAddressAndServerRunId(connection);
  await connection.query('SELECT 1');
  const plan = planCommitStatusCheckOnSamePrimary(commit, connection.serverRunId, restart);
  if (plan.kind === 'rolled-back' || plan.kind === 'unknown') return plan;
  if (plan.kind === 'wait') return null;
  const status = await queryXactStatus(commit.xid, connection);
  // The server has not restarted, so the lost commit may be visible locally but not yet replicated. Make a second,
  // synchronous commit. WAL is replicated in order, so once the standbys acknowledge the second commit, they have the
  // first too.
  if (status?.kind === 'committed' && connection.serverRunId?.startedAtMs === commit.serverRun?.startedAtMs)
    await connection.query(SYNCHRONOUS_COMMIT_SQL);
  return status;
}

/**
 * Returns the status that pg_xact_status() reports for the transaction, or null while the transaction is in progress.
 */
async function queryXactStatus(xid: string, connection: BackendConnection): Promise<CommitStatus | null> {
  const [row] = await connection.query(`SELECT pg_catalog.pg_xact_status('${xid}')`);
  switch (row?.[0]) {
    case 'committed':
      return COMMITTED;
    case 'aborted':
      return ROLLED_BACK_STATUS;
    case 'in progress':
      return null;
    default:
      return unknownStatus('the new primary does not know it any more');
  }
}
