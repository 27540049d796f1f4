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
  narrowView,
  type ReadRoutingOptions,
  type ReadWait,
  type ReplicaState,
  recordChoice,
  type SessionConsistencyState,
  type Speculation,
  type SpeculationStage,
  type TimelinePosition,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { type PositionReport, requestPositionReport } from '../freshness/position-report.ts';
import type { PositionTracker } from '../freshness/position-tracker.ts';

/** A stale read has run in vain. A replica may waste this share of its attempts, and the other reads wait. */
const WASTE_SHARE = 1 / 8;
/** The limit of the number of misses that a replica has saved up or owes. */
const MAX_CREDIT = 8;
/** Each refused position report is an error in the server's log, so the next is requested only after this time. */
const DENIED_REPORT_BACKOFF_MS = 60_000;
/** Beside commits, a read speculates only if it takes less than this time, or this many round trips to the primary. */
const MAX_RISKED_MS = 10;
const MAX_RISKED_ROUND_TRIPS = 10;
/** A response is given up if its probe is this late, so that a hung primary ties up no connections to replicas. */
const MAX_PROBE_DELAY_MS = 250;

/** A read for a replica that is not known to be fresh enough. Only {@link SpeculativeReads} changes it. */
export interface SpeculativeRead extends Speculation {
  /** The probe that the read depends on, even if it has been answered. 0 if there is none. */
  readonly neededProbeId: number;
  readonly wait: ReadWait;
  readonly stage: SpeculationStage;
  /** The replica's position, as it was known before the read was sent. */
  readonly knownPosition: TimelinePosition;
  /** True if `knownPosition` is probably too old, so that the replica must report its position ahead of the read. */
  readonly needsReport: boolean;
  report: PositionReport | null;
  readonly plannedAtMs: number;
}

/** Plans and validates a router's speculative reads. */
export class SpeculativeReads {
  readonly #positions: Readonly<PositionTracker>;
  /** Lists only the replicas that have less than `MAX_CREDIT`. */
  readonly #credits = new WeakMap<ReplicaState, number>();
  readonly #latestReports = new WeakMap<BackendConnection, PositionReport>();
  #noReportsUntilMs = 0;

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
    const neededId = Math.max(level.kind === 'strong' ? barrier.probeId : 0, session.primaryProbeId);
    const stage = isProbeAnswered(positions.probes, neededId) ? 'after-probe' : 'before-probe';
    if (!wait.maySpeculate(stage)) return null;
    if (stage === 'after-probe') barrier.floor ??= positions.getProbeResult(barrier.probeId)?.floor ?? null;
    const candidates = onlyReplicaId === null ? narrowView(view, options, preference, nowMs) : view;
    let speculation = chooseSpeculation(candidates, options, barrier, session, onlyReplicaId, minFloor, Math.random);
    if (speculation === null) return null;
    if (this.#credits.has(speculation.replica) && this.#addCredit(speculation.replica, WASTE_SHARE) <= 0) {
      const { timeline, lsn } = speculation.replica.position;
      const ahead = { timeline, lsn: lsn + 1n };
      speculation =
        chooseSpeculation(candidates, options, barrier, session, onlyReplicaId, ahead, Math.random) ?? speculation;
    }
    const { replica, floor, sessionFloor, probeId } = speculation;
    const knownPosition = replica.position;
    const knownFloor = view.consistencyState.floor;
    const needsReport =
      probeId === 0 ||
      prober.expectsCommits ||
      !hasReachedLsnFloor(knownPosition, level.kind === 'strong' ? floor : knownFloor, view.topology);
    const credit = this.#credits.get(replica) ?? MAX_CREDIT;
    const maxRiskedMs = Math.max(MAX_RISKED_MS, MAX_RISKED_ROUND_TRIPS * prober.clock.roundTripMs);
    if (needsReport && (credit <= 0 || usualMs > maxRiskedMs || nowMs < this.#noReportsUntilMs)) return null;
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
      needsReport,
      report: null,
      plannedAtMs: nowMs,
    };
  }

  /** Has the replica report its position ahead of a read that `needsReport`. See {@link requestPositionReport}. */
  requestReport(read: SpeculativeRead, connection: BackendConnection, onDone?: () => void): void {
    read.report = requestPositionReport(connection, read.replica, onDone);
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
    const isFresh =
      evidence !== null &&
      (probe !== null || read.probeId === 0) &&
      isSpeculationFresh(read, probe, evidence, topology);
    if (!isFresh) this.#recordMiss(read);
    // Once the commits have ended, one poll spares the following reads their reports.
    else if (evidence.position.lsn > read.replica.position.lsn && !this.#positions.primaryProber?.expectsCommits)
      this.#positions.pollReplica(read.replica.server.id);
    return isFresh;
  }

  #addCredit(replica: ReplicaState, misses: number): number {
    const credit = Math.max(-MAX_CREDIT, Math.min(MAX_CREDIT, (this.#credits.get(replica) ?? MAX_CREDIT) + misses));
    if (credit === MAX_CREDIT) this.#credits.delete(replica);
    else this.#credits.set(replica, credit);
    return credit;
  }

  #recordMiss({ stage, wait, report, replica, plannedAtMs }: SpeculativeRead): void {
    const nowMs = performance.now();
    wait.recordMiss(stage, nowMs - plannedAtMs);
    this.#addCredit(replica, -1);
    if (report?.isDenied) this.#noReportsUntilMs = nowMs + DENIED_REPORT_BACKOFF_MS;
  }
}
