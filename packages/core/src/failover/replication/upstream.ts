// Chooses the member that a replica streams from. A cascading replica uses its configured upstream while that upstream
// works, and falls back to the primary otherwise.
//
// The primary and the current term (election epoch) come from the `rule` in the cluster state. In a replica's report,
// `followsAs` is the application_name that the replica streams under, or null if it has no upstream.

import {
  type ClusterState,
  formatCascadingApplicationName,
  formatReplicaApplicationName,
  type MemberId,
  type MemberReport,
  parseAnyApplicationName,
  type QuorumRule,
  type ReplicaServerReport,
} from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getMemberReport, isMemberLive } from '../model/view-queries.ts';

/**
 * After falling back to the primary, a cascading replica stays there for at least `replicaTimeoutMs` multiplied by this
 * number. Otherwise a replica that cannot reach its healthy upstream would keep switching between the upstream and the
 * primary.
 */
const RETURN_TO_UPSTREAM_TIMEOUT_MULTIPLIER = 6;

/** The member that a replica should stream from. */
export type UpstreamChoice =
  | { readonly kind: 'member'; readonly id: MemberId; readonly applicationName: string }
  /** The configured upstream is not streaming yet, and the replica waits briefly for it. */
  | { readonly kind: 'wait-for-upstream'; readonly id: MemberId };

/**
 * Returns the member that this replica should stream from. That is the primary, unless the replica has a configured
 * upstream that streams in the current term. A cascading replica falls back to the primary if its upstream has not been
 * streaming for `replicaTimeoutMs`, or if the replica has received nothing for that long. A replica that follows no
 * member yet first waits for its upstream to start streaming.
 */
export function chooseStreamingUpstream(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  nowMs: number,
): UpstreamChoice {
  const primaryChoice = {
    kind: 'member',
    id: rule.primary,
    applicationName: formatReplicaApplicationName(view.self, rule.term),
  } as const;
  const upstream = resolveCascadeUpstream(view.state, rule, view.self);
  if (upstream === null) return primaryChoice;
  const cascadeChoice = {
    kind: 'member',
    id: upstream,
    applicationName: formatCascadingApplicationName(view.self, rule.term, upstream),
  } as const;
  const { local, config } = view;
  const isUpstreamStreaming =
    isMemberLive(view, upstream, nowMs) && isStreamingInTerm(getMemberReport(view, upstream), rule.term);
  const isRecent = (...timesMs: readonly number[]): boolean => nowMs - Math.max(...timesMs) <= config.replicaTimeoutMs;
  const isUpstreamInGracePeriod = isRecent(
    local.cascade.upstreamStreamedAtMs,
    local.observed.ruleAtMs,
    local.startedAtMs,
  );
  const isReceivingWal =
    server.receiver?.streaming === true ||
    isRecent(local.lastStreamedAtMs[view.self] ?? 0, local.cascade.followingSinceMs);
  switch (server.followsAs) {
    case null:
      return isUpstreamStreaming
        ? cascadeChoice
        : isUpstreamInGracePeriod
          ? { kind: 'wait-for-upstream', id: upstream }
          : primaryChoice;
    case cascadeChoice.applicationName:
      return isUpstreamInGracePeriod && isReceivingWal ? cascadeChoice : primaryChoice;
    default:
      return isUpstreamStreaming &&
        nowMs - local.cascade.followingSinceMs >= RETURN_TO_UPSTREAM_TIMEOUT_MULTIPLIER * config.replicaTimeoutMs
        ? cascadeChoice
        : primaryChoice;
  }
}

/**
 * Returns the upstream from which a cascading replica can take its initial clone, or null to use the primary. A delayed
 * upstream is never used, because its data is deliberately out of date.
 */
export function chooseCloneUpstream(view: AgentView, rule: QuorumRule, nowMs: number): MemberId | null {
  const upstream = resolveCascadeUpstream(view.state, rule, view.self);
  if (
    upstream === null ||
    view.state.members[upstream]?.applyDelayMs !== 0 ||
    getMemberReport(view, upstream)?.isDamaged
  )
    return null;
  return isMemberLive(view, upstream, nowMs) && isStreamingInTerm(getMemberReport(view, upstream), rule.term)
    ? upstream
    : null;
}

/**
 * Returns the configured upstream of a cascading replica, or null if the member should stream from the primary. Members
 * whose `follows` settings form a cycle stream from the primary.
 */
export function resolveCascadeUpstream(
  { members }: Pick<ClusterState, 'members'>,
  rule: Pick<QuorumRule, 'primary'>,
  self: MemberId,
): MemberId | null {
  const upstream = members[self]?.follows ?? null;
  if (upstream === null || members[upstream]?.lifecycle !== 'member') return null;
  const visited = new Set<MemberId>();
  for (
    let next: MemberId | null = upstream;
    next !== null && next !== rule.primary && !visited.has(next);
    next = members[next]?.follows ?? null
  ) {
    if (next === self) return null;
    visited.add(next);
  }
  return upstream === rule.primary ? null : upstream;
}

/**
 * Returns true if the member is a replica that streams in `term`, from any upstream. The replica's WAL is then part of
 * the history of that term's primary.
 */
export function isStreamingInTerm(report: MemberReport | null, term: number): boolean {
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return parseAnyApplicationName(report.server.followsAs ?? '')?.term === term;
}
