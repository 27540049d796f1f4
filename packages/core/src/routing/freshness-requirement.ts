// Computes how fresh a server must be to serve a read, from the consistency level and from what the session and the
// router have already seen. The result is a floor: the minimum LSN that the read must see. Floors come from probes,
// which are queries for a server's current WAL position.

import type { MemberId } from '../cluster/member.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import {
  getLastPrimaryAnswer,
  raiseReadFloor,
  recordCommit,
  recordPrimaryRead,
  type SessionConsistencyState,
} from './consistency-state.ts';
import { hasReachedLsnFloor, type LsnFloor, mergeLsnFloors, NO_LSN_FLOOR } from './floors.ts';
import { isProbeAnswered, nextProbeId } from './probes.ts';
import type { RouterView } from './router-view.ts';
import { getStandbyClusterSource } from './topology.ts';

/** Raises the session's floor using the probe results that have arrived. */
export function applyProbeResults(session: SessionConsistencyState, view: RouterView, nowMs: number): void {
  const { consistencyState, topology } = view;
  if (session.replicaId !== null) applyReplicaProbeResult(session, view, nowMs);
  const { probes, replayedAnswer } = consistencyState;
  if (session.readProbeId > 0 && session.readProbeId <= replayedAnswer.probeId) {
    raiseReadFloor(session, replayedAnswer.floor, topology);
    session.readProbeId = 0;
  }
  if (session.primaryProbeId > 0 && isProbeAnswered(probes, session.primaryProbeId)) {
    session.floor = mergeLsnFloors(session.floor, consistencyState.floor, topology);
    if (session.readProbeId > 0)
      session.floor = mergeLsnFloors(session.floor, getLastPrimaryAnswer(consistencyState).floor, topology);
    session.primaryProbeId = hasUnprobedRead(view, session) ? nextProbeId(probes) : 0;
  }
  if (view.outage.floorSource === 'quorum' && session.readProbeId === 0) replaceUnreachableFloor(session, view);
}

/** Returns true if the primary has answered no probe since the session has last read there. */
export const hasUnprobedRead = ({ consistencyState }: RouterView, session: SessionConsistencyState): boolean =>
  session.readProbeId > getLastPrimaryAnswer(consistencyState).probeId;

/**
 * A floor from the primary may include WAL that no replica has received. The next quorum read takes its place, because
 * it covers every commit that waited for a standby.
 */
function replaceUnreachableFloor(session: SessionConsistencyState, view: RouterView): void {
  const { consistencyState, topology } = view;
  let reachable = consistencyState.floor;
  for (const { position } of view.candidates)
    if (position.timeline === reachable.timeline && position.lsn > reachable.lsn) reachable = position;
  reachable = mergeLsnFloors(reachable, session.readFloor, topology);
  if (hasReachedLsnFloor(reachable, session.floor, topology)) return;
  session.floor = reachable;
  session.primaryProbeId = nextProbeId(consistencyState.probes);
}

function applyReplicaProbeResult(session: SessionConsistencyState, view: RouterView, nowMs: number): void {
  const replica = view.candidatesById.get(session.replicaId!);
  if (replica && isProbeAnswered(replica.probes, session.replicaProbeId)) {
    raiseReadFloor(session, replica.position, view.topology);
    session.replicaId = null;
    return;
  }
  // Leaving makes the session depend on the primary. While that is away, the replica may be the first to come back.
  const isSilent = replica && nowMs - replica.observedAtMs > view.policy.balance.maxSilenceMs;
  if (!replica) recordReadOnFormerReplica(session.replicaId!, session, view);
  else if (isSilent && view.outage.primaryAnswers) leaveLastReplica(session, view);
}

/**
 * Records a read that ended while its server was in recovery, and whose position no poll will tell. If that server has
 * been elected, the read saw nothing past its promotion point, so the session need not wait for the promotion.
 */
export function recordReadOnFormerReplica(id: MemberId, session: SessionConsistencyState, view: RouterView): void {
  const { promotion } = view.topology;
  if (promotion?.member === id) raiseReadFloor(session, promotion.point, view.topology);
  else leaveLastReplica(session, view);
  session.replicaId = null;
}

/**
 * Lets the session read elsewhere without learning the position that its last read saw. The end of the primary's WAL
 * takes its place, as after a commit, because the replica cannot have been past that.
 */
export function leaveLastReplica(session: SessionConsistencyState, view: RouterView): void {
  recordCommit(view.consistencyState, session);
  recordPrimaryRead(view.consistencyState, session);
  session.replicaId = null;
}

/**
 * How fresh a server must be to serve a read. `floor` gives the minimum LSN that the server must have reached.
 * `pending` means that this LSN is unknown until the primary answers probe `probeId`.
 */
export type FreshnessRequirement =
  | { readonly kind: 'floor'; readonly floor: LsnFloor; readonly requiredReplicaId: MemberId | null }
  | { readonly kind: 'pending'; readonly probeId: number }
  /**
   * The consistency level cannot be provided. This is a standby cluster, which replicates from another cluster and
   * cannot determine that cluster's latest commit.
   */
  | { readonly kind: 'impossible' };

const NO_REQUIREMENT: FreshnessRequirement = { kind: 'floor', floor: NO_LSN_FLOOR, requiredReplicaId: null };

/**
 * Returns the freshness that a read at this consistency level currently requires. As a side effect, applies new probe
 * results to the session's floor.
 *
 * In the result, `requiredReplicaId` is the replica that served the session's last read, if no probe has returned that
 * replica's position since. The new read must not go to another replica, which could be further behind and return older
 * data.
 */
export function computeFreshnessRequirement(
  level: ConsistencyLevel,
  session: SessionConsistencyState,
  view: RouterView,
  nowMs: number,
): FreshnessRequirement {
  if (level.kind === 'eventual' || level.kind === 'bounded') return NO_REQUIREMENT;
  if (getStandbyClusterSource(view.topology) !== null) return { kind: 'impossible' };
  applyProbeResults(session, view, nowMs);
  const routerConsistency = view.consistencyState;
  // The topology is out of date, so another primary may have accepted writes by now. The last known position of the
  // primary is therefore not a valid floor, and only a quorum read gives one.
  if (level.kind === 'strong' && view.topology.isStale && view.outage.floorSource !== 'quorum')
    return { kind: 'pending', probeId: nextProbeId(routerConsistency.probes) };
  // A `strong` read must see the commits that other sessions made before the read began. `view.barrier` names the probe
  // that covers those commits, so later commits do not prolong the wait. Without a barrier, the read must see every
  // commit acknowledged so far. The read must also see the session's own writes and reads, so it waits for the
  // session's probe if that probe is later.
  const barrier = view.barrier ?? routerConsistency;
  const probeId = level.kind === 'strong' ? Math.max(barrier.probeId, session.primaryProbeId) : session.primaryProbeId;
  if (!isProbeAnswered(routerConsistency.probes, probeId)) return { kind: 'pending', probeId };
  const floor =
    level.kind === 'strong'
      ? mergeLsnFloors(session.floor, barrier.floor ?? routerConsistency.floor, view.topology)
      : session.floor;
  return { kind: 'floor', floor, requiredReplicaId: session.replicaId };
}
