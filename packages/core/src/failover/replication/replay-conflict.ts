// Decides when a replica's replay may no longer wait for the readers that conflict with it.
//
// A failover needs replicas that have replayed almost everything, but not all of them. While enough others are current,
// a replica that a reader holds back is spared: it leaves the cohort (the synchronous standbys), elections pass it
// over, and only its disk limits the wait.
// https://www.postgresql.org/docs/current/hot-standby.html#HOT-STANDBY-CONFLICT

import { formatBytes } from '../../cluster/bytes.ts';
import {
  areEnoughForFailover,
  lagBytes,
  type MemberId,
  type MemberReport,
  type QuorumRule,
  type ReplicaServerReport,
} from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { canBecomePrimary, getMemberReport, isElectionInProgress, msSinceLastReport } from '../model/view-queries.ts';

/**
 * A failover waits for the backlog of the replica that it promotes, and of the one that acknowledges the new primary's
 * commits. Neither can be chosen beforehand, because any synchronous standby may be alone in having the last commit.
 * This much takes a fraction of a second to replay.
 */
const MAX_FAILOVER_BACKLOG_BYTES = 32 * 1024 ** 2;
/** The backlog may take this share of the disk space that would be free without it. */
const MAX_BACKLOG_DISK_SHARE = 1 / 4;

/** The sessions for which the startup process waits. */
export interface ReplayConflict {
  /**
   * PostgreSQL names the sessions only for a lock. For a snapshot, a buffer pin or a tablespace, `pids` has every open
   * transaction, the most likely first.
   */
  readonly isCertain: boolean;
  readonly pids: readonly number[];
}

/** Returns true for a replica with more unreplayed WAL than a failover should wait for. */
export function isFarBehindInReplay(report: MemberReport | null | undefined): boolean {
  if (report?.server.kind !== 'replica') return false;
  return lagBytes(report.server.receiveLsn ?? 0n, report.server.replayLsn ?? 0n) > MAX_FAILOVER_BACKLOG_BYTES;
}

/**
 * Returns true if the replica `id` may fall behind, because enough of `others` are current. If too many replicas are
 * held back, those still in the cohort cancel their readers, the first by name first, and so count as current.
 */
export function canSpareReplica(view: AgentView, rule: QuorumRule, id: MemberId, others: readonly MemberId[]): boolean {
  const hasLeftCohort = rule.acks > 0 && !rule.cohort.includes(id);
  const isCurrent = (other: MemberId): boolean => {
    const report = getMemberReport(view, other);
    if (report?.server.kind !== 'replica' || msSinceLastReport(view, other) > view.config.replicaTimeoutMs)
      return false;
    return hasLeftCohort || other < id || !report.replayBlocker || !isFarBehindInReplay(report);
  };
  return areEnoughForFailover(
    view.state,
    others.filter(other => other !== id && isCurrent(other)),
  );
}

/**
 * Returns why replay on this member must not wait for readers, as a clause, or null if it may. In a paused cluster,
 * only PostgreSQL's own time limit applies. `freeBytes` is the free space on the disk of the WAL.
 */
export function findReasonToCancelReaders(
  view: AgentView,
  server: ReplicaServerReport,
  freeBytes: number,
): string | null {
  const { rule, intent, paused } = view.state;
  if (rule === null || paused !== null) return null;
  if (isElectionInProgress(view.state) || intent?.kind === 'switchover') return 'the primary is changing';
  // PostgreSQL starts a walreceiver, or promotes, only after it has replayed all the WAL that it has.
  if (!server.receiver?.streaming) return 'the replica must finish replay before it can stream again or be promoted';
  const primary = getMemberReport(view, rule.primary);
  const replayLsn = server.replayLsn ?? 0n;
  if (replayLsn < (primary?.openLsn ?? 0n)) return 'the replica has not yet replayed the start of the primary';
  if (replayLsn < (primary?.awaitedReplayLsn ?? 0n) && rule.cohort.includes(view.self))
    return 'a commit with synchronous_commit = remote_apply waits for replay';
  const backlogBytes = lagBytes(server.receiveLsn ?? 0n, replayLsn);
  const diskLimitBytes = (freeBytes + backlogBytes) * MAX_BACKLOG_DISK_SHARE;
  if (backlogBytes > diskLimitBytes)
    return `more than ${formatBytes(diskLimitBytes)} of WAL wait to be replayed, which is a quarter of the free disk space`;
  const { members } = view.state;
  const mayDelayFailover = rule.cohort.includes(view.self) || canBecomePrimary(members[view.self]);
  const isNeeded = mayDelayFailover && !canSpareReplica(view, rule, view.self, Object.keys(members));
  return isNeeded && backlogBytes > MAX_FAILOVER_BACKLOG_BYTES
    ? `more than ${formatBytes(MAX_FAILOVER_BACKLOG_BYTES)} of WAL wait to be replayed, and a failover would need this replica`
    : null;
}

/**
 * Returns the sessions to cancel, after `failedAttempts` at the same WAL position. Doubling their number spares most
 * sessions that are not in the way, and still reaches all within a few attempts.
 */
export function selectReadersToCancel({ isCertain, pids }: ReplayConflict, failedAttempts: number): readonly number[] {
  return isCertain ? pids : pids.slice(0, 2 ** failedAttempts);
}
