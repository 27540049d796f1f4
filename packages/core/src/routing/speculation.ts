// Chooses the replica for a speculative read: one that is sent before the router knows that the replica is fresh
// enough. The choice affects only speed, because the response is checked before the client gets any of it.

import type { MemberId } from '../cluster/member.ts';
import type { SessionConsistencyState } from './consistency-state.ts';
import { hasReachedLsnFloor, type LsnFloor, mergeLsnFloors } from './floors.ts';
import { applyProbeResults } from './freshness-requirement.ts';
import { isReplicaUsable, isWorthLeaving, pickReplica } from './load-balancer.ts';
import { isProbeAnswered } from './probes.ts';
import type { ReadBarrier, ReadRoutingOptions } from './read-barrier.ts';
import type { ReplicaState } from './replica-state.ts';
import type { RouterView } from './router-view.ts';

/** The response is valid if, before the read's snapshot, the replica had reached `floor` and the probe's result. */
export interface Speculation {
  readonly replica: ReplicaState;
  readonly floor: LsnFloor;
  /** 0 if the read depends on no unanswered probe. */
  readonly probeId: number;
}

/**
 * Returns null if a replica is known to be fresh enough, or if none is likely to be. `chooseServer` then decides. As a
 * side effect, applies new probe results to the session's floor.
 *
 * @param onlyReplicaId set if the session has a connection to this replica, and the read must use it
 * @param minFloor the replica must be known to have reached this position
 */
export function chooseSpeculation(
  view: RouterView,
  { level, batchReplicaId, nowMs }: Pick<ReadRoutingOptions, 'level' | 'batchReplicaId' | 'nowMs'>,
  barrier: ReadBarrier,
  session: SessionConsistencyState,
  onlyReplicaId: MemberId | null,
  minFloor: LsnFloor,
  random: () => number,
): Speculation | null {
  const { topology, consistencyState } = view;
  const isStrong = level.kind === 'strong';
  if ((!isStrong && level.kind !== 'session') || topology.primary.kind !== 'open' || topology.isStale) return null;
  applyProbeResults(session, view, nowMs);
  const requiredId = session.replicaId ?? onlyReplicaId;
  if (onlyReplicaId !== null && requiredId !== onlyReplicaId) return null;

  const neededProbeId = Math.max(isStrong ? barrier.probeId : 0, session.primaryProbeId);
  const probeId = isProbeAnswered(consistencyState.probes, neededProbeId) ? 0 : neededProbeId;
  const floor = isStrong
    ? mergeLsnFloors(session.floor, barrier.floor ?? consistencyState.floor, topology)
    : session.floor;
  if (probeId === 0)
    for (const candidate of view.candidates) {
      const mayServe =
        (requiredId === null || requiredId === candidate.server.id) &&
        isReplicaUsable(candidate, level, nowMs, view.policy.balance);
      if (mayServe && hasReachedLsnFloor(candidate.position, floor, topology)) return null;
    }

  // Known positions are not compared with `floor`. The replica that reported last would otherwise get all reads.
  let replica = pickReplica(view, level, minFloor, requiredId, nowMs, random, batchReplicaId);
  if (replica !== null && !hasReachedLsnFloor(replica.position, replica.missedFloor, topology)) {
    replica = pickReplica(view, level, replica.missedFloor, requiredId, nowMs, random);
    if (replica !== null && !hasReachedLsnFloor(replica.position, replica.missedFloor, topology)) return null;
  }
  if (replica === null || replica === view.primary) return null;
  if (onlyReplicaId === null && requiredId !== null && isWorthLeaving(view, replica, nowMs)) return null;
  return { replica, floor, probeId };
}
