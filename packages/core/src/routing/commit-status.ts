// Decides how to find the status of an in-doubt commit. A commit is in doubt if the router lost the server after
// sending COMMIT and before receiving the response.
//
// The router has the transaction ID, and pg_xact_status() on the current primary reports the status of that ID. But if
// the transaction's WAL was lost in a failover or a crash, the ID may have been assigned to another transaction since.
// Each promotion and restart therefore records an XID boundary: the first ID of which the server had no record.
// - If the in-doubt ID is at or above the boundary, the transaction was rolled back.
// - If the ID is below the boundary, pg_xact_status() can be trusted.
// - If no boundary was recorded, the outcome is reported as unknown.

import type { PrimaryRestart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';
import type { XidBoundaryHistory } from './xid-boundaries.ts';

/**
 * Identifies one run of a server, from its start to its next restart or crash. No transaction ID is reused within a
 * run. Times are on the server's clock.
 */
export interface ServerRunId {
  /** When the postmaster started. */
  readonly startedAtMs: number;
  /**
   * When the background writer's statistics were last reset. A backend crash resets the statistics
   * (pgstat_reset_after_failure() in pgstat.c), so this time reveals a crash that the postmaster survived
   * (restart_after_crash). A manual reset looks like a crash. It can cause a commit's outcome to be reported as
   * unknown, but never causes a wrong outcome.
   */
  readonly statsResetAtMs: number;
}

/** A commit of a writing transaction that got no response, because the router lost the server. */
export interface InDoubtCommit {
  /** The transaction ID (xid8, in decimal). */
  readonly xid: string;
  /** The election term and the timeline of the primary to which the commit was sent. */
  readonly term: number;
  readonly timeline: number;
  /** The run of the server during which the commit was sent, or null if unknown. */
  readonly serverRun: ServerRunId | null;
}

/** The status of an in-doubt commit, or the next step to find it. `reason` is a human-readable explanation. */
export type CommitStatusStep =
  | { readonly kind: 'rolled-back' }
  | { readonly kind: 'unknown'; readonly reason: string }
  /** Query pg_xact_status() on the current primary. */
  | { readonly kind: 'query-status' }
  /**
   * The commit was sent to the server that is still the primary. pg_xact_status() may be wrong if that server has
   * restarted since; continue with {@link planCommitStatusCheckOnSamePrimary}.
   */
  | { readonly kind: 'check-same-primary' }
  /** The status cannot be determined yet. Try again when the topology changes. */
  | { readonly kind: 'wait' };

const ROLLED_BACK: CommitStatusStep = { kind: 'rolled-back' };
const QUERY_STATUS: CommitStatusStep = { kind: 'query-status' };
const CHECK_SAME_PRIMARY: CommitStatusStep = { kind: 'check-same-primary' };
const RESTARTED: CommitStatusStep = {
  kind: 'unknown',
  reason: 'the server restarted, and may have reused the transaction ID',
};
const WAIT: CommitStatusStep = { kind: 'wait' };

/**
 * Returns the status of an in-doubt commit if the XID boundaries already determine the status. Otherwise returns the
 * next step to take.
 */
export function planCommitStatusCheck(
  commit: InDoubtCommit,
  topology: Topology,
  boundaries: XidBoundaryHistory,
): CommitStatusStep {
  if (topology.primary.kind !== 'open') return WAIT;
  if (isSamePrimary(commit, topology))
    // A restart of an external server begins a new term, and no agent records the XID boundary of that restart.
    return topology.primary.server.identity !== undefined && topology.term !== commit.term
      ? RESTARTED
      : CHECK_SAME_PRIMARY;
  const restartClassification = boundaries.classifyAfterRestarts(
    commit.xid,
    commit.timeline,
    commit.serverRun?.startedAtMs ?? null,
  );
  if (restartClassification === 'rolled-back') return ROLLED_BACK;
  switch (boundaries.classifyAfterFailover(commit.xid, commit.timeline, topology)) {
    case 'rolled-back':
      return ROLLED_BACK;
    case 'query-status':
      return restartClassification === 'query-status' ? QUERY_STATUS : RESTARTED;
    case 'unknown':
      return { kind: 'unknown', reason: 'the new primary may have reused the transaction ID' };
  }
}

/**
 * Returns true if the commit was sent to the current primary. The timelines are compared, because a primary that is
 * re-elected gets a new term but keeps its timeline. If the timelines are unknown (0), the terms are compared instead.
 */
function isSamePrimary(commit: Pick<InDoubtCommit, 'term' | 'timeline'>, { primary, term }: Topology): boolean {
  const timeline = primary.kind === 'open' ? primary.server.timeline : 0;
  return timeline === commit.timeline && (timeline !== 0 || term === commit.term);
}

/**
 * Plans the status check when the commit was sent to the server that is still the primary.
 *
 * @param currentRun Identifies the server's current run, or null if unknown.
 * @param restart The server's last restart according to the topology.
 */
export function planCommitStatusCheckOnSamePrimary(
  { xid, serverRun }: InDoubtCommit,
  currentRun: ServerRunId | null,
  restart: PrimaryRestart | undefined,
): CommitStatusStep {
  if (serverRun === null)
    return { kind: 'unknown', reason: 'the router does not know whether the server has restarted since the commit' };
  // pg_xact_status() can be trusted only if the server has run without interruption. A crash or restart loses unflushed
  // WAL, and the IDs of the lost transactions are assigned again.
  if (currentRun?.startedAtMs === serverRun.startedAtMs)
    return currentRun.statsResetAtMs === serverRun.statsResetAtMs
      ? QUERY_STATUS
      : {
          kind: 'unknown',
          reason: 'the server recovered from a crash, and may have reused the transaction ID',
        };
  if (restart?.before !== serverRun.startedAtMs) return WAIT;
  return BigInt(xid) >= BigInt(restart.xidBoundary) ? ROLLED_BACK : QUERY_STATUS;
}
