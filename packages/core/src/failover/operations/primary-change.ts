// Decides whether an operator's switchover or failover may go ahead. The command and its dry run apply these rules
// before the request is stored, and the agent that carries out the request applies them again.
//
// The state's `rule` names the current primary and its cohort (the synchronous standbys).

import { formatBytes } from '../../cluster/bytes.ts';
import type { ClusterState, MemberId, PrimaryServerReport, QuorumRule } from '../../cluster/index.ts';
import {
  formatLibraries,
  hasOtherCollations,
  isStopping,
  lagBytes,
  listLibrariesOnlyOnPrimary,
} from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import {
  canBecomePrimary,
  canElectWithoutLoss,
  canVote,
  compareReplayBacklog,
  getActivePrimary,
  isDiskFull,
  isElectionInProgress,
} from '../model/view-queries.ts';
import { getStreamingMembers } from '../replication/cohort.ts';
import { describeProtectionGap } from '../replication/protection.ts';
import { filterSyncStandbysByZone } from '../replication/zones.ts';

/**
 * The maximum lag of a switchover's target. With more lag the switchover is refused, because clients would have to wait
 * for the target to catch up.
 */
const MAX_SWITCHOVER_LAG_BYTES = 16 * 1024 * 1024;

/** `reason` is a full sentence. */
type Refusal = { readonly kind: 'refused'; readonly reason: string };

/**
 * Returns the member that takes over in a switchover, or why none can. If `to` is null, the target is the eligible
 * member with the highest priority, then with the least WAL to replay, then the first by name. `server` is the report
 * of the running primary. A member that would have to rebuild indexes comes last.
 */
export function checkSwitchover(
  state: ClusterState,
  rule: QuorumRule,
  server: PrimaryServerReport,
  reports: LiveMemberReports,
  to: MemberId | null,
): { readonly kind: 'allowed'; readonly target: MemberId } | Refusal {
  const needsRebuild = (id: MemberId) => Number(hasOtherCollations(state, reports.get(id), reports.get(rule.primary)));
  const replicas = Object.values(state.members)
    .filter(({ id }) => id !== rule.primary)
    .sort(
      (a, b) =>
        needsRebuild(a.id) - needsRebuild(b.id) ||
        b.priority - a.priority ||
        compareReplayBacklog(reports.get(a.id), reports.get(b.id)) ||
        (a.id < b.id ? -1 : 1),
    );
  const blockers: string[] = [];
  for (const target of to === null ? replicas.map(({ id }) => id) : [to]) {
    const blocker =
      findTargetBlocker(state, rule, reports, target) ??
      findLibraryBlocker(rule, reports, target) ??
      findReplicationBlocker(state, rule, server, target);
    if (blocker === null) return { kind: 'allowed', target };
    blockers.push(blocker);
  }
  return { kind: 'refused', reason: `Switchover refused: ${blockers.join('; ') || 'there is no replica'}.` };
}

export type FailoverCheck =
  /** `candidates` are the members that could win the election. Which one does is known only once they have voted. */
  | { readonly kind: 'allowed'; readonly candidates: readonly MemberId[]; readonly isLossless: boolean }
  /** The failover needs `acceptDataLoss`, or the return of the `missing` members. */
  | { readonly kind: 'would-lose-data'; readonly reason: string; readonly missing: readonly MemberId[] }
  | Refusal;

