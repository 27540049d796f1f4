// Probes the primary (queries its WAL position) on behalf of `PositionTracker`. Concurrent reads share one probe. The
// result becomes the floor: the minimum LSN that a replica must have replayed to serve those reads.

import { hash } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import type { Lsn } from '@understudy/core/cluster';
import {
  advanceCommitBound,
  type ClockOffsetEstimator,
  getServerKey,
  hasUnprobedCommit,
  type LagTracker,
  type PrimaryObservation,
  type PrimaryPositions,
  type RoutableServer,
  type RouterConsistencyState,
  recordProbeSent,
} from '@understudy/core/routing';
import { atEndOfTurn } from '../backend/end-of-turn.ts';
import { StatementRefused } from '../backend/errors.ts';
import type { RouterOptions } from '../options.ts';
import { type ConfiguredSettings } from '../pool/login-defaults.ts';
import { WalPositionMonitor } from './position-monitor.ts';
import { ReadWaiters } from './read-waiters.ts';
import type { SharedCommitCounter } from './shared-commit-counter.ts';
import { SharedProbes } from './shared-probes.ts';
import { WalFlushTrigger } from './wal-flush-trigger.ts';

/** See `ProbePacing`. */
const WORKER_PACING = { maxInFlight: 4, intervalMs: 1 } as const;
/** If another worker's probe is this late, that worker may be busy with other work, and is no longer awaited. */
const OTHER_WORKER_DELAY_MS = 5;
/** With this many in flight, the next probe waits for an answer. */
const MAX_PROBES_IN_FLIGHT = 128;
/** After a probe has found a commit, more are expected for this many probes. */
const PROBES_UNTIL_QUIET = 8;
/** The primary counts as away when it has answered no probe for this long, beyond two round trips. */
const MAX_SILENCE_MS = 75;

/**
 * Why the primary is probed.
 *
 * - `floor`: a read or a commit needs the primary's current position, and the result raises the floor.
 * - `sample`: the position is used only to measure replica lag.
 */
export type PrimaryProbePurpose = 'floor' | 'sample';

/**
 * Supplies the shared state that a {@link PrimaryProber} needs, and receives its results. Implemented by
 * `PositionTracker`.
 */
export interface PrimaryProberOwner {
  readonly consistencyState: RouterConsistencyState;
  readonly waiters: Pick<ReadWaiters, 'wakeAll'>;
  readonly lag: LagTracker;
  readonly commitCounter: Pick<SharedCommitCounter, 'unreplicatedCount' | 'recordCovered'>;
  readonly sharedProbes: SharedProbes | null;
  /** The lowest position that reads need and no replica has. Null if there is none, or if no flush is allowed. */
  readonly lsnToFlush: Lsn | null;
  /** Called when probe `probeId` has completed. */
  onProbeResult(probeId: number, positions: PrimaryPositions): void;
  /** Called when `PrimaryProber.isAway` has changed. */
  onPrimaryAwayChange(): void;
  onConfiguredSettings(settings: ConfiguredSettings): void;
  onSystemIdentifier(systemIdentifier: string): void;
}

/**
 * Probes one primary during one term (the period between two changes of primary). Probes are pipelined on one
 * connection. A probe's result serves all reads that started before the probe was sent.
 */
export class PrimaryProber {
  readonly server: RoutableServer;
  readonly term: number;
  readonly flushTrigger: WalFlushTrigger;
  readonly monitor: WalPositionMonitor;
  readonly clock: Readonly<ClockOffsetEstimator>;
  /** True if the last probe has failed. */
  isFailing = false;
  /** True while the server is silent, stopping or cannot be reached. One that refuses the probes is not away. */
  isAway = false;
  /** When the server last answered, or got a probe while it had none. */
  #silentSinceMs = 0;
  #isSilenceCheckDue = false;
  readonly #owner: PrimaryProberOwner;
  /** Identifies the server and the term to other workers. */
  readonly #key: bigint;
  #inFlightCount = 0;
  /** The ID of the last probe that was sent, or 0 after a failure. */
  #lastSentId = 0;
  /** True if a `floor` probe was requested while too many were in flight. */
  #needsAnotherProbe = false;
  /** True if a probe is scheduled for the end of this event loop iteration. */
  #isProbeScheduled = false;
  /** The result of the latest probe, with the commit bound as its position. Null before the first. */
  lastObservation: PrimaryObservation | null = null;
  #probesUntilQuiet = 0;
  /** True if the next probe must yield a sample for the lag. */
  #isSampleDue = false;
  #hasFetchedSystemIdentifier = false;
  #ended = false;

