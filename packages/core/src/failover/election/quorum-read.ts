// Finds the floor of a read without the primary (compare Charapko et al., "Linearizable Quorum Reads in Paxos",
// HotStorage 2019). The floor is the minimum WAL position that the read must see.
//
// Any set of members that could elect a primary has every acknowledged commit, so the most advanced of their WAL ends
// is a floor. The order of the steps matters, and `test/model` finds a stale read for each other order:
//
// 1. The read begins.
// 2. The router reads the cluster state from the store, linearizably. The primary may have stopped waiting for a
//    standby just before the read, and only the current rule shows that.
// 3. The router asks the rule's cohort (the synchronous standbys) for the end of their WAL.
//
// The cohort of a term that is not established may lack the commits of earlier terms. The floor is then at least the
// rule's promotion point.

import {
  type ClusterState,
  getPromotionPoint,
  intersectsCommitQuorum,
  isStoppedForUpgrade,
  type Lsn,
  type MemberId,
  type MemberReport,
  maxLsn,
} from '../../cluster/index.ts';
import { describeProtectionGap } from '../replication/protection.ts';

type ReportLookup = (id: MemberId) => MemberReport | null | undefined;

/** A replica's answer in step 3. */
export interface WalEndAnswer {
  readonly id: MemberId;
  /** The start time of the postmaster that has answered; see `MemberReport.startedAtMs`. */
  readonly startedAtMs: number;
  /** The end of the last complete record that the replica has flushed. */
  readonly lsn: Lsn;
}

/** Returns a clause that says why the cohort may lack acknowledged commits, or null if quorum reads are possible. */
export function findQuorumReadObstacle(state: ClusterState, getReport: ReportLookup): string | null {
  const { rule } = state;
  if (state.standby) return 'this is a standby cluster';
  if (rule === null || (!rule.established && getPromotionPoint(rule) === null) || isStoppedForUpgrade(state.upgrade))
    return 'the next primary is not established yet';
  if (rule.acks === 0) return 'commits wait for no replica';
  const defaults = getReport(rule.primary)?.unsafeCommitDefaults;
  return defaults ? `synchronous_commit is lowered for ${defaults}` : describeProtectionGap(rule, getReport);
}

/**
 * Returns a position at or past every commit that was acknowledged before `state` was read, or null if the answers do
 * not suffice. All answers must have been requested after `state` was read.
 *
 * An answer counts only if the member's report is from the same postmaster, and shows this cluster's data on the rule's
 * timeline or on the way to it. The reports may have any age, because a running replica only moves to newer timelines.
 */
export function computeQuorumFloor(
  state: ClusterState,
  getReport: ReportLookup,
  answers: readonly WalEndAnswer[],
): { readonly timeline: number; readonly lsn: Lsn } | null {
  const { rule } = state;
  if (rule === null || findQuorumReadObstacle(state, getReport) !== null) return null;
  const promotion = getPromotionPoint(rule);
  const counted = answers.filter(({ id, startedAtMs }) => {
    const report = getReport(id);
    return (
      report?.startedAtMs === startedAtMs &&
      report.systemId === state.systemId &&
      report.server.kind === 'replica' &&
      (report.server.timeline === rule.timeline || promotion?.standbys.includes(id))
    );
  });
  if (!intersectsCommitQuorum(rule, new Set(counted.map(({ id }) => id)))) return null;
  const lsn = counted.map(each => each.lsn).reduce(maxLsn);
  // A floor on the new timeline says that the rest of the old one is lost, which is certain only from this point on.
  if (promotion !== null && lsn <= promotion.lsn) return { timeline: promotion.timeline, lsn: promotion.lsn };
  return { timeline: rule.timeline, lsn };
}
