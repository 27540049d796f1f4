// Chooses the member that a replica streams from. A cascading replica uses its configured upstream while that works, and falls back to the primary otherwise.

import {
  type ClusterState,
  cascadeName,
  type MemberId,
  type MemberReport,
  parseFollowName,
  type ReplicaServer,
  type Rule,
  streamName,
} from '../cluster/index.ts';
import { isLive, reportOf } from './facts.ts';
import type { View } from './view.ts';

/** A cascading replica that fell back to the primary stays there for at least this many replica timeouts. Otherwise it would flap if it cannot reach its upstream. */
const RETURN_TIMEOUTS = 6;

/** The member that a replica should stream from. */
export type Source =
  | { readonly kind: 'member'; readonly id: MemberId; readonly applicationName: string }
  /** The configured upstream is not streaming yet, and the replica waits briefly for it. */
  | { readonly kind: 'not-yet'; readonly id: MemberId };

/** Returns the upstream of a cascading replica while that upstream streams in the current term, and the primary otherwise. The replica falls back to the primary when the upstream has not streamed, or has sent it nothing, for one replica timeout. */
export function sourceOf(view: View, rule: Rule, server: ReplicaServer, nowMs: number): Source {
  const primary = { kind: 'member', id: rule.primary, applicationName: streamName(view.self, rule.term) } as const;
  const upstream = upstreamOf(view.state, rule, view.self);
  if (upstream === null) return primary;
  const cascade = { kind: 'member', id: upstream, applicationName: cascadeName(view.self, rule.term, upstream) } as const;
  const { local, config } = view;
  const isThere = isLive(view, upstream, nowMs) && streamsUnder(reportOf(view, upstream), rule.term);
  const within = (...momentsMs: readonly number[]): boolean => nowMs - Math.max(...momentsMs) <= config.replicaTimeoutMs;
  const isAwaited = within(local.cascade.upstreamAtMs, local.seen.ruleAtMs, local.startedAtMs);
  const isServed = server.receiver?.streaming === true || within(local.streamedAtMs[view.self] ?? 0, local.cascade.sinceMs);
  switch (server.followsAs) {
    case null:
      return isThere ? cascade : isAwaited ? { kind: 'not-yet', id: upstream } : primary;
    case cascade.applicationName:
      return isAwaited && isServed ? cascade : primary;
    default:
      return isThere && nowMs - local.cascade.sinceMs >= RETURN_TIMEOUTS * config.replicaTimeoutMs ? cascade : primary;
  }
}

/** Returns the upstream from which a cascading replica can take its initial clone, or null to use the primary. A delayed upstream is never used, because its data is deliberately out of date. */
export function copySourceOf(view: View, rule: Rule, nowMs: number): MemberId | null {
  const upstream = upstreamOf(view.state, rule, view.self);
  if (upstream === null || view.state.members[upstream]?.applyDelayMs !== 0) return null;
  return isLive(view, upstream, nowMs) && streamsUnder(reportOf(view, upstream), rule.term) ? upstream : null;
}

/** Returns the configured upstream of a cascading replica, or null if the member should stream from the primary. Members whose `follows` settings form a cycle stream from the primary. */
export function upstreamOf({ members }: Pick<ClusterState, 'members'>, rule: Pick<Rule, 'primary'>, self: MemberId): MemberId | null {
  const upstream = members[self]?.follows ?? null;
  if (upstream === null || members[upstream]?.lifecycle !== 'member') return null;
  const passed = new Set<MemberId>();
  for (
    let next: MemberId | null = upstream;
    next !== null && next !== rule.primary && !passed.has(next);
    next = members[next]?.follows ?? null
  ) {
    if (next === self) return null;
    passed.add(next);
  }
  return upstream === rule.primary ? null : upstream;
}

/** Returns true if the member is a replica that streams in `term`, from any upstream. Its WAL is then part of the history of that term's primary. */
export function streamsUnder(report: MemberReport | null, term: number): boolean {
  if (report?.server.kind !== 'replica' || !report.server.receiver?.streaming) return false;
  return parseFollowName(report.server.followsAs ?? '')?.term === term;
}
