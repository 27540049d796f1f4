// Hides the round trips that a read needs to prove its freshness. The read is sent to a replica at once, and its
// response is withheld until the primary's probe and the replica's position show that the replica was fresh enough.
// docs/internals/freshness.md has the argument.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import {
  chooseSpeculation,
  hasReachedLsnFloor,
  isProbeAnswered,
  isSpeculationFresh,
  type LsnFloor,
  narrowView,
  type ReadRoutingOptions,
  type ReadWait,
  recordChoice,
  type SessionConsistencyState,
  type Speculation,
  type SpeculationStage,
  type TimelinePosition,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { type PositionReport, requestPositionReport } from './position-report.ts';
import type { PositionTracker } from './position-tracker.ts';

/**
 * A stale read has run in vain. Each stage may waste at most this share of the reads, and the others wait. With a
 * near primary and concurrent reads, there is little time to gain, and wasted work delays the other reads.
 */
const WASTE_SHARE = { busy: 1 / 64, usual: 1 / 8 } as const;
/** The round trip within a machine or a zone. */
const NEAR_PRIMARY_MS = 1;
/** The limits of the number of misses that a stage has saved up or owes. */
const MAX_CREDIT = 8;
const MAX_DEBT = 64;
/** Each refused position report is an error in the server's log, so the next is requested only after this time. */
const DENIED_REPORT_BACKOFF_MS = 60_000;
/** Beside commits, a read speculates only if it takes less than this time, or this many round trips to the primary. */
const MAX_RISKED_MS = 10;
const MAX_RISKED_ROUND_TRIPS = 10;
/** A response is given up if its probe is this late, so that a hung primary ties up no connections to replicas. */
const MAX_PROBE_DELAY_MS = 250;
/** The router counts as busy once this share of the reads overlap. */
const MIN_OVERLAP_SHARE = 0.25;
/** The moving average of that share spans about this many reads. */
const OVERLAP_WINDOW_READS = 32;

/** A read for a replica that is not known to be fresh enough. Only {@link SpeculativeReads} changes it. */
export interface SpeculativeRead extends Speculation {
  /** The probe that the read depends on, even if it has been answered. 0 if there is none. */
  readonly neededProbeId: number;
  readonly wait: ReadWait;
  readonly stage: SpeculationStage;
  /** The replica's position and the router's floor, as they were known before the read was sent. */
  readonly knownPosition: TimelinePosition;
  readonly knownFloor: LsnFloor;
  /** True if `knownPosition` is probably too old, so that the replica must report its position ahead of the read. */
  readonly needsReport: boolean;
  report: PositionReport | null;
  /** Numbers the router's speculative reads. */
  readonly id: number;
  readonly plannedAtMs: number;
}

/** Plans and validates a router's speculative reads. */
export class SpeculativeReads {
  readonly #positions: Readonly<PositionTracker>;
  /** For the stages before and after the probe. */
  readonly #credits = Float64Array.of(MAX_CREDIT, MAX_CREDIT);
  readonly #latestReports = new WeakMap<BackendConnection, PositionReport>();
  #noReportsUntilMs = 0;
  #lastId = 0;
  /** The recent share of reads during which another read began, from 0 to 1. */
  #overlapShare = 0;

  constructor(positions: Readonly<PositionTracker>) {
    this.#positions = positions;
  }

