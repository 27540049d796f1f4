// Hides the round trip to the primary that a strong read needs. The read is sent to a replica while its probe is still
// in flight, and the response is withheld until the probe confirms that the replica was fresh enough.

import { performance } from 'node:perf_hooks';
import {
  chooseServer,
  hasReachedLsnFloor,
  hasUnprobedCommit,
  isBarrierPending,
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

/** A read that was sent to a replica before the probe of its barrier had completed. */
export interface SpeculativeReplicaRead {
  readonly server: RoutableServer;
  /** The position that the replica was known to have reached when it was chosen. */
  readonly position: TimelinePosition;
  readonly barrier: ReadBarrier;
}

/** Plans and validates a router's speculative reads. */
export class SpeculativeReads {
  readonly #positions: PositionTracker;
  /** Speculative reads are suspended until this time, because recent ones were stale. */
  #noSpeculationUntilMs = 0;
  #consecutiveMisses = 0;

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
    const decision = chooseServer(viewAtLastProbe, toRouteRequest(request), session, now, Math.random);
    if (decision.kind !== 'replica') return null;
    return { server: decision.replica.server, position: decision.replica.position, barrier };
  }

  /**
   * Requests the probe that will validate a speculative read, so that it runs while the replica executes the read. On a
   * busy replica, the first response that lacks a probe requests it instead. That probe serves all reads in flight.
   */
  requestValidationProbe({ server, barrier }: SpeculativeReplicaRead): void {
    const inFlight = this.#positions.getServerState(server.id)?.inFlight ?? 0;
    if (inFlight < BUSY_REPLICA_READS) this.#positions.primaryProber?.requestProbe(barrier.probeId);
  }

  /**
   * Checks whether the replica had replayed everything that the speculative read had to see. Returns `unknown` while
   * the barrier is pending.
   */
  validate({ position, barrier }: SpeculativeReplicaRead): 'fresh' | 'stale' | 'unknown' {
    if (isBarrierPending(barrier, this.#positions.probes)) return 'unknown';
    barrier.floor ??= this.#positions.consistencyState.floor;
    const isFresh = hasReachedLsnFloor(position, barrier.floor, this.#positions.view.topology);
    this.#consecutiveMisses = isFresh ? 0 : this.#consecutiveMisses + 1;
    if (this.#consecutiveMisses >= MISSES_BEFORE_BACKOFF)
      this.#noSpeculationUntilMs = performance.now() + SPECULATION_BACKOFF_MS;
    return isFresh ? 'fresh' : 'stale';
  }
}
