// Derives election votes from member reports, and estimates the data loss of electing a member without a quorum.
//
// Each election has a number, its term. A member promises a term by recording on disk that it will reject WAL from the
// primaries of older terms. During an election, the `rule` in the cluster state still holds the old term, its primary
// and its timeline.

import type { MemberId, MemberReport, QuorumRule, WalPosition } from '../../cluster/index.ts';
import {
  compareWalPositions,
  findForkPoint,
  findLastCommonLsn,
  lagBytes,
  maxLsn,
  walPositionFromJson,
} from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import {
  getMemberReport,
  getWalEndIfNoUpstream,
  hasForeignSystemId,
  isDiskFull,
  isMemberLive,
  predatesRestore,
} from '../model/view-queries.ts';

/**
 * A member's vote in an election. It states that the member no longer acknowledges commits of older terms, and that its
 * WAL ends at `walEnd`.
 */
export interface ElectionVote {
  readonly id: MemberId;
  readonly walEnd: WalPosition;
  /** True if the member is live and its server is running, so that it could be promoted now. */
  readonly isPromotableNow: boolean;
  /** See `MemberReport.wrongCopy`. */
  readonly hasWrongCopy: boolean;
  /** True if the member's disk is not full. */
  readonly hasFreeSpace: boolean;
}

/**
 * Returns the vote that a report represents, or null if the report is not a vote in `term`.
 *
 * The member must have promised exactly this term. It must have no operation in progress, because an operation could
 * still promote its server or make it stream. The server must be one of these:
 * - A replica that has no upstream and knows where its WAL ends.
 * - A primary that was shut down cleanly. Its WAL is known to end with the shutdown checkpoint, so the server can vote
 *   without being started.
 */
export function getVoteFromReport(
  report: MemberReport,
  term: number,
): { readonly walEnd: WalPosition; readonly isRunning: boolean } | null {
  if (report.promisedTerm !== term || report.operation !== null) return null;
  const { server } = report;
  if (server.kind === 'replica') {
    const walEnd = getWalEndIfNoUpstream(server);
    return walEnd && { walEnd, isRunning: true };
  }
  if (server.kind === 'stopped' && server.cleanShutdown && !server.crashed)
    return { walEnd: { timeline: server.timeline, lsn: server.checkpointLsn + 1n, history: [] }, isRunning: false };
  return null;
}

/** Returns the votes of all members in `term`, sorted by member name. */
export function collectVotes(view: AgentView, term: number, nowMs: number): readonly ElectionVote[] {
  return Object.keys(view.state.members)
    .sort()
    .flatMap(id => {
      const report = getMemberReport(view, id);
      const vote = report === null || hasForeignSystemId(view.state, report) ? null : getVoteFromReport(report, term);
      return vote === null || predatesRestore(view.state, vote.walEnd.timeline)
        ? []
        : [
            {
              id,
              walEnd: rankAbandonedWalLast(view, vote.walEnd),
              isPromotableNow: vote.isRunning && isMemberLive(view, id, nowMs),
              hasFreeSpace: !isDiskFull(report),
              hasWrongCopy: report?.wrongCopy !== undefined,
            },
          ];
    });
}

/** Returns `walEnd` on timeline 0 if it has diverged from the WAL with which a standby cluster was promoted. */
function rankAbandonedWalLast({ state: { promotedFrom } }: AgentView, walEnd: WalPosition): WalPosition {
  if (!promotedFrom || walEnd.timeline > promotedFrom.lastTimeline) return walEnd;
  const hasDiverged = findForkPoint(walEnd, walPositionFromJson(promotedFrom.wal)) !== null;
  return hasDiverged ? { ...walEnd, timeline: 0, history: [] } : walEnd;
}

export function getVoterIds(votes: readonly ElectionVote[]): ReadonlySet<MemberId> {
  return new Set(votes.map(vote => vote.id));
}

/** Returns the most advanced end of WAL among the votes, or null if there are no votes. */
export function findFurthestWalEnd(votes: readonly ElectionVote[]): WalPosition | null {
  return votes.reduce<WalPosition | null>(
    (best, { walEnd }) => (best === null || compareWalPositions(walEnd, best) > 0 ? walEnd : best),
    null,
  );
}

/**
 * Returns how many bytes of WAL the old primary (`rule.primary`) is known to have had beyond `walEnd`.
 *
 * Returns null if the primary's position is unknown or the histories cannot be compared. Also returns null if the
 * primary last reported while the cluster was paused. In a paused cluster an expired lease does not stop the primary,
 * which may therefore have written any amount of WAL since that report.
 */
export function estimateLostWalBytes(view: AgentView, rule: QuorumRule, walEnd: WalPosition): number | null {
  const { server, isPaused, isUnreadable } = getMemberReport(view, rule.primary) ?? {};
  if (isUnreadable) return null;
  if (isPaused && server?.kind !== 'stopped' && server?.kind !== 'replica') return null;
  const reportedFlushLsn = view.local.primaryFlush?.term === rule.term ? view.local.primaryFlush.lsn : null;
  if (server?.kind === 'replica' && server.walEnd !== null && reportedFlushLsn === null)
    return lagBytes(server.walEnd.lsn, walEnd.lsn);
  if (server?.kind === 'primary' && server.timeline === rule.timeline) {
    const primaryEnd = {
      timeline: server.timeline,
      lsn: maxLsn(server.flushLsn, reportedFlushLsn ?? 0n),
      history: server.history,
    };
    return lagBytes(primaryEnd.lsn, findLastCommonLsn(walEnd, primaryEnd));
  }
  return reportedFlushLsn !== null && walEnd.timeline === rule.timeline ? lagBytes(reportedFlushLsn, walEnd.lsn) : null;
}
