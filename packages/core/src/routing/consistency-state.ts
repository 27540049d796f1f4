// Tracks which commits later reads must see, for the router as a whole (`strong` consistency) and for each session
// (read-your-writes and monotonic reads).
//
// PostgreSQL does not return the LSN of a commit, and querying the LSN after every statement would cost a round trip.
// The router therefore records only the ID of the next probe (a query for the server's WAL position). That probe is
// sent after the statement completed, so the probe returns a position at or past everything the statement wrote or saw.
// This position becomes a floor: the minimum WAL position that a replica must have replayed to serve a later read.

import type { MemberId } from '../cluster/member.ts';
import { hasReachedLsnFloor, type LsnFloor, mergeLsnFloors, NO_LSN_FLOOR } from './floors.ts';
import {
  createProbeCounters,
  isProbeAnswered,
  nextProbeId,
  type ProbeCounters,
  recordProbeAnswered,
} from './probes.ts';
import type { ReplicaState } from './replica-state.ts';
import type { Topology } from './topology.ts';

/**
 * Tracks the commits that the router has acknowledged to any client, in any worker. The functions in this file mutate
 * this state in place.
 */
export interface RouterConsistencyState {
  /** Counts the probes for the primary's WAL insert position. */
  readonly probes: ProbeCounters;
  /** A position at or past every commit that was acknowledged before the latest answered probe. */
  floor: LsnFloor;
  /**
   * ID of the probe that will return a position at or past every commit acknowledged so far, or 0 if no probe is
   * needed.
   */
  probeId: number;
  /** The same for everything that sessions have read on the primary. */
  readProbeId: number;
  /** The latest answer of the primary itself whose floor a replica has been seen to reach. */
  replayedAnswer: PrimaryAnswer;
  /** The primary's later answers, oldest first. */
  readonly pendingAnswers: PrimaryAnswer[];
}

/** Unlike the floor of a quorum read, this one also covers the commits that waited for no standby. */
export interface PrimaryAnswer {
  readonly probeId: number;
  readonly floor: LsnFloor;
}

const MAX_PENDING_ANSWERS = 256;

/** Tracks what one session has written and read. The functions in this file mutate this state in place. */
export interface SessionConsistencyState {
  /** The WAL position that a replica must have replayed to serve this session's reads. */
  floor: LsnFloor;
  /**
   * ID of the probe that will return a position at or past everything this session wrote or read on the primary. 0 if
   * `floor` is already at or past all of that.
   */
  primaryProbeId: number;
  /** The part of `floor` that covers what the session has read. A quorum read cannot replace this part. */
  readFloor: LsnFloor;
  /**
   * ID of the first probe after the session's last read on the primary, or 0 once `readFloor` covers that read. The
   * read may have shown another client's commit that waited for no standby, so only the primary can answer this probe.
   */
  readProbeId: number;
  /**
   * The replica that served the session's last read. Reset to null once a probe has returned that replica's position.
   */
  replicaId: MemberId | null;
  /** ID of the probe that will return a position at or past everything this session read on the replica `replicaId`. */
  replicaProbeId: number;
}

/**
 * Creates the router's state. `probeId` starts at 1, which makes `strong` reads wait for the first probe. They must
 * wait because they also have to see the commits that the router acknowledged before it restarted.
 */
export function createRouterConsistencyState(): RouterConsistencyState {
  return {
    probes: createProbeCounters(),
    floor: NO_LSN_FLOOR,
    probeId: 1,
    readProbeId: 0,
    replayedAnswer: { probeId: 0, floor: NO_LSN_FLOOR },
    pendingAnswers: [],
  };
}

/** Creates the state of a session that has not read or written anything. */
export function createSessionConsistencyState(): SessionConsistencyState {
  return {
    floor: NO_LSN_FLOOR,
    primaryProbeId: 0,
    readFloor: NO_LSN_FLOOR,
    readProbeId: 0,
    replicaId: null,
    replicaProbeId: 0,
  };
}

/**
 * Records a commit on the primary by a transaction that may have written. Call this before the commit is acknowledged
 * to the client.
 */
