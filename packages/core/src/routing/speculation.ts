// Chooses the replica for a speculative read: one that is sent before the router knows that the replica is fresh
// enough. The choice affects only speed, because the response is checked before the client gets any of it.

import type { MemberId } from '../cluster/member.ts';
import type { PrimaryPositions, SessionConsistencyState } from './consistency-state.ts';
import { hasReachedLsnFloor, type LsnFloor, mergeLsnFloors, type TimelinePosition } from './floors.ts';
import { applyProbeResults } from './freshness-requirement.ts';
import { isReplicaUsable, isWorthLeaving, pickReplica } from './load-balancer.ts';
import { isProbeAnswered } from './probes.ts';
import type { ReadBarrier, ReadRoutingOptions } from './read-barrier.ts';
import type { ReplicaState } from './replica-state.ts';
import type { RouterView } from './router-view.ts';
import { type Topology } from './topology.ts';

/** The conditions that {@link isSpeculationFresh} checks. */
export interface Speculation {
  readonly replica: ReplicaState;
  readonly floor: LsnFloor;
  /** The part of `floor` that no snapshot can replace. Null if it depends on an unanswered probe. */
  readonly sessionFloor: LsnFloor | null;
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
  if ((!isStrong && level.kind !== 'session') || topology.primary.kind !== 'open') return null;
  if (!view.outage.primaryAnswers) return null;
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
  const replica = pickReplica(view, level, minFloor, requiredId, nowMs, random, batchReplicaId);
  if (replica === null || replica === view.primary) return null;
  if (onlyReplicaId === null && requiredId !== null && isWorthLeaving(view, replica, nowMs)) return null;
  return { replica, floor, sessionFloor: session.primaryProbeId === 0 ? session.floor : null, probeId };
}

/** A probe's result, with the floor for the reads that began before it was sent. */
export interface ProbeResult {
  readonly floor: LsnFloor;
  readonly positions: PrimaryPositions;
}

/** The state of a replica before a read took its snapshot there. */
export interface ReplicaEvidence {
  readonly position: TimelinePosition;
  /** The replica had completely replayed the end of each transaction with a lower ID (xid8). Null if unknown. */
  readonly xmin: bigint | null;
}

/**
 * Returns true if the replica had every commit that the read must see. Its position can show that, and so can its
 * snapshot: beside writers, the floor usually includes commits that are still waiting for a disk or a standby.
 *
 * @param probe the result of the read's probe, or null if it needs none
 */
export function isSpeculationFresh(
  { replica, floor, sessionFloor }: Omit<Speculation, 'probeId'>,
  probe: ProbeResult | null,
  { position, xmin }: ReplicaEvidence,
  topology: Topology,
): boolean {
  if (
    hasReachedLsnFloor(position, floor, topology) &&
    (probe === null || probe.floor === floor || hasReachedLsnFloor(position, probe.floor, topology))
  )
    return true;
  if (probe === null || xmin === null || sessionFloor === null) return false;
  // Another history gives the same IDs to other transactions. No agent controls where an external replica gets its WAL:
  // it may follow a promoted copy at any time, and still show its old timeline.
  const isComparable =
    replica.server.identity === undefined &&
    position.timeline === probe.floor.timeline &&
    position.timeline === probe.positions.endOfWal.timeline;
  return isComparable && xmin >= probe.positions.xmax && hasReachedLsnFloor(position, sessionFloor, topology);
}
