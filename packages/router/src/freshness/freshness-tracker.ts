// Tracks the WAL position of each server, so that a read goes to a replica only if that replica has replayed everything
// the read must see. The routing decision itself is a pure function in the core package. This file supplies that
// function's inputs and does the waiting.
//
// A "probe" is a query for the primary's current WAL insert position. A read at consistency level `strong` starts by
// taking a "read barrier", which is the ID of the next probe. That probe is sent after the read started, so its result
// is at or past every commit that was acknowledged before the read. The result becomes the read's "floor": the minimum
// position that a replica must have replayed. One probe serves all reads that started before the probe was sent, much
// like raft's read index. Replicas are polled for their replay positions, rapidly while reads wait and slowly
// otherwise. If no replica reaches the floor within `freshWaitMs`, the read goes to the primary or fails, as
// configured.
//
// Two optimizations hide the round trip to the primary:
//
// 1. A speculative read is sent to a replica while the probe is still in flight. The replica's response is withheld
//    until the probe confirms that the replica was fresh enough.
// 2. If the primary is on this machine and provably idle (`IdlePrimaryDetector`), the previous position is reused
//    without a query.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import {
  buildRouterView,
  type ConsistencyLevel,
  chooseServer,
  computeFreshnessRequirement,
  createHistogram,
  createReadCandidateForPrimary,
  createRouterConsistencyState,
  currentTimeline,
  DEFAULT_READ_POLICY,
  EVENTUAL_CONSISTENCY,
  ejectLatencyOutliers,
  getStandbyClusterSource,
  type Histogram,
  hasReachedLsnFloor,
  isProbeAnswered,
  isReplicaUsable,
  LagTracker,
  type LsnFloor,
  maxClockLagMs,
  mergeLsnFloors,
  nextProbeId,
  type ProbeCounters,
  type ReadBarrier,
  type ReadPolicy,
  type ReadRoutingOptions,
  type ReplicaState,
  type RoutableServer,
  type RouteDecision,
  type RouteReason,
  type RouterConsistencyState,
  type RouterView,
  reconcileReplicaStates,
  recordCommit,
  recordCommitByOtherWorker,
  recordDuration,
  recordPrimaryPosition,
  recordPrimaryRead,
  recordProbeResult,
  recordReplicaFailure,
  recordReplicaRead,
  recordRequestAbandonedByClient,
  recordRequestFinish,
  recordRequestStart,
  type SessionConsistencyState,
  type TimelinePosition,
  type Topology,
  withReadBarrier,
} from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import type { ReplayStatus } from './position-monitor.ts';
import { type PrimaryProbePurpose, PrimaryProber, type PrimaryProberOwner } from './primary-probe.ts';
import { ReadWaiters } from './read-waiters.ts';
import { ReplicaPoller, type ReplicaPollerOwner } from './replica-poll.ts';
import type { SharedCommitCounter } from './shared-commit-counter.ts';

/** Polling interval while no read is waiting. */
const SLOW_POLL_INTERVAL_MS = 250;
/**
 * After this many polls without a read, polling slows down by the factor `IDLE_POLL_SLOWDOWN_FACTOR`. Replicas are then
 * still polled often enough to count as healthy.
 */
const POLLS_UNTIL_IDLE = 20;
const IDLE_POLL_SLOWDOWN_FACTOR = 4;
/**
 * The primary is probed this long after a commit, even if no read needs the result. If the primary then dies, the
 * router still knows the position that a replica must reach for the commit to be visible.
 */
const POST_COMMIT_PROBE_MS = 5;
/**
 * Replica lag is measured against samples of the primary's position, so its accuracy depends on the sampling rate.
 * While reads at consistency level `bounded` are running, at least this many samples are taken per `maxLagMs`.
 */
const SAMPLES_PER_MAX_LAG = 4;
/**
 * Number of slow polls between two checks for replicas with unusually high latency. This makes one check per second.
 */
const POLLS_PER_OUTLIER_CHECK = 4;

