// Computes how fresh a server must be to serve a read, from the consistency level and from what the session and the
// router have already seen.

import type { MemberId } from '../cluster/member.ts';
import type { SessionCausality } from './causality.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import { type Floor, mergeFloors, NO_FLOOR } from './floors.ts';
import { isProbeAnswered, nextProbeId } from './probes.ts';
import type { RouterView } from './router-view.ts';
import { getStandbySource } from './topology.ts';

/** Raises the session's floor using the probe results that have arrived. */
function applyProbeResults(session: SessionCausality, view: RouterView, nowMs: number): void {
  const { causality, topology } = view;
  if (session.replicaId !== null) applyReplicaProbeResult(session, session.replicaId, view, nowMs);
  if (session.primaryProbeId > 0 && isProbeAnswered(causality.probes, session.primaryProbeId)) {
    session.floor = mergeFloors(session.floor, causality.floor, topology);
    session.primaryProbeId = 0;
  }
}

function applyReplicaProbeResult(session: SessionCausality, id: MemberId, view: RouterView, nowMs: number): void {
  const replica = view.byId.get(id);
  if (replica && isProbeAnswered(replica.probes, session.replicaProbeId)) {
    session.floor = mergeFloors(session.floor, replica.position, view.topology);
  } else if (replica && nowMs - replica.observedAtMs <= view.policy.balance.maxSilenceMs) {
    return;
  } else {
    // The replica was removed or is unresponsive, so its position will stay unknown. Use the primary's position, which
    // is at least as far.
    session.primaryProbeId = nextProbeId(view.causality.probes);
  }
  session.replicaId = null;
}

/**
 * How fresh a server must be to serve a read. `pending` means that the floor is unknown until the primary answers probe
 * `probeId`.
 */
export type FreshnessRequirement =
  | { readonly kind: 'floor'; readonly floor: Floor; readonly onlyReplica: MemberId | null }
  | { readonly kind: 'pending'; readonly probeId: number }
  /**
   * The consistency level cannot be provided: this is a standby cluster, which does not know its source's latest
   * commits.
   */
  | { readonly kind: 'impossible' };

const NO_REQUIREMENT: FreshnessRequirement = { kind: 'floor', floor: NO_FLOOR, onlyReplica: null };

/**
 * Returns the freshness that a read at this consistency level currently requires. As a side effect, it applies new
 * probe results to the session's floor.
 *
 * `onlyReplica` is set while the position of the replica that served the session's last read is unknown, because any
 * other replica could be behind it.
 */
export function computeFreshnessRequirement(
  level: ConsistencyLevel,
  session: SessionCausality,
  view: RouterView,
  nowMs: number,
): FreshnessRequirement {
  if (level.kind === 'eventual' || level.kind === 'bounded') return NO_REQUIREMENT;
  if (getStandbySource(view.topology) !== null) return { kind: 'impossible' };
  applyProbeResults(session, view, nowMs);
  const router = view.causality;
  // Another primary may have accepted writes by now, so the last known position is not a valid floor.
  if (level.kind === 'strong' && view.topology.isStale) return { kind: 'pending', probeId: nextProbeId(router.probes) };
  // The read need not see what other sessions commit while it waits, but it must always see what its own session has
  // written and read.
  const barrier = view.barrier ?? router;
  const probeId = level.kind === 'strong' ? Math.max(barrier.probeId, session.primaryProbeId) : session.primaryProbeId;
  if (!isProbeAnswered(router.probes, probeId)) return { kind: 'pending', probeId };
  const floor =
    level.kind === 'strong' ? mergeFloors(session.floor, barrier.floor ?? router.floor, view.topology) : session.floor;
  return { kind: 'floor', floor, onlyReplica: session.replicaId };
}
