// Keeps the latest known WAL position, lag and clock of each server. The primary is probed and the replicas are polled:
// on request, after commits, and slowly otherwise. Each result wakes the reads that wait for it.

import { performance } from 'node:perf_hooks';
import { type Lsn, type MemberId, maxLsn, minLsn } from '@understudy/core/cluster';
import {
  advanceReplayProgress,
  buildRouterView,
  createReadCandidateForPrimary,
  createRouterConsistencyState,
  currentTimeline,
  DEFAULT_READ_POLICY,
  EVENTUAL_CONSISTENCY,
  getLastPrimaryAnswer,
  getStandbyClusterSource,
  hasReachedLsnFloor,
  hasUnprobedCommit,
  isProbeAnswered,
  isReplicaUsable,
  isSameRoute,
  LagTracker,
  type LsnFloor,
  maxClockLagMs,
  nextProbeId,
  type OutageReads,
  type PrimaryPositions,
  type ProbeCounters,
  type ProbeResult,
  pickMostAdvancedReplica,
  type QuorumReadResult,
  type ReadPolicy,
  type ReplicaState,
  type RoutableServer,
  type RouterConsistencyState,
  type RouterView,
  reconcileReplicaStates,
  recordPrimaryPosition,
  recordProbeResult,
  recordQuorumFloor,
  recordReplayedPosition,
  replayRateIntervalMs,
  STRONG_CONSISTENCY,
  type Topology,
} from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import type { ConfiguredSettings } from '../pool/login-defaults.ts';
import type { AsynchronousCommit } from '../requests/pending-commit.ts';
import { BackgroundTimer } from '../stats/background-timer.ts';
import { OutageTracker, type OutageTrackerOwner } from './outage-tracker.ts';
import type { ReplayStatus, WalPositionMonitor } from './position-monitor.ts';
import { type PrimaryProbePurpose, PrimaryProber, type PrimaryProberOwner } from './primary-probe.ts';
import { ReadWaiters } from './read-waiters.ts';
import { provesCommit, type ReplayEvidence } from './replay-evidence.ts';
import { ReplicaPoller, type ReplicaPollerOwner, type ReplicaRun } from './replica-poll.ts';
import type { SharedCommitCounter } from './shared-commit-counter.ts';
import { SharedProbes } from './shared-probes.ts';

/**
 * The primary is probed this long after a commit or a read there, even if no read needs the result. If the primary then
 * dies, the router still knows the position that a replica must reach for that session.
 */
const POST_COMMIT_PROBE_MS = 5;
/** Further commits without a read, as in a restore, are covered by the slow poll. */
const MAX_PROBED_COMMITS_PER_READ = 50;
/** The results of this many probes are kept. A later result, which is at least as high, stands in for an older one. */
const KEPT_PROBE_RESULTS = 256;
/** A reload can raise `maxClients` this far. */
const MIN_WAITER_CAPACITY = 100_000;
/** A quorum read yields no snapshot. No replica's xmin reaches this value, so only a position proves it fresh. */
const UNKNOWN_XMAX = 2n ** 64n;

/** What a {@link PositionTracker} needs beside its own connections. */
export interface PositionSources {
  readonly sharedProbes: SharedProbes | null;
  readonly commitCounter: SharedCommitCounter;
  /** See `TopologySource.readQuorum`. */
  readonly readQuorum: () => Promise<QuorumReadResult>;
}

/**
 * Probes the primary, polls the replicas, stores their positions and wakes the reads that wait for those positions. A
 * probe raises the floor only if it was sent at startup, after work on the primary, or for a read or a session token.
 * Other probes only measure replica lag. Other files hold the tracker as `Readonly`.
 */
