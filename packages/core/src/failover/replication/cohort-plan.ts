// Plans a safe change of the cohort (the synchronous standbys) and of `acks` (how many of them must acknowledge a
// commit).
//
// Both are recorded in two places that cannot be updated atomically. PostgreSQL's synchronous_standby_names determines
// which replicas can acknowledge a commit: any `acks` members of its cohort. The cluster state in the store determines
// which replicas can elect a new primary without the old one: any `cohort.length - acks + 1` members of its cohort.
// (With `acks` 0 in the store, no election succeeds without the primary.)
//
// The two are changed one at a time, in an order that keeps this invariant: every set that can acknowledge intersects
// every set that can elect. For example, a new member is added to the store first and to PostgreSQL second. A departing
// member is removed from PostgreSQL first, and from the store only after the remaining members have flushed everything
// that it may have acknowledged.

import type { SyncQuorum } from './synchronous-names.ts';

/** One step of a cohort change: update the store, update PostgreSQL, or nothing left to do. */
export type SyncQuorumChangeStep =
  | { readonly kind: 'store'; readonly quorum: SyncQuorum; readonly waitsForFlush: boolean }
  | { readonly kind: 'postgres'; readonly quorum: SyncQuorum }
  | { readonly kind: 'done' };

/**
 * Returns true if every set of replicas that can acknowledge a commit under `inPostgres` intersects every set that can
 * elect a primary under `inStore`.
 *
 * PostgreSQL's cohort must be a subset of the store's, even if a higher `acks` would compensate for an extra member.
 * The reason is that walsenders reload the configuration one by one. Suppose that a later change removes the extra
 * member and lowers `acks`. One walsender may already use the lower `acks` while the extra member's walsender still
 * counts as synchronous, so the extra member's acknowledgement could complete a commit. (SyncRepGetCandidateStandbys in
 * syncrep.c uses each walsender's own priority, but takes the required count from the walsender that wakes the waiting
 * backends.)
 */
export function doElectionAndCommitQuorumsOverlap(inStore: SyncQuorum, inPostgres: SyncQuorum): boolean {
  if (inStore.acks === 0) return true;
  return inPostgres.acks >= inStore.acks && inPostgres.cohort.every(id => inStore.cohort.includes(id));
}

/**
 * Returns true if every set of voters that can elect a primary under `to` can also do so under `from`. The store can
 * then be changed without waiting for replicas to flush, because any election will still include a voter that has each
 * commit acknowledged so far.
 */
export function isElectionQuorumAtLeastAsStrict(from: SyncQuorum, to: SyncQuorum): boolean {
  if (to.acks === 0) return true;
  if (from.acks === 0) return false;
  const droppedCount = from.cohort.filter(id => !to.cohort.includes(id)).length;
  return from.acks - to.acks >= droppedCount;
}

export function isSameSyncQuorum(a: SyncQuorum, b: SyncQuorum): boolean {
  return a.acks === b.acks && a.cohort.length === b.cohort.length && a.cohort.every(id => b.cohort.includes(id));
}

/**
 * Returns the next step that moves the store and PostgreSQL towards `target`. The step depends only on the arguments,
 * so the sequence may be interrupted after any step, and the target may change at any time.
 *
 * A step with `waitsForFlush` must wait until `acks` members of PostgreSQL's cohort have flushed the LSN at which the
 * current synchronous_standby_names took effect.
 */
export function nextSyncQuorumChangeStep(
  inStore: SyncQuorum,
  inPostgres: SyncQuorum,
  target: SyncQuorum,
): SyncQuorumChangeStep {
  if (isSameSyncQuorum(inStore, target))
    return isSameSyncQuorum(inPostgres, target) ? { kind: 'done' } : { kind: 'postgres', quorum: target };
  if (isElectionQuorumAtLeastAsStrict(inStore, target) && doElectionAndCommitQuorumsOverlap(target, inPostgres))
    return { kind: 'store', quorum: target, waitsForFlush: false };
  if (isSameSyncQuorum(inPostgres, target)) return { kind: 'store', quorum: target, waitsForFlush: true };
  if (doElectionAndCommitQuorumsOverlap(inStore, target)) return { kind: 'postgres', quorum: target };
  const cohort = [...new Set([...inStore.cohort, ...target.cohort])].sort();
  return { kind: 'store', quorum: { cohort, acks: Math.min(inStore.acks, target.acks) }, waitsForFlush: false };
}