  /**
   * Chooses a replica for a read that would otherwise wait. The caller must withhold the response until {@link
   * validate} accepts it. Returns null if speculation is needless, not possible, or unlikely to pay.
   *
   * @param usualMs how long the read usually runs
   * @param onlyReplicaId see `chooseSpeculation`
   */
  plan(
    options: ReadRoutingOptions,
    wait: ReadWait,
    session: SessionConsistencyState,
    usualMs: number,
    onlyReplicaId: MemberId | null,
  ): SpeculativeRead | null {
    const positions = this.#positions;
    const { primaryProber: prober, schemaFloor: minFloor, view } = positions;
    const { level, preference, nowMs } = options;
    if (prober === null || prober.isFailing || minFloor === null || preference === 'primary') return null;
    const { barrier } = wait;
    barrier.floor ??= positions.getProbeResult(barrier.probeId)?.floor ?? null;
    const neededId = Math.max(level.kind === 'strong' ? barrier.probeId : 0, session.primaryProbeId);
    const stage = isProbeAnswered(positions.probes, neededId) ? 'after-probe' : 'before-probe';
    if (!wait.maySpeculate(stage)) return null;
    const isBusy = prober.clock.minRoundTripMs < NEAR_PRIMARY_MS && this.#overlapShare >= MIN_OVERLAP_SHARE;
    const credit = this.#addCredit(stage, isBusy ? WASTE_SHARE.busy : WASTE_SHARE.usual);
    if (isBusy && credit <= 0) return null;
    const candidates = onlyReplicaId === null ? narrowView(view, options, preference, nowMs) : view;
    const speculation = chooseSpeculation(candidates, options, barrier, session, onlyReplicaId, minFloor, Math.random);
    if (speculation === null) return null;
    const { replica, floor, sessionFloor, probeId } = speculation;
    const knownPosition = replica.position;
    const knownFloor = view.consistencyState.floor;
    const needsReport =
      probeId === 0 ||
      prober.expectsCommits ||
      !hasReachedLsnFloor(knownPosition, level.kind === 'strong' ? floor : knownFloor, view.topology);
    const maxRiskedMs = Math.max(MAX_RISKED_MS, MAX_RISKED_ROUND_TRIPS * prober.clock.roundTripMs);
    if (needsReport && (credit <= 0 || usualMs > maxRiskedMs || nowMs < this.#noReportsUntilMs)) return null;
    const id = ++this.#lastId;
    recordChoice(replica, nowMs);
    return {
      replica,
      floor,
      sessionFloor,
      probeId,
      neededProbeId: neededId,
      wait,
      stage,
      knownPosition,
      knownFloor,
      needsReport,
      report: null,
      id,
      plannedAtMs: nowMs,
    };
  }

  /** Has the replica report its position ahead of a read that `needsReport`. See {@link requestPositionReport}. */
  requestReport(read: SpeculativeRead, connection: BackendConnection, onDone?: () => void): void {
    read.report = requestPositionReport(connection, read.replica, this.#positions, onDone);
  }

  /** Like {@link requestReport}, but one report serves all reads behind it in the same write. */
  shareReport(read: SpeculativeRead, connection: BackendConnection): void {
    const latest = this.#latestReports.get(connection);
    if (latest?.writeCount === connection.writeCount) read.report = latest;
    else {
      this.requestReport(read, connection);
      this.#latestReports.set(connection, read.report!);
    }
  }

  /** Requests the read's probe, so that it runs while the replica executes the read. */
  requestProbe({ probeId }: SpeculativeRead): void {
    if (probeId > 0) this.#positions.primaryProber?.requestProbe(probeId);
  }

  /** Returns null if the read's probe has been answered. Otherwise resolves when it has, has failed, or is too late. */
  waitForProbe({ probeId }: SpeculativeRead): Promise<void> | null {
    const { primaryProber, probes, waiters } = this.#positions;
    if (isProbeAnswered(probes, probeId)) return null;
    primaryProber?.requestProbe(probeId);
    return waiters.waitForProbe(probeId, MAX_PROBE_DELAY_MS + (primaryProber?.clock.roundTripMs ?? 0));
  }

  /** Returns true if the replica is proven to have had everything that the read must see. Call this once. */
  validate(read: SpeculativeRead): boolean {
    const { topology } = this.#positions.view;
    const evidence = read.report === null ? { position: read.knownPosition, xmin: null } : read.report.evidence;
    const probe = this.#positions.getProbeResult(read.probeId || read.neededProbeId);
    this.#overlapShare += (Number(read.id < this.#lastId) - this.#overlapShare) / OVERLAP_WINDOW_READS;
    const isFresh =
      evidence !== null &&
      (probe !== null || read.probeId === 0) &&
      isSpeculationFresh(read, probe, evidence, topology);
    if (!isFresh) this.#recordMiss(read);
    return isFresh;
  }

  #addCredit(stage: SpeculationStage, misses: number): number {
    const index = stage === 'before-probe' ? 0 : 1;
    return (this.#credits[index] = Math.max(-MAX_DEBT, Math.min(MAX_CREDIT, this.#credits[index]! + misses)));
  }

  #recordMiss({ stage, wait, report, replica, knownFloor, plannedAtMs }: SpeculativeRead): void {
    const nowMs = performance.now();
    wait.recordMiss(stage, nowMs - plannedAtMs);
    this.#addCredit(stage, -1);
    if (report?.isDenied) this.#noReportsUntilMs = nowMs + DENIED_REPORT_BACKOFF_MS;
    if (report?.evidence && !hasReachedLsnFloor(report.evidence.position, knownFloor, this.#positions.view.topology))
      replica.missedFloor = knownFloor;
  }
}