/** Returns whether an election that an operator requests now could succeed. `to` is the preferred winner, if any. */
export function checkFailover(
  state: ClusterState,
  rule: QuorumRule,
  reports: LiveMemberReports,
  { to, acceptDataLoss }: { readonly to: MemberId | null; readonly acceptDataLoss: boolean },
): FailoverCheck {
  const refuse = (why: string): Refusal => ({ kind: 'refused', reason: `Failover refused: ${why}.` });
  // The old primary counts only in an election that has already begun, because it has been fenced by then.
  const voterIds = Object.keys(state.members)
    .filter(id => (id !== rule.primary || isElectionInProgress(state)) && canVote(state, reports.get(id)))
    .sort();
  if (to !== null) {
    const blocker =
      findTargetBlocker(state, rule, reports, to) ?? (voterIds.includes(to) ? null : `${to} is not a working replica`);
    if (blocker !== null) return refuse(blocker);
  }
  const candidates = voterIds.filter(id => canBecomePrimary(state.members[id]));
  if (candidates.length === 0) return refuse('no other member can become the primary');
  const gap = describeProtectionGap(rule, id => reports.get(id));
  const server = isElectionInProgress(state) ? null : getActivePrimary(reports.get(rule.primary) ?? null, rule);
  const canSwitchOver = server !== null && checkSwitchover(state, rule, server, reports, to).kind === 'allowed';
  const advice = canSwitchOver
    ? `\`understudy switchover${to === null ? '' : ` --to ${to}`}\` loses nothing. Or see --accept-data-loss`
    : 'See --accept-data-loss';
  if (gap !== null && !acceptDataLoss) return refuse(`${gap}. ${advice}`);
  const isLossless =
    gap === null &&
    canElectWithoutLoss(
      state,
      rule,
      voterIds.map(id => reports.get(id)!),
    );
  if (isLossless || acceptDataLoss) return { kind: 'allowed', candidates, isLossless };
  if (candidates.every(id => isDiskFull(reports.get(id)!)))
    return refuse(`the disk of ${candidates.join(', ')} is full`);
  const missing = rule.cohort.filter(id => !voterIds.includes(id));
  if (missing.length === 0 && server !== null)
    return refuse(`the primary ${rule.primary} is running, and may have commits that no replica has. ${advice}`);
  return {
    kind: 'would-lose-data',
    reason: 'Failover refused: too few members answer to be sure of every commit (see --accept-data-loss).',
    missing: missing.length > 0 ? missing : [rule.primary],
  };
}

/** Returns why an operator cannot name `target` as the next primary, or null. */
function findTargetBlocker(
  state: ClusterState,
  rule: QuorumRule,
  reports: LiveMemberReports,
  target: MemberId,
): string | null {
  const spec = state.members[target];
  if (spec === undefined) return `there is no member ${target}`;
  if (target === rule.primary) return `${target} is already the primary`;
  if (spec.applyDelayMs > 0) return `${target} is a delayed replica`;
  if (!canBecomePrimary(spec)) return `${target} is marked ${spec.nofailover ? 'nofailover' : 'leaving'}`;
  if (isStopping(spec)) return `the service of ${target} is stopping, or has been stopped`;
  const report = reports.get(target);
  if (report === undefined) return `${target} does not answer`;
  if (report.isDamaged) return `${target} has corrupt data`;
  return isDiskFull(report) ? `the disk of ${target} is full` : null;
}

/** A failover ignores this obstacle, because a primary that fails some statements is better than none. */
function findLibraryBlocker(rule: QuorumRule, reports: LiveMemberReports, target: MemberId): string | null {
  const missing = listLibrariesOnlyOnPrimary(reports.get(target), reports.get(rule.primary));
  return missing.length === 0 ? null : `${target} lacks ${formatLibraries(missing)}, which the databases need`;
}

/** Returns why `target` cannot take over from the running primary without a delay or data loss, or null if it can. */
function findReplicationBlocker(
  state: ClusterState,
  rule: QuorumRule,
  server: PrimaryServerReport,
  target: MemberId,
): string | null {
  const walSender = getStreamingMembers(server, rule).get(target);
  if (walSender === undefined) return `${target} does not stream from the primary`;
  const behindBytes = lagBytes(server.flushLsn, walSender.flushLsn ?? 0n);
  if (behindBytes > MAX_SWITCHOVER_LAG_BYTES) return `the replication lag of ${target} is ${formatBytes(behindBytes)}`;
  // The target must be in the cohort (the synchronous standbys), unless commits wait for no standby or the target's
  // zone excludes it from the cohort. A target from such a zone can safely take over, because it receives the primary's
  // last WAL record during the clean shutdown.
  const isZoneAllowedToAck = filterSyncStandbysByZone(state, rule.primary, [...rule.cohort, target]).includes(target);
  if (rule.acks > 0 && isZoneAllowedToAck && !rule.cohort.includes(target))
    return `${target} is not a synchronous standby`;
  return null;
}