  constructor(server: RoutableServer, term: number, options: RouterOptions, owner: PrimaryProberOwner) {
    this.server = server;
    this.term = term;
    this.monitor = new WalPositionMonitor(server, options);
    this.flushTrigger = new WalFlushTrigger(this.monitor, () => owner.lsnToFlush);
    this.clock = this.monitor.clock;
    this.#owner = owner;
    this.#key = hash('sha256', `${term} ${server.id} ${getServerKey(server)}`, 'buffer').readBigInt64BE();
  }

  /** True if the next probe will probably raise the floor. */
  get expectsCommits(): boolean {
    return this.#probesUntilQuiet > 0 || hasUnprobedCommit(this.#owner.consistencyState);
  }

  /**
   * Sends a probe and resolves when it has completed or failed. If too many are in flight, returns nothing. In that
   * case a `floor` probe is sent later, and the next probe takes the place of a `sample`.
   */
  probe(purpose: PrimaryProbePurpose): Promise<void> | void {
    this.#isSampleDue ||= purpose === 'sample';
    if (this.#inFlightCount < MAX_PROBES_IN_FLIGHT) return this.#run(purpose);
    this.#needsAnotherProbe ||= purpose === 'floor';
  }

  /**
   * Ensures that probe `probeId`, or a later one, is sent. Sending is deferred to the end of this event loop iteration,
   * so that one probe serves all reads that start during the iteration.
   */
  requestProbe(probeId: number): void {
    if (this.#isProbeScheduled || (probeId <= this.#lastSentId && this.#inFlightCount > 0)) return;
    this.#isProbeScheduled = true;
    atEndOfTurn(this.#runScheduledProbe);
  }

  /** Ensures that `isAway` will show if the server has stopped answering. */
  checkAnswers(): void {
    if (this.#inFlightCount === 0) void this.probe('sample');
  }

  async #run(purpose: PrimaryProbePurpose): Promise<void> {
    if (this.#ended) return;
    this.#needsAnotherProbe &&= purpose !== 'floor';
    if (this.#inFlightCount++ === 0) this.#silentSinceMs = performance.now();
    if (!this.#isSilenceCheckDue) this.#checkSilence();
    const { commitCounter } = this.#owner;
    const { unreplicatedCount } = commitCounter;
    let isAway = false;
    const positions = await this.#sendProbe(purpose).catch((error: unknown) => {
      isAway = !(error instanceof StatementRefused || this.monitor.isRefused || this.server.refusesPositions);
      return null;
    });
    this.#inFlightCount -= 1;
    if (this.#inFlightCount > 0) this.#silentSinceMs = performance.now();
    if (positions !== null) commitCounter.recordCovered(unreplicatedCount, positions.commitBound);
    const wasFailing = this.isFailing;
    this.isFailing = positions === null;
    if (isAway !== this.isAway) this.#setAway(isAway);
    if (this.isFailing) {
      // Do not retry. Each waiting read has its own timeout and requests another probe.
      this.#needsAnotherProbe = false;
      this.#lastSentId = 0;
      if (!wasFailing) this.#owner.waiters.wakeAll();
    } else if (this.#needsAnotherProbe) this.requestProbe(this.#lastSentId + 1);
  }

  /** One timer serves all probes. After a pause of this process, the answers in the sockets are read first. */
  readonly #checkSilence = (): void => {
    this.#isSilenceCheckDue = false;
    if (this.#inFlightCount === 0 || this.isAway) return;
    const leftMs = this.#silentSinceMs + MAX_SILENCE_MS + 2 * this.clock.roundTripMs - performance.now();
    if (leftMs <= 0) return this.#setAway(true);
    this.#isSilenceCheckDue = true;
    setTimeout(setImmediate, leftMs, this.#checkSilence).unref();
  };

  #setAway(isAway: boolean): void {
    this.isAway = isAway;
    if (!this.#ended) this.#owner.onPrimaryAwayChange();
  }

  readonly #runScheduledProbe = (): void => {
    this.#isProbeScheduled = false;
    void this.probe('floor');
  };

  /** Takes the result of another worker's probe, or returns the shared number of a probe that this one must send. */
  async #awaitTurn(probeId: number, shared: SharedProbes): Promise<bigint | PrimaryPositions> {
    if (this.#isSampleDue || this.monitor.isClockSampleDue()) return shared.begin();
    const { consistencyState } = this.#owner;
    const answerMs = this.clock.roundTripMs + OTHER_WORKER_DELAY_MS;
    const result = await shared.join(this.#key, {
      ...WORKER_PACING,
      answerMs,
    });
    if (typeof result === 'bigint') return result;
    if (this.#ended) return shared.begin();
    this.#countProbe(result.commitBound.lsn > consistencyState.floor.lsn);
    this.#owner.onProbeResult(probeId, result);
    return result;
  }

  #countProbe(hasFoundCommit: boolean): void {
    this.#probesUntilQuiet = hasFoundCommit ? PROBES_UNTIL_QUIET : Math.max(0, this.#probesUntilQuiet - 1);
  }

  end(): void {
    this.#ended = true;
    this.monitor.end();
  }

  /**
   * Queries the primary's position. Returns null if the prober has ended in the meantime.
   *
   * A `sample` probe does not raise the floor. On a quiet primary, the newest WAL records may not have been sent to any
   * replica yet, and a higher floor would make reads wait needlessly for those records.
   */
  async #sendProbe(purpose: PrimaryProbePurpose): Promise<PrimaryPositions | null> {
    const probeId = purpose === 'floor' ? recordProbeSent(this.#owner.consistencyState.probes) : null;
    this.#lastSentId = probeId ?? this.#lastSentId;
    const turn =
      probeId === null || this.#owner.sharedProbes === null
        ? null
        : await this.#awaitTurn(probeId, this.#owner.sharedProbes);
    if (this.#ended) return null;
    if (turn !== null && typeof turn !== 'bigint') return turn;
    // The lag sample is stamped with the time of sending. The returned position is at least as new as the primary's
    // position was at that time.
    const sentAtMs = performance.now();
    this.#isSampleDue = false;
    const observation = await this.monitor.probePrimary();
    // Discard the response if the prober has ended, because it may come from a former primary or from before a restart.
    if (this.#ended) return null;
    if (this.monitor.configuredSettings !== null) this.#owner.onConfiguredSettings(this.monitor.configuredSettings);
    this.#owner.lag.recordPrimaryLsn(observation.position.lsn, sentAtMs);
    const previous = this.lastObservation;
    this.lastObservation = advanceCommitBound(previous, observation, this.flushTrigger.takeLastCommit());
    this.#countProbe(this.lastObservation !== previous);
    const xmax = BigInt(observation.snapshot.split(':')[1]!);
    const positions = { endOfWal: observation.position, commitBound: this.lastObservation.position, xmax };
    if (turn !== null) this.#owner.sharedProbes!.publish(turn, this.#key, positions);
    if (probeId !== null) this.#owner.onProbeResult(probeId, positions);
    if (!this.#hasFetchedSystemIdentifier) {
      const systemIdentifier = await this.monitor.fetchSystemIdentifier();
      if (systemIdentifier !== null) this.#owner.onSystemIdentifier(systemIdentifier);
      this.#hasFetchedSystemIdentifier = true;
    }
    return positions;
  }
}
