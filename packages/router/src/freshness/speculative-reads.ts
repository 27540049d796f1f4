// Hides the round trip to the primary that a strong read needs. The read is sent to a replica while its probe is still
// in flight, and the response is withheld until the probe confirms that the replica was fresh enough.

import { performance } from 'node:perf_hooks';
import {
  chooseServer,
  hasReachedLsnFloor,
  hasUnprobedCommit,
  isBarrierPending,
  narrowView,
  type ReadBarrier,
  type ReadRoutingOptions,
  type RoutableServer,
  type SessionConsistencyState,
  type TimelinePosition,
  withReadBarrier,
} from '@understudy/core/routing';
import { toRouteRequest } from './freshness-tracker.ts';
import type { PositionTracker } from './position-tracker.ts';

/**
 * Speculative reads are suspended for `SPECULATION_BACKOFF_MS` after this many in a row were stale. In the meantime,
 * reads wait for their probe. A single miss means little: some commit ends during a read now and then.
 */
const MISSES_BEFORE_BACKOFF = 3;
const SPECULATION_BACKOFF_MS = 50;
/** With this many reads in flight on a replica, saving probes gains more than overlapping them with the reads. */
const BUSY_REPLICA_READS = 8;
/** A probe of a primary on this machine is quick, so the router defers it once this share of the reads overlap. */
const MIN_OVERLAP_SHARE = 0.25;
/** The moving average of that share spans about this many reads. */
const OVERLAP_WINDOW_READS = 32;

/** A read that was sent to a replica before the probe of its barrier had completed. */
export interface SpeculativeReplicaRead {
  readonly server: RoutableServer;
  /** The position that the replica was known to have reached when it was chosen. */
  readonly position: TimelinePosition;
  readonly barrier: ReadBarrier;
  /** Numbers the router's speculative reads. */
  readonly id: number;
}

/** Plans and validates a router's speculative reads. */
export class SpeculativeReads {
  readonly #positions: PositionTracker;
  /** Speculative reads are suspended until this time, because recent ones were stale. */
  #noSpeculationUntilMs = 0;
  #consecutiveMisses = 0;
  #lastId = 0;
  /** The recent share of reads during which another read began, from 0 to 1. */
  #overlapShare = 0;

  constructor(positions: PositionTracker) {
    this.#positions = positions;
  }

  /**
   * Chooses a replica for a strong read whose barrier is still pending. Usually nothing was committed since the last
   * probe, so the read can run immediately. The caller must withhold the response until {@link validate}
   * returns `fresh`. Returns null if speculation is not possible or unlikely to succeed.
   */
  plan(
    request: ReadRoutingOptions,
    barrier: ReadBarrier,
    session: SessionConsistencyState,
  ): SpeculativeReplicaRead | null {
    const now = performance.now();
    if (
      request.level.kind !== 'strong' ||
      !isBarrierPending(barrier, this.#positions.probes) ||
      hasUnprobedCommit(this.#positions.consistencyState) ||
      now < this.#noSpeculationUntilMs
    )
      return null;
    const { floor } = this.#positions.consistencyState;
    const viewAtLastProbe = withReadBarrier(this.#positions.view, {
      probeId: this.#positions.probes.lastAnsweredId,
      floor,
    });
    const decision = chooseServer(
      narrowView(viewAtLastProbe, request, request.preference, now),
      toRouteRequest(request),
      session,
      now,
      Math.random,
    );
    if (decision.kind !== 'replica') return null;
    return { server: decision.replica.server, position: decision.replica.position, barrier, id: ++this.#lastId };
  }

  /**
   * Requests the probe that will validate a speculative read, so that it runs while the replica executes the read. If
   * other reads are likely to begin meanwhile, the first response that lacks a probe requests it instead. That probe
   * serves all reads in flight.
   */
  requestValidationProbe({ server, barrier }: SpeculativeReplicaRead): void {
    const inFlight = this.#positions.getServerState(server.id)?.inFlight ?? 0;
    const prober = this.#positions.primaryProber;
    const isPrimaryLocal = prober?.server.socket !== undefined;
    const isWorthSharing =
      inFlight >= BUSY_REPLICA_READS || (isPrimaryLocal && this.#overlapShare >= MIN_OVERLAP_SHARE);
    if (!isWorthSharing) prober?.requestProbe(barrier.probeId);
  }

  /**
   * Checks whether the replica had replayed everything that the speculative read had to see. Returns `unknown` while
   * the barrier is pending. Otherwise also records the outcome, and whether another read has begun in the meantime.
   */
  validate({ position, barrier, id }: SpeculativeReplicaRead): 'fresh' | 'stale' | 'unknown' {
    if (isBarrierPending(barrier, this.#positions.probes)) return 'unknown';
    this.#overlapShare += (Number(id < this.#lastId) - this.#overlapShare) / OVERLAP_WINDOW_READS;
    barrier.floor ??= this.#positions.consistencyState.floor;
    const isFresh = hasReachedLsnFloor(position, barrier.floor, this.#positions.view.topology);
    this.#consecutiveMisses = isFresh ? 0 : this.#consecutiveMisses + 1;
    if (this.#consecutiveMisses >= MISSES_BEFORE_BACKOFF)
      this.#noSpeculationUntilMs = performance.now() + SPECULATION_BACKOFF_MS;
    return isFresh ? 'fresh' : 'stale';
  }
}
