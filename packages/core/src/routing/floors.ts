// Compares WAL positions across timelines. A floor is the minimum WAL position that a read must see; these functions
// decide whether a server has reached it, including after failovers have forked the timeline.

import { type Lsn, minLsn } from '../cluster/lsn.ts';
import type { Topology } from './topology.ts';

/**
 * The minimum WAL position that a read must see. The floor for seeing a commit is sampled on the primary after that
 * commit has completed, so the floor is never before the end of the commit record. Timeline 0 stands for the primary's
 * current timeline.
 */
export interface LsnFloor {
  readonly timeline: number;
  readonly lsn: Lsn;
}

/** The floor that every server satisfies. */
export const NO_LSN_FLOOR: LsnFloor = { timeline: 0, lsn: 0n };

/** A server's position in the WAL: replayed on a replica, written on a primary. */
export interface TimelinePosition {
  readonly timeline: number;
  readonly lsn: Lsn;
}

/**
 * Returns the primary's timeline. If there is no primary or its timeline is unknown, returns the newest timeline of any
 * replica, or 0 if none is known.
 */
export function currentTimeline(topology: Topology): number {
  return topology.primary.kind === 'absent'
    ? newestReplicaTimeline(topology)
    : topology.primary.server.timeline || newestReplicaTimeline(topology);
}

/**
 * Returns the newest timeline that any replica is on. This timeline stands in for the primary's while there is no
 * primary or the primary's timeline is unknown.
 */
function newestReplicaTimeline(topology: Topology): number {
  let timeline = 0;
  for (const replica of topology.replicas) timeline = Math.max(timeline, replica.timeline);
  return timeline;
}

/**
 * Translates a floor to the primary's current timeline. The result depends on the floor's timeline:
 *
 * 1. The timeline was ended by a failover. The WAL past the fork point is lost, so the floor is capped at the fork
 *    point.
 * 2. The timeline is missing from the history, because it never belonged to this cluster or is too old to be listed. To
 *    be safe, the floor becomes the newest fork point. If the history is empty, it is capped at `maxForkLsn`.
 * 3. The timeline is newer than the primary's. The floor is returned unchanged, so only a server on that newer timeline
 *    satisfies the floor.
 */
export function mapLsnFloorToCurrentTimeline(floor: LsnFloor, topology: Topology): LsnFloor {
  const current = currentTimeline(topology);
  if (floor.timeline === current || floor.lsn === 0n) return floor;
  if (floor.timeline === 0) return { timeline: current, lsn: floor.lsn };
  if (floor.timeline > current) return floor;
  const fork = findForkPoint(floor.timeline, topology);
  if (fork !== null) return { timeline: current, lsn: minLsn(floor.lsn, fork) };
  const newestFork = topology.history[topology.history.length - 1];
  return { timeline: current, lsn: newestFork?.endLsn ?? minLsn(floor.lsn, topology.maxForkLsn ?? floor.lsn) };
}

/** Returns the LSN at which a timeline ended, or null if the history does not list it. */
function findForkPoint(timeline: number, topology: Topology): Lsn | null {
  for (const fork of topology.history) if (fork.timeline === timeline) return fork.endLsn;
  return null;
}

/** Returns the stricter of two floors. */
export function mergeLsnFloors(a: LsnFloor, b: LsnFloor, topology: Topology): LsnFloor {
  if (b.lsn === 0n) return a;
  if (a.lsn === 0n) return b;
  // The mapping keeps the order of floors on one timeline.
  if (a.timeline === b.timeline) return mapLsnFloorToCurrentTimeline(a.lsn > b.lsn ? a : b, topology);
  const left = mapLsnFloorToCurrentTimeline(a, topology);
  const right = mapLsnFloorToCurrentTimeline(b, topology);
  if (left.timeline !== right.timeline) return left.timeline > right.timeline ? left : right;
  return left.lsn > right.lsn ? left : right;
}

/**
 * Returns true if a server at `position` has all WAL up to `floor`. A server that is still on an older timeline
 * qualifies only if the floor lies in the WAL that both timelines share. If that server has replayed past the fork
 * point, it has diverged and satisfies no floor except the empty one (LSN 0).
 */
export function hasReachedLsnFloor(position: TimelinePosition, floor: LsnFloor, topology: Topology): boolean {
  if (floor.lsn === 0n) return true;
  const fork = findForkPoint(position.timeline, topology);
  if (fork === null && position.timeline === floor.timeline) return position.lsn >= floor.lsn;
  if (fork !== null && position.lsn > fork) return false;
  const mapped = mapLsnFloorToCurrentTimeline(floor, topology);
  const isComparable =
    position.timeline === mapped.timeline || (fork !== null && mapped.timeline === currentTimeline(topology));
  return isComparable && position.lsn >= mapped.lsn;
}