export class PositionTracker implements PrimaryProberOwner, ReplicaPollerOwner, OutageTrackerOwner {
  readonly #options: RouterOptions;
  #policy: ReadPolicy;
  readonly consistencyState: RouterConsistencyState = createRouterConsistencyState();
  readonly probes: ProbeCounters = this.consistencyState.probes;
  readonly waiters: ReadWaiters;
  readonly lag: LagTracker = new LagTracker();
  readonly outages: Readonly<OutageTracker>;
  /** Each is called after a change of `view.outage` that no change of the topology accompanies. */
  readonly outageListeners: Set<() => void> = new Set();
  /** Each is called when a replica turns out to be silent. */
  readonly silenceListeners: Set<(member: MemberId) => void> = new Set();
  /** Returns false while waiting reads must not make the primary flush its WAL. */
  mayFlushWal = (): boolean => true;
  /** Called when the primary's configuration has been read again. */
  onNewConfiguration: (settings: ConfiguredSettings) => void = () => undefined;
  /** The inputs of `chooseServer`, with the latest floor. */
  view: RouterView;
  /** Null while there is no primary. */
  primaryProber: Readonly<PrimaryProber> | null = null;
  readonly #pollers = new Map<MemberId, ReplicaPoller>();
  /** The servers that take part in load balancing. */
  serverStates: ReadonlyMap<MemberId, ReplicaState> = new Map();
  readonly #replayedProbes = new Map<MemberId, ReplayEvidence & { readonly server: RoutableServer }>();
  #primaryAsReadCandidate: ReplicaState | null = null;
  #probeTimer: NodeJS.Timeout | null = null;
  #stopSlowPolls: (() => void) | null = null;
  readonly sharedProbes: SharedProbes | null;
  readonly commitCounter: SharedCommitCounter;
  #commitsSinceLastRead = 0;
  /** The results of recent probes, indexed by their IDs modulo the length. */
  readonly #probeResults: ProbeResult[] = new Array(KEPT_PROBE_RESULTS);
  /**
   * A position past the last DDL or VACUUM through this router, or null until that is known. A replica that lacks it
   * gets no speculative reads: the router keeps what a backend says about statements and settings, and no snapshot
   * shows what VACUUM has written.
   */
  schemaFloor: LsnFloor | null = null;
  #schemaProbeId = 1;
  #lastProbeIdWithPolls = 0;
  #lastRefreshAtMs = Number.NEGATIVE_INFINITY;
  /** The highest position that a read has needed and found on no replica, since the topology last changed. */
  #neededLsn: Lsn = 0n;
  isStopped = false;
  /** The known values of `ROUTING_SETTING_NAMES` on the primary, or on the last one. A change replaces the object. */
  configuredSettings: ConfiguredSettings = { values: {}, readAtMs: 0 };
  /** The latest primary's system identifier, in decimal, or null before the first. A major upgrade changes it. */
  systemIdentifier: string | null = null;

  constructor(
    options: RouterOptions,
    topology: Topology,
    { sharedProbes, commitCounter, readQuorum }: PositionSources,
  ) {
    this.sharedProbes = sharedProbes;
    this.commitCounter = commitCounter;
    this.outages = new OutageTracker(this, readQuorum, commitCounter);
    this.#options = options;
    this.#policy = toReadPolicy(options);
    this.waiters = new ReadWaiters(Math.max(options.maxClients, MIN_WAITER_CAPACITY));
    this.#syncProber(topology);
    this.view = this.#buildView(topology, 'warm');
    this.#syncPollers(topology);
  }

  /** Returns the current run of a replica, or null if the member is not a replica. */
  getReplicaRun(id: MemberId): ReplicaRun | null {
    return this.#pollers.get(id)?.getRun(this.view.topology.term) ?? null;
  }