export function recordCommit(router: RouterConsistencyState, session: SessionConsistencyState): void {
  const probeId = nextProbeId(router.probes);
  router.probeId = probeId;
  session.primaryProbeId = probeId;
}

/**
 * Records a read on the primary, so that this session's later reads cannot see older data. Other sessions are
 * unaffected. Call it after the response has arrived.
 */
export function recordPrimaryRead(router: RouterConsistencyState, session: SessionConsistencyState): void {
  router.readProbeId = session.readProbeId = session.primaryProbeId = nextProbeId(router.probes);
}

/** Records that standbys have acknowledged a commit of the session. They then have all that it has read before, too. */
export function recordReplicatedCommit(session: SessionConsistencyState): void {
  session.readProbeId = 0;
}

/** Raises the session's floor to a position that covers something that it has read. */
export function raiseReadFloor(session: SessionConsistencyState, floor: LsnFloor, topology: Topology): void {
  session.floor = mergeLsnFloors(session.floor, floor, topology);
  session.readFloor = mergeLsnFloors(session.readFloor, floor, topology);
}

/**
 * Records a read on a replica, so that this session's later reads cannot see older data. Call it after the response has
 * arrived.
 */
export function recordReplicaRead(replica: ReplicaState, session: SessionConsistencyState): void {
  session.replicaId = replica.server.id;
  session.replicaProbeId = nextProbeId(replica.probes);
}

/** True if the router has acknowledged a commit that no answered probe covers yet. */
export function hasUnprobedCommit(router: RouterConsistencyState): boolean {
  return !isProbeAnswered(router.probes, router.probeId);
}

/** The result of a probe of the primary. */
export interface PrimaryPositions {
  readonly endOfWal: LsnFloor;
  /** At or past every commit, and at most `endOfWal`. See `advanceCommitBound`. */
  readonly commitBound: LsnFloor;
  /** Every transaction that had ended has a lower ID (xid8). */
  readonly xmax: bigint;
}

/**
 * Records the result of probe `probeId`. Results that arrive out of order are ignored.
 *
 * After a commit through the router, the floor is the end of the WAL. That also covers a statement that writes without
 * a transaction ID, as VACUUM does when it updates pg_class. A replica's snapshot proves nothing about such a write.
 */
export function recordPrimaryPosition(
  router: RouterConsistencyState,
  probeId: number,
  { endOfWal, commitBound }: Omit<PrimaryPositions, 'xmax'>,
  topology: Topology,
): void {
  if (probeId <= router.probes.lastAnsweredId) return;
  const floor = hasUnprobedCommit(router) ? endOfWal : commitBound;
  recordProbeAnswered(router.probes, probeId);
  if (floor !== router.floor) router.floor = mergeLsnFloors(router.floor, floor, topology);
  const answers = router.pendingAnswers;
  // A later answer stands in for an earlier one.
  if (answers.length === MAX_PENDING_ANSWERS || answers.at(-1)?.floor === commitBound) answers.pop();
  answers.push({ probeId, floor: commitBound });
}

export const getLastPrimaryAnswer = (router: RouterConsistencyState): PrimaryAnswer =>
  router.pendingAnswers.at(-1) ?? router.replayedAnswer;

/** Records that a replica has replayed the WAL up to `position`. */
export function recordReplayedPosition(router: RouterConsistencyState, position: LsnFloor, topology: Topology): void {
  const answers = router.pendingAnswers;
  while (answers.length > 0 && hasReachedLsnFloor(position, answers[0]!.floor, topology))
    router.replayedAnswer = answers.shift()!;
}

/**
 * Records that a quorum read has answered probe `probeId`. Its floor replaces the earlier one, which may include WAL
 * that the primary has not sent to any replica. No acknowledged commit lies in that WAL.
 */
export function recordQuorumFloor(router: RouterConsistencyState, probeId: number, floor: LsnFloor): void {
  if (probeId <= router.probes.lastAnsweredId) return;
  recordProbeAnswered(router.probes, probeId);
  router.floor = floor;
}

/**
 * Records that another worker of this router has acknowledged a commit. `strong` reads that begin after this call will
 * see that commit.
 */
export function recordCommitByOtherWorker(router: RouterConsistencyState): void {
  router.probeId = nextProbeId(router.probes);
}
