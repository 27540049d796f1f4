// Chooses the member that a replica streams from. A cascading replica uses its configured upstream while that works,
// and falls back to the primary otherwise. The primary and the current term (election epoch) come from the `rule` in
// the cluster state.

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
 * A cascading replica that fell back to the primary stays there for at least this many times `replicaTimeoutMs`.
 * Otherwise a replica that cannot reach a healthy upstream would keep switching between the two.
 */
const RETURN_TO_UPSTREAM_TIMEOUTS = 6;

/** The member that a replica should stream from. */
export type StreamSource =
  | { readonly kind: 'member'; readonly id: MemberId; readonly applicationName: string }
  /** The configured upstream is not streaming yet, and the replica waits briefly for it. */
  | { readonly kind: 'wait-for-upstream'; readonly id: MemberId };

/**
 * Returns the upstream of a cascading replica while that upstream streams in the current term, and the primary
 * otherwise. The replica falls back to the primary once the upstream has not been streaming, or has sent the replica
 * nothing, for `replicaTimeoutMs`.
 */
export function chooseStreamSource(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  nowMs: number,
): StreamSource {
  const primarySource = {
    kind: 'member',
    id: rule.primary,
    applicationName: formatReplicaApplicationName(view.self, rule.term),
  } as const;
  const upstream = resolveCascadeUpstream(view.state, rule, view.self);
  if (upstream === null) return primarySource;
  const cascadeSource = {
    kind: 'member',
    id: upstream,
    applicationName: formatCascadingApplicationName(view.self, rule.term, upstream),
  } as const;
  const { local, config } = view;
  const isUpstreamStreaming =
    isMemberLive(view, upstream, nowMs) && isStreamingInTerm(getMemberReport(view, upstream), rule.term);
  const isRecent = (...timesMs: readonly number[]): boolean => nowMs - Math.max(...timesMs) <= config.replicaTimeoutMs;
  const isUpstreamWithinTimeout = isRecent(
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
        ? cascadeSource
        : isUpstreamWithinTimeout
          ? { kind: 'wait-for-upstream', id: upstream }
          : primarySource;
    case cascadeSource.applicationName:
      return isUpstreamWithinTimeout && isReceivingWal ? cascadeSource : primarySource;
    default:
      return isUpstreamStreaming &&
        nowMs - local.cascade.followingSinceMs >= RETURN_TO_UPSTREAM_TIMEOUTS * config.replicaTimeoutMs
        ? cascadeSource
        : primarySource;
  }
}

/**
 * Returns the upstream from which a cascading replica can take its initial clone, or null to use the primary. A delayed
 * upstream is never used, because its data is deliberately out of date.
 */
export function chooseCloneUpstream(view: AgentView, rule: QuorumRule, nowMs: number): MemberId | null {
  const upstream = resolveCascadeUpstream(view.state, rule, view.self);
  if (upstream === null || view.state.members[upstream]?.applyDelayMs !== 0) return null;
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
 * Returns true if the member is a replica that streams in `term`, from any upstream. Its WAL is then part of the
 * history of that term's primary.
 */
export function isStreamingInTerm(report: MemberReport | null, term: number): boolean {
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return parseAnyApplicationName(report.server.followsAs ?? '')?.term === term;
}