/**
 * Speculative reads are suspended for this long after one of them turns out to be stale. In the meantime, reads wait
 * for their probe.
 */
const SPECULATION_BACKOFF_MS = 50;

/** A read that was sent to a replica before the probe of its barrier had completed. */
export interface SpeculativeReplicaRead {
  readonly server: RoutableServer;
  /** The position that the replica was known to have reached when it was chosen. */
  readonly position: TimelinePosition;
  readonly barrier: ReadBarrier;
}

/** A routing decision to wait until a server reports its position. */
type WaitDecision = Extract<RouteDecision, { readonly kind: 'wait-probe' | 'wait-replay' }>;

/**
 * Probes the primary, polls the replicas, stores their positions and wakes the reads that wait for those positions. A
 * probe raises the floor only if it was sent at startup, after a commit, or on behalf of a read or a session token.
 * Other probes only measure replica lag.
 */
export class FreshnessTracker implements PrimaryProberOwner, ReplicaPollerOwner {
  readonly #options: RouterOptions;
  #policy: ReadPolicy;
  readonly #consistencyState: RouterConsistencyState = createRouterConsistencyState();
  readonly #commitCounter: SharedCommitCounter;
  readonly #waiters: ReadWaiters;
  readonly lag: LagTracker = new LagTracker();
  readonly probeCountsByMethod: PrimaryProberOwner['probeCountsByMethod'] = { asked: 0, proven: 0 };
  /** Returns the pooled connections to a server. `IdlePrimaryDetector` uses them. */
  readonly connectionsTo: PrimaryProberOwner['connectionsTo'];
  #view: RouterView;
  #primaryProber: PrimaryProber | null = null;
  readonly #pollers = new Map<MemberId, ReplicaPoller>();
  #replicaStates: ReadonlyMap<MemberId, ReplicaState> = new Map();
  #primaryAsReadCandidate: ReplicaState | null = null;
  #probeTimer: NodeJS.Timeout | null = null;
  #slowTimer: NodeJS.Timeout | null = null;
  #slowPollCount = 0;
  /** Number of slow polls since the last read. */
  #pollsSinceLastRead = 0;
  #stopped = false;
  /** Speculative reads are suspended until this time, because a recent one was stale. */
  #noSpeculationUntilMs = 0;
  /** Histograms of wait times, by reason. One read may wait first for a probe of the primary and then for a replica. */
  readonly waitHistograms: Map<RouteReason, Histogram> = new Map();
  /**
   * The cluster's system identifier from pg_control, in decimal, or null until a primary has reported it. A session
   * token carries a session's floor to another connection. The token includes this identifier, so that a token from
   * another cluster is rejected.
   */
  systemIdentifier: string | null = null;

  constructor(
    options: RouterOptions,
    topology: Topology,
    commitCounter: SharedCommitCounter,
    connectionsTo: PrimaryProberOwner['connectionsTo'],
  ) {
    this.connectionsTo = connectionsTo;
    this.#options = options;
    this.#commitCounter = commitCounter;
    this.#policy = toReadPolicy(options);
    this.#waiters = new ReadWaiters(options.maxClients);
    this.#view = this.#buildView(topology, 'warm');
    this.#syncProberAndPollers(topology);
  }

  get probes(): ProbeCounters {
    return this.#consistencyState.probes;
  }

