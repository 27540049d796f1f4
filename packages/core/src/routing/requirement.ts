// Computes how fresh a server must be to serve a read, from the consistency level and from what the session and the router have already seen.

import type { MemberId } from '../cluster/member.ts';
import type { SessionCausality } from './causality.ts';
import { type Floor, mergeFloors, NO_FLOOR } from './floors.ts';
import type { ConsistencyLevel } from './levels.ts';
import { isCovered, markNow } from './probes.ts';
import { writesElsewhere } from './topology.ts';
import type { RouterView } from './view.ts';

/** Raises the session's floor using the probe results that have arrived. */
function settle(session: SessionCausality, view: RouterView, nowMs: number): void {
  const { causality, topology } = view;
  if (session.replicaId !== null) settleReplica(session, session.replicaId, view, nowMs);
  if (session.primaryMark > 0 && isCovered(causality.probes, session.primaryMark)) {
    session.floor = mergeFloors(session.floor, causality.floor, topology);
    session.primaryMark = 0;
  }
}

function settleReplica(session: SessionCausality, id: MemberId, view: RouterView, nowMs: number): void {
  const replica = view.byId.get(id);
  if (replica && isCovered(replica.probes, session.replicaMark)) {
    session.floor = mergeFloors(session.floor, replica.position, view.topology);
  } else if (replica && nowMs - replica.observedAtMs <= view.policy.balance.maxSilenceMs) {
    return;
  } else {
    // The replica was removed or is unresponsive, so its position will stay unknown. Use the primary's position, which is at least as far.
    session.primaryMark = markNow(view.causality.probes);
  }
  session.replicaId = null;
}

/** How fresh a server must be to serve a read. `pending` means that the floor is unknown until the primary answers probe `probeId`. */
export type Requirement =
  | { readonly kind: 'floor'; readonly floor: Floor; readonly onlyReplica: MemberId | null }
  | { readonly kind: 'pending'; readonly mark: number }
  /** The consistency level cannot be provided: this is a standby cluster, which does not know its source's latest commits. */
  | { readonly kind: 'impossible' };

const ANYTHING: Requirement = { kind: 'floor', floor: NO_FLOOR, onlyReplica: null };

/**
 * Returns the freshness that a read at this consistency level currently requires. As a side effect, it applies new probe results to the session's floor.
 *
 * `onlyReplica` is set while the position of the replica that served the session's last read is unknown, because any other replica could be behind it.
 */
export function requirement(level: ConsistencyLevel, session: SessionCausality, view: RouterView, nowMs: number): Requirement {
  if (level.kind === 'eventual' || level.kind === 'bounded') return ANYTHING;
  if (writesElsewhere(view.topology) !== null) return { kind: 'impossible' };
  settle(session, view, nowMs);
  const router = view.causality;
  // Another primary may have accepted writes by now, so the last known position is not a valid floor.
  if (level.kind === 'strong' && view.topology.isStale) return { kind: 'pending', mark: markNow(router.probes) };
  // The read need not see what other sessions commit while it waits, but it must always see what its own session has written and read.
  const needed = view.need ?? router;
  const mark = level.kind === 'strong' ? Math.max(needed.mark, session.primaryMark) : session.primaryMark;
  if (!isCovered(router.probes, mark)) return { kind: 'pending', mark };
  const floor = level.kind === 'strong' ? mergeFloors(session.floor, needed.floor ?? router.floor, view.topology) : session.floor;
  return { kind: 'floor', floor, onlyReplica: session.replicaId };
}
