// The types that describe one read to the routing code: the commits that the read must see, and its routing options.

import type { MemberId } from '../cluster/member.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import type { LsnFloor } from './floors.ts';
import { isProbeAnswered, type ProbeCounters } from './probes.ts';
import { type Histogram, recordDuration } from './stats/histogram.ts';

/**
 * The commits that one read must see. The barrier is fixed when the read begins, so later commits do not prolong the
 * read's wait for a fresh replica.
 */
export interface ReadBarrier {
  /**
   * ID of the probe (a query for the primary's WAL position) that will return a position at or past all commits
   * acknowledged before the read began.
   */
  readonly probeId: number;
  /** The result of that probe, which is the minimum LSN that the read must see. Null until the result arrives. */
  floor: LsnFloor | null;
}

/** The facts about a read that limit its replicas. */
export interface ReadPlacement {
  /** The role that logged in. */
  readonly role: string;
  /** True if the read or its transaction is expected to last for a second or more. */
  readonly isLong: boolean;
  /** True for a long read that could not be retried if its replica cancelled it. */
  readonly isExport?: boolean;
  /** The replica on which an earlier attempt got no response. */
  readonly avoidedReplicaId: MemberId | null;
}

/** The routing options of one read. */
export interface ReadRoutingOptions extends ReadPlacement {
  readonly preference: 'auto' | 'primary' | 'replica';
  readonly level: ConsistencyLevel;
  /** See `RouteRequest.sessionLevel`. */
  readonly sessionLevel?: ConsistencyLevel | undefined;
  /** The time of the decision, on the monotonic clock. */
  readonly nowMs: number;
  /** How long the read has already waited for a replica to become fresh enough. */
  readonly waitedMs: number;
  /**
   * The replica that is about to receive a batch of other clients' reads on a shared connection. Null if there is no
   * such batch, or if the batch has no room for this read.
   */
  readonly batchReplicaId: MemberId | null;
}

/** True if the barrier's probe has not completed, so that its floor is still unknown. */
export const isBarrierPending = ({ floor, probeId }: ReadBarrier, probes: ProbeCounters): boolean =>
  floor === null && !isProbeAnswered(probes, probeId);

/** A read may be sent speculatively once while its floor is unknown, and once when only the replica's position is. */
export type SpeculationStage = 'before-probe' | 'after-probe';

/** The wait of one read for a replica that has reached its barrier. Times are on the monotonic clock. */
export class ReadWait {
  readonly barrier: ReadBarrier;
  #startedAtMs: number | null = null;
  #awaitedProbeId: number | null = null;
  /** The part of the wait that went to probes and to speculative attempts. */
  #uncountedMs = 0;
  #missedStage: SpeculationStage | null = null;
  #pause: { readonly histogram: Histogram; readonly sinceMs: number } | null = null;

  constructor(barrier: ReadBarrier) {
    this.barrier = barrier;
  }

  maySpeculate(stage: SpeculationStage): boolean {
    return stage === 'before-probe' ? this.#missedStage === null : this.#missedStage !== stage;
  }

  /** Records a speculative attempt that took `durationMs`, and did not serve the read. */
  recordMiss(stage: SpeculationStage, durationMs: number): void {
    this.#missedStage = stage;
    if (this.#startedAtMs !== null) this.#uncountedMs += durationMs;
  }

  /** Has the next call of {@link countMs} record the time since `sinceMs`. */
  measurePause(histogram: Histogram, sinceMs: number): void {
    this.#pause = { histogram, sinceMs };
  }

  awaitProbe(probeId: number): void {
    this.#awaitedProbeId = probeId;
  }

  /**
   * Returns the milliseconds that count against the read's `freshWaitMs`. The count starts with the first call. It
   * starts again once the awaited probe is answered, because only then is the read's floor known.
   */
  countMs(probes: ProbeCounters, nowMs: number): number {
    const totalMs = nowMs - (this.#startedAtMs ??= nowMs);
    if (this.#pause !== null) recordDuration(this.#pause.histogram, nowMs - this.#pause.sinceMs);
    this.#pause = null;
    if (this.#awaitedProbeId !== null && isProbeAnswered(probes, this.#awaitedProbeId)) {
      this.#awaitedProbeId = null;
      this.#uncountedMs = totalMs;
    }
    return totalMs - this.#uncountedMs;
  }
}
