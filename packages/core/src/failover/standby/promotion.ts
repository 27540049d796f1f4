// Promotes a standby cluster to a writable cluster, by a single change of the cluster state. Before that,
// `checkClusterPromotion` applies the takeover rule, which guards against data loss and split brain.
//
// A standby cluster replicates another cluster, its source. The member that streams from the source is the standby
// leader, and is named by `rule.primary` in the cluster state.

import {
  type ClusterState,
  findForkPoint,
  formatLsn,
  formatSourceAddress,
  isWalAncestor,
  lagBytes,
  type MemberId,
  type MemberReport,
  maxLsn,
  mayBePrimary,
  type SourceClusterReport,
  type WalPosition,
  walPositionToJson,
  wholeTimeline,
} from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { getHighestTerm } from '../model/view-queries.ts';
import { judgeTakeover, type TakeoverFacts } from '../operations/takeover.ts';
import { getOwnWal, hasAbandonedWal, keepsOwnWal } from './own-wal.ts';
import { getReplicaWalPosition } from './succession.ts';

/**
 * The number of timelines by which a promotion jumps past the highest known timeline. A source that is still running
 * may keep failing over, and so use the next timeline numbers. It can later be rewound only onto a higher timeline.
 */
const TIMELINE_GAP = 10;

/** The maximum age of an observation of the source on which a promotion may be based. */
const MAX_SOURCE_OBSERVATION_AGE_MS = 10_000;

/**
 * A promotion waits this long after a primary was last seen in the source cluster, because the source may be in the
 * middle of a failover.
 */
const SOURCE_FAILOVER_GRACE_MS = 5_000;

/** The advice shown to the operator when the source cluster cannot be reached. */
export const SOURCE_CLUSTER_LOST_ADVICE =
  'Bring the source back and shut it down cleanly. If it is lost and stays off, run `understudy standby promote --accept-data-loss`. Nothing was touched.';

/** Without the placeholder, the CLI would add this cluster's --data to commands that are meant for the source. */
const WRITABLE_SOURCE_ADVICE =
  'Shut it down cleanly first (`understudy down --data SOURCE` there), or make it a standby (`understudy standby demote --data SOURCE`). `--split` promotes anyway; two clusters then take writes.';

const BUSY_SOURCE_ADVICE =
  'Wait until that server has started or stopped, or stop it, and try again. Nothing was touched.';

const UNFOLLOWED_ADVICE =
  'To keep those writes, start the source, and do what `understudy status` here advises. To give them up, add `--accept-data-loss`. Nothing was touched.';

const DIVERGED_ADVICE =
  'The two histories have diverged. To keep the writes of the source, start or promote the source, and wait until `understudy status` here is healthy. To give them up, add `--accept-data-loss`. Nothing was touched.';

/** The risks that the operator accepts for a promotion. */
export interface ClusterPromotionOptions {
  /** Promote although the source is unreachable, and give up any WAL that the standby has not received. */
  readonly acceptDataLoss: boolean;
  /** Promote although the source still accepts writes. The two clusters will diverge. */
  readonly split: boolean;
}

/** How far a standby cluster is known to lag behind its source. */
export interface LagBehindSource {
  readonly leader: MemberId;
  /**
   * Bytes of WAL that the source is known to have beyond the standby leader, or null if the source's position is
   * unknown.
   */
  readonly behindBytes: number | null;
  /** Age of the source's known position in milliseconds, or null if there is none. */
  readonly sourcePositionAgeMs: number | null;
  /** Commit time of the last transaction that the leader has replayed, by the source's wall clock. */
  readonly lastCommitAtMs: number | null;
}

export type ClusterPromotionCheck =
  /**
   * The promotion may proceed. `loss` is `nothing-lost` if every server of the source answers and all their WAL has
   * arrived, `none-until-shutdown` if the WAL up to the source's clean shutdown has, `unknown` if the operator accepts
   * data loss, and `split` if the source still accepts writes.
   */
  | {
      readonly kind: 'ready';
      readonly lag: LagBehindSource;
      readonly loss: 'nothing-lost' | 'none-until-shutdown' | 'unknown' | 'split';
    }
  /** The promotion cannot proceed yet, but may become possible without any action by the operator. */
  | { readonly kind: 'wait'; readonly reason: string; readonly remedy?: string }
  | { readonly kind: 'refused'; readonly reason: string; readonly remedy: string };

