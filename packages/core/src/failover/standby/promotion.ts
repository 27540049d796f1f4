// Promotes a standby cluster to a writable cluster, and demotes a writable cluster to a standby. Each is a single change of the cluster state. Before a promotion, `checkPromotion` guards against data loss and split brain.

import {
  addressText,
  type ClusterState,
  formatLsn,
  lagBytes,
  type MemberId,
  type MemberReport,
  maxLsn,
  type SourceReport,
  type SourceServer,
  type SourceSpec,
} from '../../cluster/index.ts';
import { askedTerm } from '../facts.ts';
import type { HeardReports } from '../restart-view.ts';
import { positionOf, underLeader } from './succession.ts';

/** How far the promoted cluster's timeline is above the newest known timeline of the source. An unfenced source may keep failing over and use the next numbers. If both used the same number, their histories would be indistinguishable when the source returns. */
const TIMELINE_GAP = 10;

/** An observation of the source that is older than this cannot justify a promotion. */
const FRESH_MS = 10_000;

/** A source that had a primary less than this long ago may be in the middle of a failover. */
const SUCCESSION_MS = 5_000;

/** The advice for an operator whose source is lost. */
export const WITHOUT_SOURCE =
  'Bring the source back and shut it down cleanly. If it is lost and stays off, run `understudy promote --accept-data-loss`. Nothing was touched.';

/** The risks that the operator accepts for a promotion. */
export interface PromotionWish {
  /** Promote although the source is unreachable, and give up any WAL that the standby has not received. */
  readonly acceptDataLoss: boolean;
  /** Promote although the source still accepts writes. The two clusters will diverge. */
  readonly split: boolean;
}

/** How far a standby cluster is known to lag behind its source. */
export interface SourceGap {
  readonly leader: MemberId;
  /** Bytes of WAL that the source is known to have beyond the standby leader, or null if the source's position is unknown. */
  readonly behindBytes: number | null;
  /** Age of the source's known position in milliseconds, or null if there is none. */
  readonly knownMs: number | null;
  /** Commit time of the last transaction that the leader has replayed, by the source's wall clock. */
  readonly lastCommitAtMs: number | null;
}

export type PromotionVerdict =
  /** The promotion may proceed. `nothing-lost` means that the source was shut down cleanly and all its WAL has arrived. */
  | { readonly kind: 'ready'; readonly gap: SourceGap; readonly loss: 'nothing-lost' | 'unknown' | 'split' }
  /** The promotion cannot proceed yet, but the obstacle may clear by itself. */
  | { readonly kind: 'wait'; readonly why: string }
  | { readonly kind: 'refused'; readonly why: string; readonly remedy: string };

/** Checks whether a standby cluster may be promoted now, based on the reports of its live members. */
export function judgePromotion(state: ClusterState, heard: HeardReports, wish: PromotionWish): PromotionVerdict {
  const refused = (why: string, remedy: string): PromotionVerdict => ({ kind: 'refused', why, remedy });
  const { rule, standby } = state;
  if (!standby)
    return refused('This is not a standby cluster: it already takes writes.', 'To change its primary, run `understudy switchover`.');
  if (!rule) return { kind: 'wait', why: 'the standby cluster has no data yet' };
  const leader = heard.get(rule.primary);
  const position = positionOf(leader ?? null);
  const source = leader?.source ?? null;
  if (!leader || position === null) return { kind: 'wait', why: `the standby leader ${rule.primary} is not running` };
  if (source === null || source.ageMs === null || source.ageMs > FRESH_MS) return { kind: 'wait', why: 'the source is being checked' };
  const gap = gapOf(rule.primary, leader, heard);
  const primary = source.servers.find(({ role }) => role === 'primary');
  if (primary) return withLivingSource(primary, gap, wish);
  const seenMs = Math.min(...[...heard.values()].map(report => report.source?.primarySeenMs ?? Number.POSITIVE_INFINITY));
  if (seenMs < SUCCESSION_MS) return { kind: 'wait', why: 'the source had a primary a moment ago, and may be electing another one' };
  if (source.endsWithShutdown) return { kind: 'ready', gap, loss: 'nothing-lost' };
  const ahead = source.servers.find(server => server.lsn > position.lsn);
  if (ahead && !wish.acceptDataLoss)
    return { kind: 'wait', why: `${addressText(ahead)} has WAL up to ${formatLsn(ahead.lsn)}, and not all of it is here` };
  if (wish.acceptDataLoss) return { kind: 'ready', gap, loss: 'unknown' };
  const why = 'the source has no primary that answers, and it was not shut down cleanly: its last writes may be missing here';
  const isCertain = source.endsWithShutdown === false && leader.server.kind === 'replica' && !leader.server.receiver?.streaming;
  return isCertain ? refused(why, WITHOUT_SOURCE) : { kind: 'wait', why };
}