  /** Starts polling. Resolves when every server has been queried once, so that the first reads do not have to wait. */
  async start(): Promise<void> {
    this.#slowTimer = setInterval(() => this.#slowPoll(), SLOW_POLL_INTERVAL_MS).unref();
    await Promise.all([
      this.#primaryProber?.probe('floor'),
      ...[...this.#pollers.values()].map(poller => poller.poll()),
    ]);
  }

  stop(): void {
    this.#stopped = true;
    if (this.#slowTimer) clearInterval(this.#slowTimer);
    if (this.#probeTimer) clearTimeout(this.#probeTimer);
    this.#primaryProber?.end();
    for (const poller of this.#pollers.values()) poller.end();
    this.#waiters.wakeAll();
  }

  onTopology(topology: Topology): void {
    this.#view = this.#buildView(topology, 'slow');
    this.#syncProberAndPollers(topology);
    this.#probePrimary(this.#nextProbePurpose());
    this.#pollReplicas();
    this.#waiters.wakeAll();
  }

  /** Applies changed options. */
  onOptionsChanged(): void {
    this.#policy = toReadPolicy(this.#options);
    this.onTopology(this.#view.topology);
  }

  #buildView(topology: Topology, newReplicaStart: 'warm' | 'slow'): RouterView {
    const now = performance.now();
    const replicas = reconcileReplicaStates(topology, [...this.#replicaStates.values()], now, newReplicaStart);
    this.#primaryAsReadCandidate = this.#getPrimaryCandidate(topology, now);
    const primary = this.#primaryAsReadCandidate;
    this.#replicaStates = new Map([...replicas, ...(primary ? [primary] : [])].map(state => [state.server.id, state]));
    return buildRouterView({
      topology,
      replicas,
      primary,
      consistencyState: this.#consistencyState,
      policy: this.#policy,
    });
  }

  /**
   * Returns the primary as a load-balancing candidate if `readsOnPrimary` is `share`, otherwise null. The candidate
   * keeps its load statistics as long as the same server is primary on the same timeline.
   */
  #getPrimaryCandidate({ primary, ...topology }: Topology, nowMs: number): ReplicaState | null {
    if (this.#policy.readsOnPrimary !== 'share' || primary.kind === 'absent') return null;
    const previous = this.#primaryAsReadCandidate;
    const isSamePrimary =
      previous !== null &&
      isSameServer(previous.server, primary.server) &&
      previous.server.timeline === primary.server.timeline;
    return isSamePrimary ? previous : createReadCandidateForPrimary(primary.server, { ...topology, primary }, nowMs);
  }

  #syncProberAndPollers(topology: Topology): void {
    const server = topology.primary.kind === 'absent' ? null : topology.primary.server;
    const prober = this.#primaryProber;
    if (prober === null || server === null || !isSameServer(prober.server, server) || prober.term !== topology.term) {
      prober?.end();
      this.#primaryProber = server === null ? null : new PrimaryProber(server, topology.term, this.#options, this);
    }
    for (const [id, poller] of this.#pollers) {
      if (topology.replicas.some(replica => replica.id === id) && this.#replicaStates.get(id) === poller.state)
        continue;
      poller.end();
      this.#pollers.delete(id);
    }
    for (const { id } of topology.replicas) {
      const state = this.#replicaStates.get(id);
      if (state && !this.#pollers.has(id)) this.#pollers.set(id, new ReplicaPoller(state, this.#options, this));
    }
  }

  // ---- Notifications from sessions

  /** Must be called before a commit is acknowledged to a client. */
  recordCommit(session: SessionConsistencyState): void {
    this.#commitCounter.increment();
    recordCommit(this.#consistencyState, session);
    this.#probeTimer ??= setTimeout(() => {
      this.#probeTimer = null;
      if (this.#nextProbePurpose() === 'floor') this.#probePrimary('floor');
    }, POST_COMMIT_PROBE_MS);
  }

  recordPrimaryRead(session: SessionConsistencyState): void {
    recordPrimaryRead(this.#consistencyState, session);
  }

  recordReplicaRead(id: MemberId, session: SessionConsistencyState): void {
    const state = this.#replicaStates.get(id);
    if (state !== undefined) recordReplicaRead(state, session);
  }

  onReadStarted(id: MemberId): void {
    const state = this.#replicaStates.get(id);
    if (state !== undefined) recordRequestStart(state);
  }

  onReadFinished(id: MemberId, latencyMs: number): void {
    const state = this.#replicaStates.get(id);
    if (state !== undefined) recordRequestFinish(state, latencyMs, performance.now());
  }

  onReadAbandoned(id: MemberId): void {
    const state = this.#replicaStates.get(id);
    if (state !== undefined) recordRequestAbandonedByClient(state);
  }

  onReadFailed(id: MemberId, sent: 'started' | 'not-started'): void {
    const state = this.#replicaStates.get(id);
    if (state !== undefined) recordReplicaFailure(state, sent, performance.now(), this.#policy.balance);
  }

  // ---- Queries from sessions

  /**
   * Creates the barrier for a read that starts now. Other clients may have just committed, and only the next probe is
   * guaranteed to return a position past those commits. If `strongSees` is `this-router`, only this router's commits
   * count, so the barrier may use an earlier probe.
   */
  createBarrier(): ReadBarrier {
    this.#pollsSinceLastRead = 0;
    if (this.#commitCounter.checkForOtherWorkerCommits()) recordCommitByOtherWorker(this.#consistencyState);
    const probeId =
      this.#options.strongSees === 'everybody' ? nextProbeId(this.probes) : this.#consistencyState.probeId;
    return { probeId, floor: null };
  }

  /** True if the barrier's probe has not completed, so its floor is still unknown. */
  isBarrierPending({ floor, probeId }: ReadBarrier): boolean {
    return floor === null && !isProbeAnswered(this.probes, probeId);
  }

  /**
   * Chooses a replica for a strong read whose barrier is still pending. Usually nothing has been written since the last
   * probe, so the read can run immediately. The caller must withhold the response until {@link validateSpeculativeRead}
   * returns `fresh`. Returns null if speculation is not possible or unlikely to succeed.
   */
  planSpeculativeRead(
    request: ReadRoutingOptions,
    barrier: ReadBarrier,
    session: SessionConsistencyState,
  ): SpeculativeReplicaRead | null {
    const now = performance.now();
    if (request.level.kind !== 'strong' || !this.isBarrierPending(barrier) || now < this.#noSpeculationUntilMs)
      return null;
    const { floor } = this.#consistencyState;
    const viewAtLastProbe = withReadBarrier(this.#view, { probeId: this.probes.lastAnsweredId, floor });
    const decision = chooseServer(viewAtLastProbe, toRouteRequest(request), session, now, Math.random);
    if (decision.kind !== 'replica') return null;
    return { server: decision.replica.server, position: decision.replica.position, barrier };
  }

  /**
   * Requests the probe that will validate a speculative read, so that the probe runs while the replica executes the
   * read. If the primary is idle and other reads are in flight, no probe is requested yet. Instead, {@link
   * validateSpeculativeRead} checks that the primary is still idle when a response arrives, and that one check
   * validates several reads.
   */
  requestValidationProbe({ barrier }: SpeculativeReplicaRead): void {
    const canDefer = this.#primaryProber?.isPrimaryIdle === true && this.#view.candidates.some(hasReadsInFlight);
    if (!canDefer) this.#primaryProber?.requestProbe(barrier.probeId);
  }

  /**
   * Checks whether the replica had replayed everything that the speculative read had to see. Returns `unknown` while
   * the barrier is pending.
   */
  validateSpeculativeRead({ position, barrier }: SpeculativeReplicaRead): 'fresh' | 'stale' | 'unknown' {
    if (this.isBarrierPending(barrier) && this.#primaryProber?.isPrimaryIdle === true)
      this.#primaryProber.tryCompleteWithoutQuery();
    if (this.isBarrierPending(barrier)) return 'unknown';
    barrier.floor ??= this.#consistencyState.floor;
    if (hasReachedLsnFloor(position, barrier.floor, this.#view.topology)) return 'fresh';
    // The replica missed a commit, so writes are in progress and further speculative reads would probably be wasted
    // too.
    this.#noSpeculationUntilMs = performance.now() + SPECULATION_BACKOFF_MS;
    return 'stale';
  }

  /**
   * Decides which server serves the read, or what the read must wait for. Starts the probes that the decision needs.
   */
  routeRead(request: ReadRoutingOptions, barrier: ReadBarrier, session: SessionConsistencyState): RouteDecision {
    const now = performance.now();
    if (
      request.level.kind === 'bounded' &&
      now - this.lag.lastSampledAtMs > request.level.maxLagMs / SAMPLES_PER_MAX_LAG
    ) {
      this.#probePrimary('sample');
      this.#pollReplicas();
    }
    const decision = chooseServer(this.#viewAtBarrier(barrier), toRouteRequest(request), session, now, Math.random);
    if (decision.kind === 'wait-probe') this.#primaryProber?.requestProbe(decision.probeId);
    return decision;
  }

  /** Resolves when the caller should call {@link routeRead} again, and records the wait time. */
  async waitToRetry(decision: WaitDecision): Promise<void> {
    if (this.#stopped) return;
    const startedAtMs = performance.now();
    await this.#waitForUpdate(decision);
    let histogram = this.waitHistograms.get(decision.reason);
    if (histogram === undefined) this.waitHistograms.set(decision.reason, (histogram = createHistogram()));
    recordDuration(histogram, performance.now() - startedAtMs);
  }

  #waitForUpdate(decision: WaitDecision): Promise<void> {
    if (decision.kind === 'wait-probe') return this.#waiters.waitForProbe(decision.probeId, decision.timeoutMs);
    const done = this.#waiters.waitForReplay(decision.floor.lsn, decision.timeoutMs);
    this.#pollReplicas();
    return done;
  }

  /** True if replica `id`, which is already running other reads of the session, is also fresh enough for this read. */
  canPipelineOn(
    id: MemberId,
    level: ConsistencyLevel,
    barrier: ReadBarrier,
    session: SessionConsistencyState,
  ): boolean {
    const state = this.#replicaStates.get(id);
    if (state === undefined) return false;
    const view = this.#viewAtBarrier(barrier);
    const now = performance.now();
    const required = computeFreshnessRequirement(level, session, view, now);
    return (
      required.kind === 'floor' &&
      (required.requiredReplicaId === null || required.requiredReplicaId === id) &&
      isReplicaUsable(state, level, now, this.#policy.balance) &&
      hasReachedLsnFloor(state.position, required.floor, view.topology)
    );
  }

  /**
   * Resolves to true once replica `id` has replayed up to the barrier's floor, or to false after `freshWaitMs`.
   * Resolves to true immediately if no newer position can be learned: there is no primary, the topology is stale, this
   * is a standby cluster, or the tracker has stopped.
   */
  async waitUntilReplayed(id: MemberId, barrier: ReadBarrier): Promise<boolean> {
    const deadlineAtMs = performance.now() + this.#options.freshWaitMs;
    for (;;) {
      const { topology } = this.#view;
      if (
        this.#stopped ||
        topology.primary.kind === 'absent' ||
        topology.isStale ||
        getStandbyClusterSource(topology) !== null
      )
        return true;
      this.#viewAtBarrier(barrier);
      const state = this.#replicaStates.get(id);
      if (barrier.floor !== null && state !== undefined && hasReachedLsnFloor(state.position, barrier.floor, topology))
        return true;
      const leftMs = deadlineAtMs - performance.now();
      if (leftMs <= 0) return false;
      const done =
        barrier.floor === null
          ? this.#waiters.waitForProbe(barrier.probeId, leftMs)
          : this.#waiters.waitForReplay(barrier.floor.lsn, leftMs);
      if (barrier.floor === null) this.#probePrimary('floor');
      else this.#pollReplicas();
      await done;
    }
  }

  /**
   * Returns the routing inputs with this barrier's floor in place of the latest floor, so that commits made after the
   * read started do not delay the read. As a side effect, sets `barrier.floor` if the barrier's probe has completed.
   */
  #viewAtBarrier(barrier: ReadBarrier): RouterView {
    const { probes, probeId, floor } = this.#consistencyState;
    if (barrier.floor === null && isProbeAnswered(probes, barrier.probeId)) barrier.floor = floor;
    // Without a primary there are no new commits and nothing to probe, so the positions that this router has seen are
    // the best available.
    if (barrier.floor === null && this.#view.topology.primary.kind === 'absent') return this.#view;
    if (barrier.probeId === probeId && (barrier.floor === null || barrier.floor === floor)) return this.#view;
    return withReadBarrier(this.#view, barrier);
  }

  /**
   * Returns the floor to put in the session's token: a position at or past everything that the session has read or
   * written. Returns null if that position is not known until a probe completes. The caller should then try again after
   * {@link waitForNextProbe}.
   */
  getSessionFloor(session: SessionConsistencyState): LsnFloor | null {
    const required = computeFreshnessRequirement({ kind: 'session' }, session, this.#view, performance.now());
    if (required.kind === 'floor' && required.requiredReplicaId === null && required.floor.lsn > 0n)
      return required.floor;
    if (required.kind === 'floor' && isProbeAnswered(this.#consistencyState.probes, 1))
      return mergeLsnFloors(required.floor, this.#consistencyState.floor, this.#view.topology);
    return null;
  }

  /** Resolves when the barrier's probe has completed, or after `freshWaitMs`. */
  waitForBarrier({ probeId }: ReadBarrier): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    this.#primaryProber?.requestProbe(probeId);
    return this.#waiters.waitForProbeShared(probeId, this.#policy.freshWaitMs);
  }

  /**
   * If the barrier is pending, waits for its probe to complete. Otherwise waits for a replica to reach the barrier's
   * floor. Resolves after `freshWaitMs` at the latest.
   */
  waitForProbeOrReplay(barrier: ReadBarrier): Promise<void> {
    if (this.#stopped || this.isBarrierPending(barrier)) return this.waitForBarrier(barrier);
    const done = this.#waiters.waitForReplay(
      (barrier.floor ?? this.#consistencyState.floor).lsn,
      this.#policy.freshWaitMs,
    );
    this.#pollReplicas();
    return done;
  }

  /** Starts a new probe and resolves when it completes, or after `timeoutMs`. */
  waitForNextProbe(timeoutMs: number): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    const done = this.#waiters.waitForProbe(this.probes.lastSentId + 1, timeoutMs);
    this.#probePrimary('floor');
    return done;
  }

  /**
   * Resolves when the servers have reported all positions that the session's floor depends on, or after `timeoutMs`.
   */
  async waitForSessionFloor(session: SessionConsistencyState, timeoutMs: number): Promise<void> {
    const deadlineAtMs = performance.now() + timeoutMs;
    for (;;) {
      computeFreshnessRequirement({ kind: 'session' }, session, this.#view, performance.now());
      const leftMs = deadlineAtMs - performance.now();
      if ((session.primaryProbeId === 0 && session.replicaId === null) || leftMs <= 0 || this.#stopped) return;
      if (session.primaryProbeId > 0) await this.waitForNextProbe(leftMs);
      else {
        // Check again after a response from any replica.
        const nextReport = this.#waiters.waitForReplay(0n, Math.min(leftMs, SLOW_POLL_INTERVAL_MS));
        this.#pollReplicas();
        await nextReport;
      }
    }
  }

  /**
   * Upper bound, in milliseconds, on how far the clocks of replicas on other machines are behind the primary's clock.
   * On such a replica, a read with a condition like `created_at <= now()` could miss rows that the primary would
   * return.
   */
  get maxReplicaClockLagMs(): number {
    const primary = this.#primaryProber;
    if (primary === null) return 0;
    const remotePollers = [...this.#pollers.values()].filter(({ server }) => server.host !== primary.server.host);
    return Math.max(0, ...remotePollers.map(({ clock }) => maxClockLagMs(clock, primary.clock)));
  }

  /**
   * The state of each server that takes part in load balancing, for display. Includes the primary if `readsOnPrimary`
   * is `share`.
   */
  get replicas(): readonly ReplicaState[] {
    return this.#view.candidates;
  }

  /** Number of waits in progress, either for a probe of the primary or for a replica to catch up. */
  get waitingCount(): number {
    return this.#waiters.size;
  }

  // ---- Callbacks of the prober and the pollers

  get lowestAwaitedLsn(): bigint | null {
    return this.#stopped ? null : this.#waiters.lowestAwaitedLsn;
  }

  onProbeResult(probeId: number, position: TimelinePosition): void {
    recordPrimaryPosition(this.#consistencyState, probeId, position, this.#view.topology);
    this.#waiters.onProbeResult(this.probes.lastAnsweredId);
  }

  onSystemIdentifier(systemIdentifier: string): void {
    this.systemIdentifier ??= systemIdentifier;
  }

  onReplayStatus(state: ReplicaState, probeId: number, timeline: number, { lsn, paused }: ReplayStatus): void {
    const now = performance.now();
    const position = { timeline, lsn };
    const { topology } = this.#view;
    // A replica has diverged if it replayed an older timeline past the point at which the current timeline forked off.
    // Its LSNs then cannot be compared with the primary's.
    const isOnCurrentHistory = hasReachedLsnFloor(position, { timeline: currentTimeline(topology), lsn: 1n }, topology);
    const observation = {
      position,
      primaryLsn: this.lag.latestPrimaryLsn ?? 0n,
      lagMs: isOnCurrentHistory ? this.lag.maxStalenessMs(lsn, now) : Number.POSITIVE_INFINITY,
      replayPaused: paused,
      probeId,
    };
    recordProbeResult(state, observation, now, this.#policy.balance);
    // Progress of an unusable replica does not help any waiting read.
    if (isReplicaUsable(state, EVENTUAL_CONSISTENCY, now, this.#policy.balance)) this.#waiters.onReplay(lsn);
  }

  // ---- Polling

  #nextProbePurpose(): PrimaryProbePurpose {
    return isProbeAnswered(this.probes, this.#consistencyState.probeId) ? 'sample' : 'floor';
  }

  #probePrimary(purpose: PrimaryProbePurpose): void {
    if (!this.#stopped) void this.#primaryProber?.probe(purpose);
  }

  #pollReplicas(): void {
    if (this.#stopped) return;
    this.#primaryProber?.flushTrigger.schedule();
    for (const poller of this.#pollers.values()) void poller.poll();
  }

  #slowPoll(): void {
    this.#slowPollCount += 1;
    this.#pollsSinceLastRead += 1;
    if (this.#pollsSinceLastRead > POLLS_UNTIL_IDLE && this.#slowPollCount % IDLE_POLL_SLOWDOWN_FACTOR !== 0) return;
    this.#probePrimary(this.#nextProbePurpose());
    this.#pollReplicas();
    if (this.#slowPollCount % POLLS_PER_OUTLIER_CHECK === 0)
      ejectLatencyOutliers(this.#view.candidates, performance.now(), this.#policy.balance);
  }
}

const hasReadsInFlight = ({ inFlight }: ReplicaState): boolean => inFlight > 0;

const toRouteRequest = ({ preference, level, waitedMs, batchReplicaId }: ReadRoutingOptions) =>
  ({ destination: 'replica', preference, level, waitedMs, batchReplicaId }) as const;

function toReadPolicy(options: RouterOptions): ReadPolicy {
  const { freshWaitMs, onStale, readsOnPrimary, zone, replicaMaxLagMs, replicaMaxLagBytes } = options;
  const balance = { ...DEFAULT_READ_POLICY.balance, maxLagMs: replicaMaxLagMs, maxLagBytes: replicaMaxLagBytes };
  return { balance, freshWaitMs, onStale, readsOnPrimary, zone };
}

function isSameServer(a: RoutableServer, b: RoutableServer): boolean {
  return a.id === b.id && a.host === b.host && a.port === b.port;
}