/** Checks whether a standby cluster may be promoted now, based on the reports of its live members. */
export function checkClusterPromotion(
  state: ClusterState,
  reports: LiveMemberReports,
  options: ClusterPromotionOptions,
): ClusterPromotionCheck {
  const refused = (reason: string, remedy: string): ClusterPromotionCheck => ({ kind: 'refused', reason, remedy });
  const { rule, standby } = state;
  if (!standby)
    return refused(
      'This is not a standby cluster: it already takes writes.',
      'To change its primary, run `understudy switchover`.',
    );
  if (!rule) return { kind: 'wait', reason: 'the standby cluster has no data yet' };
  const leader = reports.get(rule.primary);
  const position = getReplicaWalPosition(leader ?? null);
  const source = leader?.source ?? null;
  if (!leader || position === null)
    return { kind: 'wait', reason: `the standby leader ${rule.primary} is not running` };
  if (source === null || source.ageMs === null || source.ageMs > MAX_SOURCE_OBSERVATION_AGE_MS)
    return { kind: 'wait', reason: 'the source is being checked' };
  const lag = computeLagBehindSource(state, leader, reports);
  const writer = describeWritableServer(source);
  // The other members look less often, so their observation may be from before a shutdown.
  const [reported] = [...reports.values()].flatMap(
    report => (report.source && describeWritableServer(report.source)) ?? [],
  );
  // A server that is starting may have later writes than the shutdown that is known here, and is about to take more.
  const busy = [...reports.values()].flatMap(report => report.source?.faults ?? []).find(fault => fault.hasAnswered);
  const primarySeenAgoMs = Math.min(
    ...[...reports.values()].map(report => report.source?.primarySeenMs ?? Number.POSITIVE_INFINITY),
  );
  const missingWal = findMissingWal(state, position, source, reports);
  const verdict = judgeTakeover(
    {
      end: findSourceEnd(state, position, source),
      hasWriters: writer !== null || reported !== undefined,
      isUnreadable: busy !== undefined,
      mayBeFailingOver: primarySeenAgoMs < SOURCE_FAILOVER_GRACE_MS,
      hasRunUnfollowed: Boolean(standby.unfollowedServer),
      lacksWal: missingWal !== null,
    },
    // The caller asks the operator if the loss is `none-until-shutdown`.
    { acceptsSplit: options.split, acceptsLoss: options.acceptDataLoss, confirmsShutdown: true },
  );
  if (verdict.kind === 'ready') return { kind: 'ready', lag, loss: LOSSES[verdict.basis] };
  switch (verdict.objection) {
    case 'writers':
      return writer ? refused(writer, WRITABLE_SOURCE_ADVICE) : { kind: 'wait', reason: reported! };
    case 'unreadable': {
      const reason = `a server of the source is running at ${formatSourceAddress(busy!)}, and accepts no login (${busy!.why})`;
      return { kind: 'wait', reason, remedy: BUSY_SOURCE_ADVICE };
    }
    case 'failing-over':
      return { kind: 'wait', reason: 'the source had a primary a moment ago, and may be in the middle of a failover' };
    case 'ran-unfollowed':
      return refused(
        `${standby.unfollowedServer} has run while this cluster could not follow it, so its writes may be missing here`,
        UNFOLLOWED_ADVICE,
      );
    case 'lacks-wal':
    case 'no-end':
    case 'unconfirmed': {
      if (missingWal !== null && (source.servers.length > 0 || source.endsWithShutdown)) return missingWal;
      const reason =
        'the source has no primary that answers, and no record of its clean shutdown has arrived: its last writes may be missing here';
      const isNoMoreWalComing =
        source.endsWithShutdown !== null && leader.server.kind === 'replica' && !leader.server.receiver?.streaming;
      return isNoMoreWalComing ? refused(reason, SOURCE_CLUSTER_LOST_ADVICE) : { kind: 'wait', reason };
    }
  }
}

/** The loss for each basis of the takeover rule. */
const LOSSES = {
  marker: 'nothing-lost',
  shutdown: 'nothing-lost',
  'earlier-shutdown': 'none-until-shutdown',
  'replica-position': 'unknown',
  'accepted-loss': 'unknown',
  'accepted-split': 'split',
} as const;

/** Returns the shutdown of the source with which `position`, the leader's, ends. */
function findSourceEnd(state: ClusterState, position: WalPosition, source: SourceClusterReport): TakeoverFacts['end'] {
  if (!source.endsWithShutdown) return null;
  if (source.servers.length === state.standby?.source.hosts.length) return 'shutdown';
  // A shutdown record from before the demotion is this cluster's own, and says nothing about the source.
  const own = getOwnWal(state);
  return own && isWalAncestor(position, wholeTimeline(own)) ? null : 'earlier-shutdown';
}

/** Returns an objection if either cluster is known to have WAL that `position`, the leader's, does not contain. */
function findMissingWal(
  state: ClusterState,
  position: WalPosition,
  source: NonNullable<MemberReport['source']>,
  reports: LiveMemberReports,
): ClusterPromotionCheck | null {
  const holders = new Map<WalPosition, string>();
  for (const server of source.servers) holders.set(server, formatSourceAddress(server));
  for (const [id, report] of reports) {
    if (report.source?.newest) holders.set(report.source.newest, 'the source');
    const wal = getReplicaWalPosition(report);
    if (wal && (isWalAncestor(position, wal) ? !hasAbandonedWal(state, wal) : !keepsOwnWal(state, wal, position)))
      holders.set(wal, id);
  }
  const own = getOwnWal(state);
  if (own && !keepsOwnWal(state, null, position)) holders.set(own, 'the former primary');
  for (const [wal, holder] of holders) {
    if (isWalAncestor(wal, position)) continue;
    const reason = `${holder} has WAL up to ${formatLsn(wal.lsn)} on timeline ${wal.timeline}, and not all of it is here`;
    return isWalAncestor(position, wal)
      ? { kind: 'wait', reason }
      : { kind: 'refused', reason, remedy: DIVERGED_ADVICE };
  }
  return null;
}

