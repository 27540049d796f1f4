// Makes a cluster the standby of another cluster, its source, and decides which of its WAL it may give up for that.

import {
  type ClusterState,
  type DemotionRecord,
  findForkPoint,
  findLastCommonLsn,
  formatLsn,
  formatSourceAddress,
  formatSourceHosts,
  isWalAncestor,
  type Lsn,
  type SourceConnectionSpec,
  type SourceServerStatus,
  UnderstudyError,
  type WalPosition,
  walPositionToJson,
  wholeTimeline,
} from '../../cluster/index.ts';
import { buildStateWithNewStandbyLeader } from '../model/standby-term.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { getActivePrimary } from '../model/view-queries.ts';
import { getOwnWal, keepsOwnWal } from './own-wal.ts';
import { getReplicaWalPosition } from './succession.ts';

/**
 * Returns the WAL that a demotion must compare with `source`: the primary's. For a cluster that is a standby already,
 * returns that of a member that cannot follow the source. Throws `demotion-refused` if there is none.
 */
export function requireWalToDemote(state: ClusterState, reports: LiveMemberReports, source: WalPosition): WalPosition {
  const { rule, standby } = state;
  if (!standby) {
    const primary = rule && getActivePrimary(reports.get(rule.primary) ?? null, rule);
    if (!primary) throw new UnderstudyError('demotion-refused', { why: 'it has no primary that accepts writes' });
    return { timeline: primary.timeline, history: primary.history, lsn: primary.flushLsn };
  }
  const diverged = [reports.get(rule!.primary), ...reports.values()]
    .flatMap(report => getReplicaWalPosition(report ?? null) ?? [])
    .filter(position => findForkPoint(position, source) !== null);
  const own = getOwnWal(state);
  if (own && [null, ...diverged].some(position => !keepsOwnWal(state, position, source))) return own;
  if (diverged[0]) return diverged[0];
  throw new UnderstudyError('demotion-refused', {
    why: `it is already a standby of ${formatSourceHosts(standby.source)}`,
  });
}

/**
 * Returns the LSN from which the cluster must give up its WAL, `own`, to follow the server `source`. Returns null if
 * that server is a replica of this cluster, as when two regions swap roles. Throws `demotion-refused`.
 */
export function findDemotionFork(own: WalPosition, source: SourceServerStatus): Lsn | null {
  const address = formatSourceAddress(source);
  if (source.role === 'replica' && isWalAncestor(source, wholeTimeline(own))) return null;
  // Unlike a primary, a replica may have WAL that its own cluster is about to discard.
  if (source.role === 'replica' && findForkPoint(own, source) !== null)
    throw new UnderstudyError('demotion-refused', {
      why: `${address} lacks this cluster's WAL from ${formatLsn(findLastCommonLsn(own, source))} on, and does not follow it. Wait until the other cluster is healthy, and list all its servers. If it is a standby cluster, promote it first with --split`,
    });
  if (isWalAncestor(wholeTimeline(source), wholeTimeline(own)))
    throw new UnderstudyError('demotion-refused', {
      why: `${address} is a primary on this cluster's own timeline, so their writes cannot be compared. Create a new standby cluster instead`,
    });
  return findLastCommonLsn(wholeTimeline(own), source);
}

/**
 * Returns the record of a demotion that gives up `own` from `forkLsn` on. `lostChange` describes a change of data in
 * that WAL, or why one cannot be ruled out. Throws `demotion-loses-data` unless it is null or the loss is accepted.
 */
export function requireSafeDemotion(
  own: WalPosition,
  forkLsn: Lsn | null,
  lostChange: string | null,
  isLossAccepted: boolean,
): DemotionRecord {
  if (lostChange !== null && !isLossAccepted) throw new UnderstudyError('demotion-loses-data', { why: lostChange });
  return { ownWal: walPositionToJson(own), forkLsn: forkLsn === null ? null : formatLsn(forkLsn), isLossAccepted };
}

/** Returns the sentence that says what becomes of the cluster's own writes. */
export function describeDemotion({ forkLsn, isLossAccepted }: DemotionRecord): string {
  if (forkLsn === null) return 'The other cluster is a standby of this one, and no WAL is given up.';
  return isLossAccepted
    ? `Writes of this cluster after ${forkLsn} are LOST. Their WAL is saved in members/<id>/diverged.`
    : `The source has this cluster's WAL up to ${forkLsn}, and no data was changed here after that.`;
}

/** Returns the state in which the cluster is a standby of `source`. Its primary becomes the standby leader. */
export function createDemotedClusterState(
  state: ClusterState,
  source: SourceConnectionSpec,
  demotion: DemotionRecord,
  wallMs: number,
): ClusterState {
  const { primary } = state.rule!;
  const reason = `The cluster became a standby, with ${primary} as its standby leader.`;
  const demoted = buildStateWithNewStandbyLeader(state, primary, 'demotion', reason, wallMs);
  // The source's timelines are unrelated to an earlier restore of this cluster.
  return { ...demoted, standby: { source, sinceMs: wallMs, demotion }, intent: null, restoredTimeline: undefined };
}