/**
 * Returns true if the standby leader has observed the source since the operator's request, `requestAgeMs` ago. An earlier observation may show a primary that has since been shut down for this promotion.
 *
 * @param before The reports at the time of the request.
 */
export function hasLookedSince({ rule }: ClusterState, before: HeardReports, heard: HeardReports, askedAgoMs: number): boolean {
  const leader = rule ? heard.get(rule.primary) : undefined;
  if (!rule || !leader?.source) return true;
  return leader !== before.get(rule.primary) && leader.source.ageMs !== null && leader.source.ageMs <= askedAgoMs;
}

function withLivingSource(primary: SourceServer, gap: SourceGap, { split }: PromotionWish): PromotionVerdict {
  if (split) return { kind: 'ready', gap, loss: 'split' };
  return {
    kind: 'refused',
    why: `The source takes writes: its primary answers at ${addressText(primary)}.`,
    remedy:
      'Shut it down cleanly first (`understudy down` there), or make it a standby (`understudy demote`); then nothing is lost. `--split` promotes anyway; two clusters then take writes.',
  };
}

/** Returns the standby leader's lag behind the furthest source position that any member has seen. */
export function gapOf(leader: MemberId, report: MemberReport, heard: HeardReports): SourceGap {
  const position = positionOf(report);
  const endsAtLsn = position?.lsn ?? 0n;
  const newest = newestOfSource(heard);
  return {
    leader,
    behindBytes: newest ? lagBytes(maxLsn(newest.lsn, endsAtLsn), endsAtLsn) : null,
    knownMs: newest?.ageMs ?? null,
    lastCommitAtMs: report.server.kind === 'replica' ? (report.server.replayedCommitAtMs ?? null) : null,
  };
}

/** Returns the furthest source position that any member has seen, with its age. Returns null if there is none. */
export function newestOfSource(heard: HeardReports): NonNullable<SourceReport['newest']> | null {
  const known = [...heard.values()].flatMap(({ source }) => (source?.newest ? [source.newest] : []));
  return known.toSorted((a, b) => b.timeline - a.timeline || (b.lsn > a.lsn ? 1 : b.lsn < a.lsn ? -1 : a.ageMs - b.ageMs))[0] ?? null;
}

/** Returns the state that starts a promotion: an ordinary cluster with an election in progress. Its rule has `acks` 0, so the election needs the standby leader's vote unless the operator accepts data loss. */
export function promotedState(state: ClusterState, heard: HeardReports, wallMs: number): ClusterState {
  const { rule } = state;
  if (!rule) return state;
  const timelines = [...heard.values()].flatMap(({ source, server }) => [
    ...(source?.servers.map(({ timeline }) => timeline) ?? []),
    source?.newest?.timeline ?? 0,
    'timeline' in server ? server.timeline : 0,
  ]);
  const timeline = Math.max(rule.timeline, ...timelines) + TIMELINE_GAP;
  // The changed rule gets its own term, in which no member is ever the primary, so that the rule of the standby leader's term stays unchanged.
  const term = askedTerm(state) + 1;
  const proposal = { term: term + 1, by: rule.primary, trigger: 'promotion', atMs: wallMs, noticedMs: 0 } as const;
  return { ...state, standby: null, intent: null, rule: { ...rule, term, timeline }, proposal };
}

/** Returns the state in which a writable cluster has become a standby of `source`. Its primary becomes the standby leader. */
export function demotedState(state: ClusterState, source: SourceSpec, wallMs: number): ClusterState {
  const { rule } = state;
  const standby = { source, sinceMs: wallMs };
  if (!rule) return { ...state, standby };
  const reason = `The cluster became a standby; ${rule.primary} leads it.`;
  return { ...underLeader(state, rule.primary, 'demotion', reason, wallMs), standby, intent: null };
}
