// Decides whether a commit has survived the restart of an external primary. No agent reports such a restart, and the
// server that comes back may be an older copy.

import type { ExternalRestart } from '../topology.ts';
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

/** Returns true if the restarted primary has this acknowledged commit. */
export function hasSurvivedRestart(
  commit: {
    readonly transaction: { readonly xid: string } | null;
    readonly term: number;
    readonly isFlushed: boolean;
    readonly atMs: number;
  },
  restart: ExternalRestart | undefined,
): boolean {
  if (!commit.isFlushed || restart?.term !== commit.term) return false;
  return commit.transaction
    ? BigInt(commit.transaction.xid) < BigInt(restart.nextXid)
    : commit.atMs < restart.completeUntilMs;
}