  /** Returns the router's own connection to the primary or to a replica, or null if the member is neither. */
  getMonitor(id: MemberId): WalPositionMonitor | null {
    return (this.primaryProber?.server.id === id ? this.primaryProber : this.#pollers.get(id))?.monitor ?? null;
  }

  /** See `ReplicaCondition.silentMs`. */
  getSilentMs(id: MemberId): number {
    return this.#pollers.get(id)?.silentMs ?? 0;
  }

  /** See `RouterTraffic.unreachableServers`. */
  get unreachableServers(): Readonly<Record<MemberId, string>> | undefined {
    const entries = [this.primaryProber, ...this.#pollers.values()].flatMap(each =>
      each?.monitor.lastingFailure == null ? [] : [[each.monitor.server.id, each.monitor.lastingFailure]],
    );
    return entries.length === 0 ? undefined : Object.fromEntries(entries);
  }

  /** See `RouterTraffic.outageReads`. */
  get outageReads(): OutageReads | undefined {
    const { outage, policy } = this.view;
    if (!outage.isReported) return undefined;
    if (outage.floorSource === 'quorum' && this.hasFreshReplica) return { state: 'fresh' };
    if (outage.floorSource !== 'none')
      return { state: 'waiting', reason: 'no replica is known to have the last commits' };
    const hasReplica = pickMostAdvancedReplica(this.view, performance.now()) !== null;
    const isStale = outage.lowersDemands && policy.withoutPrimary === 'stale' && hasReplica;
    return { state: isStale ? 'stale' : 'waiting', reason: this.outages.obstacle };
  }

  get hasReplicas(): boolean {
    return this.view.topology.replicas.length > 0;
  }

  get hasFreshReplica(): boolean {
    const best = pickMostAdvancedReplica(this.view, performance.now());
    return best !== null && hasReachedLsnFloor(best.position, this.consistencyState.floor, this.view.topology);
  }

  /** Returns null until the probe is answered, and for the ID 0. */
  getProbeResult(probeId: number): ProbeResult | null {
    return probeId > 0 && isProbeAnswered(this.probes, probeId)
      ? this.#probeResults[probeId % KEPT_PROBE_RESULTS]!
      : null;
  }

  /** Returns true if the primary was seen to replay the commit while it was a replica. */
  hasReplayed({ id, timeline }: RoutableServer, commit: AsynchronousCommit): boolean {
    const evidence = this.#replayedProbes.get(id);
    return evidence !== undefined && provesCommit(evidence, commit, timeline);
  }

  #recordReplayedProbe({ server, position }: ReplicaState): void {
    const { topology } = this.view;
    const { floor } = this.consistencyState;
    if (!hasReachedLsnFloor(position, floor, topology)) return;
    const [probeId, earlier] = [this.probes.lastAnsweredId, this.#replayedProbes.get(server.id)];
    if (topology.primary.kind === 'open') this.#replayedProbes.set(server.id, { server, term: topology.term, probeId });
    else if (earlier?.term === topology.term && position.timeline === floor.timeline)
      this.#replayedProbes.set(server.id, { ...earlier, late: { probeId, timeline: floor.timeline } });
  }

  recordSchemaChange(): void {
    this.#schemaProbeId = nextProbeId(this.probes);
    this.schemaFloor = null;
  }

  /** Returns how long even a trivial query may take on the server at present. Delays vary up to twice their mean. */
  getRoundTripMs(id: MemberId): number {
    const monitor = this.getMonitor(id);
    return monitor ? monitor.clock.roundTripMs + 2 * monitor.queueingMs : 0;
  }

  /** The same for the quickest server, whose delay is mostly the router's own. */
  get minRoundTripMs(): number {
    let minMs = this.getRoundTripMs(this.primaryProber?.server.id ?? '');
    for (const id of this.#pollers.keys()) minMs = Math.min(minMs, this.getRoundTripMs(id) || minMs);
    return minMs;
  }

  /** Starts polling. Resolves when every server has been queried once, so that the first reads do not have to wait. */
  async start(timer: BackgroundTimer): Promise<void> {
    this.#stopSlowPolls = timer.repeat(() => this.#slowPoll());
    await Promise.all([
      this.primaryProber?.probe('floor'),
      ...[...this.#pollers.values()].map(poller => poller.poll()),
    ]);
  }

  stop(): void {
    this.isStopped = true;
    this.#stopSlowPolls?.();
    if (this.#probeTimer) clearTimeout(this.#probeTimer);
    this.primaryProber?.end();
    this.outages.setPrimaryAway(false);
    for (const poller of this.#pollers.values()) poller.end();
    this.waiters.wakeAll();
  }

  onTopology(topology: Topology): void {
    this.#neededLsn = 0n;
    for (const { state } of this.#pollers.values()) this.#recordReplayedProbe(state);
    const servers =
      topology.primary.kind === 'absent' ? topology.replicas : [topology.primary.server, ...topology.replicas];
    for (const [id, { server, term }] of this.#replayedProbes) {
      const isOtherServer = servers.some(each => each.id === id && each.identity?.run !== server.identity?.run);
      if (isOtherServer || term < this.view.topology.term - 1) this.#replayedProbes.delete(id);
    }
    this.#syncProber(topology);
    this.outages.onTopology();
    this.view = this.#buildView(topology, 'slow');
    this.#syncPollers(topology);
    this.probePrimary(this.#nextProbePurpose());
    this.pollReplicas();
    this.waiters.wakeAll();
  }

  /** Applies changed options. */
  onOptionsChanged(): void {
    this.#policy = toReadPolicy(this.#options);
    this.onTopology(this.view.topology);
  }

  #buildView(topology: Topology, newReplicaStart: 'warm' | 'slow'): RouterView {
    const now = performance.now();
    const takesWork = topology.primary.kind === 'open' || topology.primary.kind === 'draining';
    const isAway = takesWork ? this.primaryProber!.isAway : getStandbyClusterSource(topology) === null;
    this.outages.setPrimaryAway(isAway && !this.isStopped);
    const replicas = reconcileReplicaStates(topology, [...this.serverStates.values()], now, newReplicaStart);
    this.#primaryAsReadCandidate = this.#getPrimaryCandidate(topology, now);
    const primary = this.#primaryAsReadCandidate;
    this.serverStates = new Map([...replicas, ...(primary ? [primary] : [])].map(state => [state.server.id, state]));
    return buildRouterView({
      topology,
      outage: this.outages.outage,
      replicas,
      primary,
      consistencyState: this.consistencyState,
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

  #syncProber(topology: Topology): void {
    const server = topology.primary.kind === 'absent' ? null : topology.primary.server;
    const prober = this.primaryProber;
    if (prober === null || server === null || !isSameServer(prober.server, server) || prober.term !== topology.term) {
      prober?.end();
      this.primaryProber = server === null ? null : new PrimaryProber(server, topology.term, this.#options, this);
    }
  }

  #syncPollers(topology: Topology): void {
    for (const [id, poller] of this.#pollers) {
      if (topology.replicas.some(replica => replica.id === id) && this.serverStates.get(id) === poller.state) continue;
      poller.end();
      this.#pollers.delete(id);
    }
    for (const { id } of topology.replicas) {
      const state = this.serverStates.get(id);
      if (state && !this.#pollers.has(id)) this.#pollers.set(id, new ReplicaPoller(state, this.#options, this));
    }
  }

  /** Must be called for every read. */
  recordRead(): void {
    this.#commitsSinceLastRead = 0;
  }

  /** Resolves when an answer finds a replica at `lsn`, or after `timeoutMs`. Polls the replicas in the meantime. */
  waitForReplay(lsn: Lsn, timeoutMs: number, polled: 'all' | 'behind' = 'all'): Promise<void> {
    // A client's token may name a position that the primary has not reached.
    this.#neededLsn = maxLsn(this.#neededLsn, minLsn(lsn, this.consistencyState.floor.lsn));
    const done = this.waiters.waitForReplay(lsn, timeoutMs);
    this.pollReplicas(polled === 'behind' ? lsn : undefined);
    return done;
  }

  /** Records that a read did not wait for late replicas. Keeps measuring them, so that reads return to them soon. */
  recordSkippedWait(): void {
    if (performance.now() - this.#lastRefreshAtMs <= replayRateIntervalMs(this.#policy.freshWaitMs)) return;
    this.#neededLsn = maxLsn(this.#neededLsn, this.consistencyState.floor.lsn);
    this.#lastRefreshAtMs = performance.now();
    this.probePrimary('floor');
    this.pollReplicas();
  }

  /** Probes the primary shortly, unless a read does so first. */
  scheduleProbe(): void {
    if (++this.#commitsSinceLastRead > MAX_PROBED_COMMITS_PER_READ) return;
    this.#probeTimer ??= setTimeout(() => {
      this.#probeTimer = null;
      if (this.#nextProbePurpose() === 'floor') this.probePrimary('floor');
    }, POST_COMMIT_PROBE_MS);
  }

  /** Ensures that probe `probeId`, or a later one, is sent. During an outage, the first answer counts. */
  requestProbe(probeId: number): void {
    this.outages.requestProbe(probeId);
    if (this.view.topology.primary.kind !== 'unconfirmed') this.primaryProber?.requestProbe(probeId);
  }

  /**
   * Requests a probe for a read that waits for it. The replicas are polled too, once for each probe, unless
   * one of them is known to have every commit that the router knows of.
   */
  requestProbeAndPolls(probeId: number): void {
    this.requestProbe(probeId);
    if (probeId <= this.#lastProbeIdWithPolls) return;
    if (!hasUnprobedCommit(this.consistencyState) && !this.#areAllBehind(this.consistencyState.floor.lsn)) return;
    this.#lastProbeIdWithPolls = probeId;
    this.pollReplicas();
  }

  #areAllBehind(lsn: Lsn): boolean {
    for (const { position } of this.view.candidates) if (position.lsn >= lsn) return false;
    return lsn > 0n;
  }

  /**
   * Upper bound, in milliseconds, on how far the clocks of replicas on other machines are behind the primary's clock.
   * On such a replica, a read with a condition like `created_at <= now()` could miss rows that the primary would
   * return.
   */
  get maxReplicaClockLagMs(): number {
    const primary = this.primaryProber;
    if (primary === null) return 0;
    let maxMs = 0;
    for (const { monitor } of this.#pollers.values())
      if (monitor.server.host !== primary.server.host)
        maxMs = Math.max(maxMs, maxClockLagMs(monitor.clock, primary.clock));
    return maxMs;
  }

  // ---- Callbacks of the prober and the pollers

  get lsnToFlush(): Lsn | null {
    if (this.isStopped || !this.mayFlushWal()) return null;
    return this.waiters.lowestAwaitedLsn ?? (this.#areAllBehind(this.#neededLsn) ? this.#neededLsn : null);
  }

  onProbeResult(probeId: number, positions: PrimaryPositions): void {
    // The server may have been replaced. A quorum read can still answer the probe, because it asks the store.
    if (this.view.topology.isStale) return;
    const { lastAnsweredId } = this.probes;
    recordPrimaryPosition(this.consistencyState, probeId, positions, this.view.topology);
    this.#publishProbeResult(lastAnsweredId, probeId, positions);
  }

  onQuorumFloor(probeId: number, floor: LsnFloor, startedAtMs: number): void {
    const { lastAnsweredId } = this.probes;
    if (probeId <= lastAnsweredId) return;
    const hasFallen = floor.lsn < this.consistencyState.floor.lsn;
    recordQuorumFloor(this.consistencyState, probeId, floor);
    for (const { position } of this.view.candidates)
      recordReplayedPosition(this.consistencyState, position, this.view.topology);
    this.lag.recordPrimaryLsn(floor.lsn, startedAtMs);
    this.#publishProbeResult(lastAnsweredId, probeId, { endOfWal: floor, commitBound: floor, xmax: UNKNOWN_XMAX });
    if (hasFallen) this.waiters.wakeAll();
    if (!this.hasFreshReplica) this.pollReplicas();
  }

  onPrimaryAwayChange(): void {
    this.onOutageChange();
    this.outages.requestProbe();
  }

  onOutageChange(): void {
    this.view = this.#buildView(this.view.topology, 'slow');
    this.waiters.wakeAll();
    for (const listener of this.outageListeners) listener();
  }

  /** Stores the result for the probes after `previousId`, and wakes the reads that wait for them. */
  #publishProbeResult(previousId: number, probeId: number, positions: PrimaryPositions): void {
    const firstId = Math.max(previousId, probeId - KEPT_PROBE_RESULTS) + 1;
    const result = { floor: this.consistencyState.floor, positions };
    for (let id = firstId; id <= probeId; id++) this.#probeResults[id % KEPT_PROBE_RESULTS] = result;
    this.schemaFloor ??= this.getProbeResult(this.#schemaProbeId)?.floor ?? null;
    this.waiters.onProbeResult(this.probes.lastAnsweredId);
  }

  onSystemIdentifier(systemIdentifier: string): void {
    this.systemIdentifier = systemIdentifier;
  }

  onConfiguredSettings(settings: ConfiguredSettings): void {
    if (settings !== this.configuredSettings) this.onNewConfiguration(settings);
    this.configuredSettings = settings;
  }

  onReplayStatus(state: ReplicaState, probeId: number, timeline: number, { lsn, paused }: ReplayStatus): void {
    const now = performance.now();
    const position = { timeline, lsn };
    const { topology } = this.view;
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
    this.#recordReplayedProbe(state);
    recordReplayedPosition(this.consistencyState, position, topology);
    const intervalMs = replayRateIntervalMs(this.#policy.freshWaitMs);
    state.replayProgress = advanceReplayProgress(state.replayProgress, lsn, this.#neededLsn, now, intervalMs);
    this.outages.checkReplicas();
    // The answer also lets this replica's sessions read on one that is further ahead.
    for (const { state: each } of this.#pollers.values())
      if (isReplicaUsable(each, EVENTUAL_CONSISTENCY, now, this.#policy.balance))
        this.waiters.onReplay(each.position.lsn);
  }

  onPollAnswered(state: ReplicaState, sentAtMs: number): void {
    // Reads are better off waiting for a silent replica if no other can take them.
    if (!isReplicaUsable(state, STRONG_CONSISTENCY, sentAtMs, this.#policy.balance)) return;
    for (const [id, poller] of this.#pollers)
      if (poller.checkSilence(sentAtMs)) for (const listener of this.silenceListeners) listener(id);
  }

  // ---- Polling

  #nextProbePurpose(): PrimaryProbePurpose {
    const state = this.consistencyState;
    return hasUnprobedCommit(state) || state.readProbeId > getLastPrimaryAnswer(state).probeId ? 'floor' : 'sample';
  }

  probePrimary(purpose: PrimaryProbePurpose): void {
    if (this.isStopped) return;
    void this.primaryProber?.probe(purpose);
    this.outages.requestProbe();
  }

  /** With `unlessAtLsn`, leaves out the replicas that are known to have that position. */
  pollReplicas(unlessAtLsn?: Lsn): void {
    if (this.isStopped) return;
    this.primaryProber?.flushTrigger.schedule();
    for (const poller of this.#pollers.values())
      if (unlessAtLsn === undefined || !poller.hasReplayed(unlessAtLsn)) void poller.poll();
  }

  pollReplica(id: MemberId): void {
    void this.#pollers.get(id)?.poll();
  }

  #slowPoll(): void {
    this.probePrimary(this.#nextProbePurpose());
    this.pollReplicas();
  }
}

function toReadPolicy(options: RouterOptions): ReadPolicy {
  const { freshWaitMs, onStale, withoutPrimary, readsOnPrimary, zone, replicaMaxLagMs, replicaMaxLagBytes } = options;
  const balance = { ...DEFAULT_READ_POLICY.balance, maxLagMs: replicaMaxLagMs, maxLagBytes: replicaMaxLagBytes };
  return {
    balance,
    freshWaitMs,
    onStale,
    withoutPrimary,
    readsOnPrimary,
    zone,
    roleReplicas: new Map(Object.entries(options.roleReplicas)),
  };
}

function isSameServer(a: RoutableServer, b: RoutableServer): boolean {
  return a.id === b.id && isSameRoute(a, b) && a.refusesPositions === b.refusesPositions;
}
