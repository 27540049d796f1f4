// A standby cluster's WAL is normally a copy of its source's. A demoted cluster also has WAL of its own, from the time
// when it took writes. This file says whether a member may discard that WAL.

import {
  type ClusterState,
  findLastCommonLsn,
  isWalAncestor,
  minLsn,
  parseLsn,
  type WalPosition,
  walPositionFromJson,
  wholeTimeline,
} from '../../cluster/index.ts';

/** Returns the primary's position at the demotion, or null if the cluster was not demoted. */
export function getOwnWal({ standby }: ClusterState): WalPosition | null {
  return standby?.demotion ? walPositionFromJson(standby.demotion.ownWal) : null;
}

/** Returns true if `position` has WAL that the demotion gave up. */
export function hasAbandonedWal(state: ClusterState, position: WalPosition): boolean {
  const demotion = state.standby?.demotion;
  if (!demotion?.forkLsn) return false;
  return findLastCommonLsn(position, wholeTimeline(walPositionFromJson(demotion.ownWal))) > parseLsn(demotion.forkLsn);
}

/**
 * Returns true if `replacement` contains all of the cluster's own WAL in `local` that the demotion did not give up.
 * `local` is null for a server whose position is unknown, which is taken to have the WAL of the former primary.
 */
export function keepsOwnWal(state: ClusterState, local: WalPosition | null, replacement: WalPosition): boolean {
  if (!state.standby?.demotion) return true;
  const { forkLsn, ownWal } = state.standby.demotion;
  const own = walPositionFromJson(ownWal);
  const ownLsn = findLastCommonLsn(local ?? own, wholeTimeline(own));
  return isWalAncestor({ ...own, lsn: forkLsn === null ? ownLsn : minLsn(ownLsn, parseLsn(forkLsn)) }, replacement);
}
