// Decides whether a commit has survived the restart or replacement of an external primary. No agent reports those, and
// the server that comes back may be an older copy.

import type { ExternalRestart, Topology } from '../topology.ts';
import { isSameCluster } from './choose-roles.ts';
import type { TimedReport } from './role-query.ts';

/** Compares the last report of the primary of `term` with the first of the next. Undefined unless it is a restart. */
export function detectExternalRestart(
  term: number,
  last: TimedReport,
  first: TimedReport,
): ExternalRestart | undefined {
  const [before, after] = [last.report, first.report];
  const isRestart =
    isSameCluster(before, after) &&
    before.timeline === after.timeline &&
    after.uptimeMs < first.answeredAtMs - last.askedAtMs &&
    before.flushedLsn !== null &&
    (after.flushedLsn ?? 0n) >= before.flushedLsn;
  if (!isRestart) return undefined;
  const hasAllXids = BigInt(after.nextXid) >= BigInt(before.nextXid);
  return { term, nextXid: after.nextXid, completeUntilMs: hasAllXids ? last.askedAtMs : 0 };
}

/**
 * Returns true if the next primary is the last one after a restart, or its promoted replica. Otherwise it has other
 * data, as after a major upgrade, a blue/green switch or a restore, and its positions and IDs mean something else.
 *
 * @param wasReplica True if the router has seen the next primary as a replica. Only then may it lack WAL.
 */
export function continuesHistory(last: TimedReport, first: TimedReport, wasReplica: boolean): boolean {
  const [before, after] = [last.report, first.report];
  if (!isSameCluster(before, after)) return false;
  if (!before.timeline || !after.timeline || before.flushedLsn === null || after.flushedLsn === null) return true;
  if (after.timeline > before.timeline) return wasReplica || after.flushedLsn >= before.flushedLsn;
  return detectExternalRestart(0, last, first) !== undefined;
}

interface AcknowledgedCommit {
  readonly transaction: { readonly xid: string } | null;
  readonly term: number;
  readonly isFlushed: boolean;
  readonly atMs: number;
}

/**
 * Returns true if pg_xact_status() on a promoted external server tells whether it has the commit. The server had seen
 * the ID as a replica, so it has not assigned the ID again, and neither has the old primary once it had flushed it.
 */
export function isXidKnownToSuccessor(
  { transaction, term, isFlushed }: AcknowledgedCommit,
  { primary, firstOpenXid, term: currentTerm }: Topology,
): boolean {
  const isExternalSuccessor =
    primary.kind === 'open' && primary.server.identity !== undefined && currentTerm === term + 1;
  return (
    isExternalSuccessor && isFlushed && transaction !== null && BigInt(transaction.xid) < BigInt(firstOpenXid ?? 0)
  );
}

/** Returns true if the restarted primary has this acknowledged commit. */
export function hasSurvivedRestart(commit: AcknowledgedCommit, restart: ExternalRestart | undefined): boolean {
  if (!commit.isFlushed || restart?.term !== commit.term) return false;
  return commit.transaction
    ? BigInt(commit.transaction.xid) < BigInt(restart.nextXid)
    : commit.atMs < restart.completeUntilMs;
}