/**
 * Returns true if the standby leader has observed the source since the operator requested the promotion. An earlier
 * observation may show a source primary that has since been shut down for this promotion. Also returns true if the
 * leader reports nothing about the source, because there is then no observation to wait for.
 *
 * @param reportsAtRequest The members' reports at the time of the request.
 * @param requestAgeMs The time since the request.
 */
export function hasLeaderCheckedSourceSinceRequest(
  { rule }: ClusterState,
  reportsAtRequest: LiveMemberReports,
  reports: LiveMemberReports,
  requestAgeMs: number,
): boolean {
  const leader = rule ? reports.get(rule.primary) : undefined;
  if (!rule || !leader?.source) return true;
  return (
    leader !== reportsAtRequest.get(rule.primary) && leader.source.ageMs !== null && leader.source.ageMs <= requestAgeMs
  );
}

/** Returns a sentence about a server of the source that takes writes or may do so, whatever data it has. */
function describeWritableServer({ servers, faults }: SourceClusterReport): string | null {
  const primary = servers.find(({ role }) => role === 'primary');
  if (primary) return `The source takes writes: its primary answers at ${formatSourceAddress(primary)}.`;
  const fault = faults.find(mayBePrimary);
  if (!fault) return null;
  const finding = fault.identity ? 'takes writes: a primary' : 'may take writes: a server';
  return `The source ${finding} answers at ${formatSourceAddress(fault)}, and cannot be followed: ${fault.why}.`;
}

/** Returns the standby leader's lag behind the furthest source position that any member has seen. */
export function computeLagBehindSource(
  state: ClusterState,
  report: MemberReport,
  reports: LiveMemberReports,
): LagBehindSource {
  const position = getReplicaWalPosition(report);
  const leaderLsn = position?.lsn ?? 0n;
  const furthestSourcePosition = findFurthestSourceWalPosition(reports);
  const isComparable =
    !state.standby?.unfollowedServer &&
    !(position && furthestSourcePosition && findForkPoint(position, furthestSourcePosition) !== null);
  return {
    leader: report.id,
    behindBytes:
      furthestSourcePosition && isComparable
        ? lagBytes(maxLsn(furthestSourcePosition.lsn, leaderLsn), leaderLsn)
        : null,
    sourcePositionAgeMs: furthestSourcePosition?.ageMs ?? null,
    lastCommitAtMs: report.server.kind === 'replica' ? (report.server.replayedCommitAtMs ?? null) : null,
  };
}

/** Returns the furthest source position that any member has seen, with its age. Returns null if there is none. */
export function findFurthestSourceWalPosition(
  reports: LiveMemberReports,
): NonNullable<SourceClusterReport['newest']> | null {
  const sourcePositions = [...reports.values()].flatMap(({ source }) => (source?.newest ? [source.newest] : []));
  return (
    sourcePositions.toSorted(
      (a, b) => b.timeline - a.timeline || (b.lsn > a.lsn ? 1 : b.lsn < a.lsn ? -1 : a.ageMs - b.ageMs),
    )[0] ?? null
  );
}

/**
 * Returns the state that starts a promotion: an ordinary cluster with an election in progress. A standby cluster has no
 * synchronous standbys, so only its leader is known to have all the WAL. The election therefore needs the leader's
 * vote, unless the operator accepts data loss.
 */
export function createPromotedClusterState(
  state: ClusterState,
  reports: LiveMemberReports,
  wallMs: number,
): ClusterState {
  const { rule } = state;
  if (!rule) return state;
  const timelines = [...reports.values()].flatMap(({ source, server }) => [
    ...(source?.servers.map(({ timeline }) => timeline) ?? []),
    source?.newest?.timeline ?? 0,
    'timeline' in server ? server.timeline : 0,
  ]);
  const timeline = Math.max(rule.timeline, ...timelines) + TIMELINE_GAP;
  // `rule.timeline` must not change within a term (election epoch), so two terms are used. The first only records the
  // raised timeline, and no server is promoted in it. The election is held for the second.
  const term = getHighestTerm(state) + 1;
  const proposal = { term: term + 1, by: rule.primary, trigger: 'promotion', atMs: wallMs, noticedMs: 0 } as const;
  const wal = getReplicaWalPosition(reports.get(rule.primary) ?? null);
  const mayLackCommits =
    checkClusterPromotion(state, reports, { acceptDataLoss: false, split: false }).kind !== 'ready';
  const promotedFrom = wal ? { wal: walPositionToJson(wal), lastTimeline: timeline, mayLackCommits } : undefined;
  return {
    ...state,
    standby: null,
    intent: null,
    promotedFrom,
    collations: {},
    rule: { ...rule, term, timeline },
    proposal,
  };
}
