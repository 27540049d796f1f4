// Tracks how far each server is in the WAL, so that a read goes to a replica only if that replica has replayed everything the read must see. The routing decision itself is a pure function in core. This file supplies its inputs and does the waiting.
//
// When a strong read starts, it takes a read barrier: the ID of the next probe of the primary. A probe fetches the primary's current WAL insert position. Because the probe is sent after the read started, its result covers every commit acknowledged before the read. That result becomes the read's floor, the minimum position that a replica must have replayed. One probe serves all reads that started before it was sent, much like raft's read index. Replicas are polled for their replay positions, rapidly while reads wait and slowly otherwise. If no replica reaches the floor within `freshWaitMs`, the read goes to the primary or fails, as configured.
//
// Two optimizations hide the round trip to the primary. A speculative read is sent to a replica while the probe is still in flight, and its response is withheld until the probe confirms that the replica was fresh enough. And if the primary is on this machine and provably idle (`IdlePrimaryDetector`), the previous position is reused without a probe.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import {
  type Choice,
  choose,
  clockBehindMs,
  type ConsistencyLevel,
  currentTimeline,
  DEFAULT_READ_POLICY,
  ejectOutliers,
  EVENTUAL,
  type Floor,
  type Histogram,
  isCovered,
  isUsable,
  LagClock,
  markNow,
  mergeFloors,
  newHistogram,
  newRouterCausality,
  noteCommit,
  noteCommitElsewhere,
  noteFloor,
  notePrimaryRead,
  noteReplicaRead,
  observe,
  observeReplay,
  type Position,
  primaryAsCandidate,
  type Probes,
  type ReadPolicy,
  recordAbandoned,
  recordFailure,
  recordFinish,
  recordStart,
  type ReadNeed,
  type ReadRequest,
  type ReplicaState,
  replicasOf,
  requirement,
  type RouteReason,
  type RouterCausality,
  type RouterView,
  type RoutableServer,
  routerView,
  satisfies,
  type SessionCausality,
  type Topology,
  withNeed,
  writesElsewhere,
} from '@understudy/core/routing';
import { FreshWaits } from './fresh-waits.ts';
import type { Replay } from './monitor.ts';
import type { RouterOptions } from '../options.ts';
import { type PollHost, ReplicaPoll } from './replica-poll.ts';
import { PrimaryProbe, type ProbeHost, type ProbePurpose } from './primary-probe.ts';
import type { SharedCommits } from './shared-commits.ts';

/** Polling interval while no read is waiting. */
const SLOW_POLL_MS = 250;
/** After this many polls without a read, only every `IDLE_POLL_DIVISOR`th poll runs. That is still often enough for replicas to count as healthy. */
const POLLS_TO_REST = 20;
const POLLS_AT_REST = 4;
/** Delay after a commit before the primary is probed even though no read needs it, so that the floor is known if the primary dies. */
const IDLE_PROBE_MS = 5;
/** A lag bound is only as accurate as the samples of the primary's position, so at least this many are taken per `maxLagMs`. */
const SAMPLES_PER_BOUND = 4;
/** Latency outliers are checked every this many slow polls, which is once a second. */
const POLLS_PER_OUTLIER_CHECK = 4;

/** After a speculative read has missed a commit, reads wait for the probe instead of speculating for this long. */
const BUSY_MS = 50;

/** A read that was sent to a replica before its barrier was resolved. */
export interface Foreseen {
  readonly server: RoutableServer;
  /** The position that the replica was known to have reached when it was chosen. */
  readonly position: Position;
  readonly need: ReadNeed;
}

/** A routing decision to wait until a server reports its position. */
type Wait = Extract<Choice, { readonly kind: 'wait-probe' | 'wait-replay' }>;

/** Probes the primary, polls the replicas, stores their positions and wakes the reads that wait for them. The primary's floor is probed only when a read needs it or shortly after a commit. */
export class Freshness implements ProbeHost, PollHost {
  readonly #options: RouterOptions;
  #policy: ReadPolicy;
  readonly #causality: RouterCausality = newRouterCausality();
  readonly #commits: SharedCommits;
  readonly #waits: FreshWaits;
  readonly lag: LagClock = new LagClock();
  readonly floors: ProbeHost['floors'] = { asked: 0, proven: 0 };
  readonly connectionsTo: ProbeHost['connectionsTo'];
  #view: RouterView;
  #primary: PrimaryProbe | null = null;
  readonly #polls = new Map<MemberId, ReplicaPoll>();
  #states: ReadonlyMap<MemberId, ReplicaState> = new Map();
  #sharing: ReplicaState | null = null;
  #probeTimer: NodeJS.Timeout | null = null;
  #slowTimer: NodeJS.Timeout | null = null;
  #slowPolls = 0;
  /** Number of slow polls since the last read. */
  #unreadPolls = 0;
  #stopped = false;
  /** Speculative reads are suspended until this time, because writes are in progress. */
  #busyUntilMs = 0;
  /** Histograms of wait times, by reason. One read may wait first for its floor and then for a replica. */
  readonly waits: Map<RouteReason, Histogram> = new Map();
  /** The system identifier from pg_control in decimal, to which tokens are bound. Null until a primary has reported it. */
  systemIdentifier: string | null = null;

  constructor(options: RouterOptions, topology: Topology, commits: SharedCommits, connectionsTo: ProbeHost['connectionsTo']) {
    this.connectionsTo = connectionsTo;
    this.#options = options;
    this.#commits = commits;
    this.#policy = policyOf(options);
    this.#waits = new FreshWaits(options.maxClients);
    this.#view = this.#viewOf(topology, 'warm');
    this.#watchServers(topology);
  }

  get probes(): Probes {
    return this.#causality.probes;
  }

  /** Starts polling. Resolves when every server has been queried once, so that the first reads do not have to wait. */
  async start(): Promise<void> {
    this.#slowTimer = setInterval(() => this.#slowPoll(), SLOW_POLL_MS).unref();
    await Promise.all([this.#primary?.ask('floor'), ...[...this.#polls.values()].map(poll => poll.ask())]);
  }

  stop(): void {
    this.#stopped = true;
    if (this.#slowTimer) clearInterval(this.#slowTimer);
    if (this.#probeTimer) clearTimeout(this.#probeTimer);
    this.#primary?.end();
    for (const poll of this.#polls.values()) poll.end();
    this.#waits.wakeAll();
  }

  follow(topology: Topology): void {
    this.#view = this.#viewOf(topology, 'slow');
    this.#watchServers(topology);
    this.#probe(this.#purpose());
    this.#pollAll();
    this.#waits.wakeAll();
  }

  /** Applies changed options. */
  onOptions(): void {
    this.#policy = policyOf(this.#options);
    this.follow(this.#view.topology);
  }

  #viewOf(topology: Topology, start: 'warm' | 'slow'): RouterView {
    const now = performance.now();
    const replicas = replicasOf(topology, [...this.#states.values()], now, start);
    this.#sharing = this.#sharingPrimary(topology, now);
    const primary = this.#sharing;
    this.#states = new Map([...replicas, ...(primary ? [primary] : [])].map(state => [state.server.id, state]));
    return routerView({ topology, replicas, primary, causality: this.#causality, policy: this.#policy });
  }

  /** Returns the primary as a load-balancing candidate if `readsOnPrimary` is `share`, otherwise null. Its load statistics are kept while it remains the primary on the same timeline. */
  #sharingPrimary({ primary, ...topology }: Topology, nowMs: number): ReplicaState | null {
    if (this.#policy.readsOnPrimary !== 'share' || primary.kind === 'absent') return null;
    const before = this.#sharing;
    const same = before !== null && isSameServer(before.server, primary.server) && before.server.timeline === primary.server.timeline;
    return same ? before : primaryAsCandidate(primary.server, { ...topology, primary }, nowMs);
  }

  #watchServers(topology: Topology): void {
    const server = topology.primary.kind === 'absent' ? null : topology.primary.server;
    const probed = this.#primary;
    if (probed === null || server === null || !isSameServer(probed.server, server) || probed.term !== topology.term) {
      probed?.end();
      this.#primary = server === null ? null : new PrimaryProbe(server, topology.term, this.#options, this);
    }
    for (const [id, poll] of this.#polls) {
      if (topology.replicas.some(replica => replica.id === id) && this.#states.get(id) === poll.state) continue;
      poll.end();
      this.#polls.delete(id);
    }
    for (const { id } of topology.replicas) {
      const state = this.#states.get(id);
      if (state && !this.#polls.has(id)) this.#polls.set(id, new ReplicaPoll(state, this.#options, this));
    }
  }

  // ---- Notifications from sessions

  /** Must be called before a commit is acknowledged to a client. */
  noteCommit(session: SessionCausality): void {
    this.#commits.note();
    noteCommit(this.#causality, session);
    this.#probeTimer ??= setTimeout(() => {
      this.#probeTimer = null;
      if (this.#purpose() === 'floor') this.#probe('floor');
    }, IDLE_PROBE_MS);
  }

  notePrimaryRead(session: SessionCausality): void {
    notePrimaryRead(this.#causality, session);
  }

  noteReplicaRead(id: MemberId, session: SessionCausality): void {
    const state = this.#states.get(id);
    if (state !== undefined) noteReplicaRead(state, session);
  }

  started(id: MemberId): void {
    const state = this.#states.get(id);
    if (state !== undefined) recordStart(state);
  }

  finished(id: MemberId, latencyMs: number): void {
    const state = this.#states.get(id);
    if (state !== undefined) recordFinish(state, latencyMs, performance.now());
  }

  abandoned(id: MemberId): void {
    const state = this.#states.get(id);
    if (state !== undefined) recordAbandoned(state);
  }

  failed(id: MemberId, sent: 'started' | 'not-started'): void {
    const state = this.#states.get(id);
    if (state !== undefined) recordFailure(state, sent, performance.now(), this.#policy.balance);
  }

  // ---- Queries from sessions

  /** Creates the barrier for a read that starts now. Other clients may have just committed, and only the next probe is guaranteed to cover those commits. */
  needNow(): ReadNeed {
    this.#unreadPolls = 0;
    if (this.#commits.takeNews()) noteCommitElsewhere(this.#causality);
    const mark = this.#options.strongSees === 'everybody' ? markNow(this.probes) : this.#causality.mark;
    return { mark, floor: null };
  }

  /** True if the barrier's probe has not completed, so its floor is still unknown. */
  isPending({ floor, mark }: ReadNeed): boolean {
    return floor === null && !isCovered(this.probes, mark);
  }

  /** Chooses a replica for a strong read whose barrier is still pending. Usually nothing has been written since the last probe, so the read can run immediately as long as its response is withheld until validation. Returns null if speculation is not possible or unlikely to succeed. */
  foresee(request: ReadRequest, need: ReadNeed, session: SessionCausality): Foreseen | null {
    const now = performance.now();
    if (request.level.kind !== 'strong' || !this.isPending(need) || now < this.#busyUntilMs) return null;
    const { floor } = this.#causality;
    const known = withNeed(this.#view, { mark: this.probes.answered, floor });
    const choice = choose(known, asRead(request), session, now, Math.random);
    if (choice.kind !== 'replica') return null;
    return { server: choice.replica.server, position: choice.replica.position, need };
  }

  /** Starts resolving the barrier of a speculative read while the replica executes it. If the primary is idle and other reads are in flight, this is put off until a response arrives, so that one idle check covers more reads. */
  confirm({ need }: Foreseen): void {
    const canWait = this.#primary?.isStill === true && this.#view.candidates.some(isAtWork);
    if (!canWait) this.#primary?.want(need.mark);
  }

  /** Checks whether the replica had replayed everything that the speculative read had to see. Returns `unknown` while the barrier is pending. */
  judge({ position, need }: Foreseen): 'right' | 'wrong' | 'unknown' {
    if (this.isPending(need) && this.#primary?.isStill === true) this.#primary.prove();
    if (this.isPending(need)) return 'unknown';
    need.floor ??= this.#causality.floor;
    if (satisfies(position, need.floor, this.#view.topology)) return 'right';
    // While writes are in progress, the next speculative reads would be wasted too.
    this.#busyUntilMs = performance.now() + BUSY_MS;
    return 'wrong';
  }

  /** Decides which server serves the read, or what the read must wait for. Starts the probes that the decision needs. */
  choose(request: ReadRequest, need: ReadNeed, session: SessionCausality): Choice {
    const now = performance.now();
    if (request.level.kind === 'bounded' && now - this.lag.sampledAtMs > request.level.maxLagMs / SAMPLES_PER_BOUND) {
      this.#probe('sample');
      this.#pollAll();
    }
    const choice = choose(this.#viewFor(need), asRead(request), session, now, Math.random);
    if (choice.kind === 'wait-probe') this.#primary?.want(choice.mark);
    return choice;
  }

  /** Resolves when the caller should call {@link choose} again, and records the wait time. */
  async until(choice: Wait): Promise<void> {
    if (this.#stopped) return;
    const sinceMs = performance.now();
    await this.#heard(choice);
    let waits = this.waits.get(choice.reason);
    if (waits === undefined) this.waits.set(choice.reason, (waits = newHistogram()));
    observe(waits, performance.now() - sinceMs);
  }

  #heard(choice: Wait): Promise<void> {
    if (choice.kind === 'wait-probe') return this.#waits.floor(choice.mark, choice.timeoutMs);
    const over = this.#waits.replay(choice.floor.lsn, choice.timeoutMs);
    this.#pollAll();
    return over;
  }

  /** True if replica `id`, which is already running other reads of the session, is also fresh enough for this read. */
  mayFollow(id: MemberId, level: ConsistencyLevel, need: ReadNeed, session: SessionCausality): boolean {
    const state = this.#states.get(id);
    if (state === undefined) return false;
    const view = this.#viewFor(need);
    const now = performance.now();
    const needed = requirement(level, session, view, now);
    return (
      needed.kind === 'floor' &&
      (needed.onlyReplica === null || needed.onlyReplica === id) &&
      isUsable(state, level, now, this.#policy.balance) &&
      satisfies(state.position, needed.floor, view.topology)
    );
  }

  /** Resolves to true once the replica has replayed up to the barrier, or to false after `freshWaitMs`. Resolves to true immediately if there is no primary to probe, since no newer position can be learned. */
  async hasReplayed(id: MemberId, need: ReadNeed): Promise<boolean> {
    const deadlineMs = performance.now() + this.#options.freshWaitMs;
    for (;;) {
      const { topology } = this.#view;
      if (this.#stopped || topology.primary.kind === 'absent' || topology.isStale || writesElsewhere(topology) !== null) return true;
      this.#viewFor(need);
      const state = this.#states.get(id);
      if (need.floor !== null && state !== undefined && satisfies(state.position, need.floor, topology)) return true;
      const leftMs = deadlineMs - performance.now();
      if (leftMs <= 0) return false;
      const over = need.floor === null ? this.#waits.floor(need.mark, leftMs) : this.#waits.replay(need.floor.lsn, leftMs);
      if (need.floor === null) this.#probe('floor');
      else this.#pollAll();
      await over;
    }
  }

  /** Returns the routing view as of the barrier, so that commits made after the read started do not delay it. */
  #viewFor(need: ReadNeed): RouterView {
    const { probes, mark, floor } = this.#causality;
    if (need.floor === null && isCovered(probes, need.mark)) need.floor = floor;
    // Without a primary there are no new commits and nothing to probe, so the positions that this router has seen are the best available.
    if (need.floor === null && this.#view.topology.primary.kind === 'absent') return this.#view;
    if (need.mark === mark && (need.floor === null || need.floor === floor)) return this.#view;
    return withNeed(this.#view, need);
  }

  /** Returns the floor that covers all of the session's reads and writes, for its token. Returns null while a probe is outstanding; call again after {@link waitForNextProbe}. */
  sessionFloor(session: SessionCausality): Floor | null {
    const needed = requirement({ kind: 'session' }, session, this.#view, performance.now());
    if (needed.kind === 'floor' && needed.onlyReplica === null && needed.floor.lsn > 0n) return needed.floor;
    if (needed.kind === 'floor' && isCovered(this.#causality.probes, 1))
      return mergeFloors(needed.floor, this.#causality.floor, this.#view.topology);
    return null;
  }

  /** Resolves when the barrier's probe has completed, or after `freshWaitMs`. */
  untilTold({ mark }: ReadNeed): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    this.#primary?.want(mark);
    return this.#waits.floorTogether(mark, this.#policy.freshWaitMs);
  }

  /** Resolves when a pending barrier is resolved or a replica reaches the barrier's floor, or after `freshWaitMs`. */
  untilCloser(need: ReadNeed): Promise<void> {
    if (this.#stopped || this.isPending(need)) return this.untilTold(need);
    const over = this.#waits.replay((need.floor ?? this.#causality.floor).lsn, this.#policy.freshWaitMs);
    this.#pollAll();
    return over;
  }

  /** Starts a new probe and resolves when it completes, or after `timeoutMs`. */
  untilFloor(timeoutMs: number): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    const over = this.#waits.floor(this.probes.sent + 1, timeoutMs);
    this.#probe('floor');
    return over;
  }

  /** Resolves when the servers have reported all positions that the session's floor depends on, or after `timeoutMs`. */
  async settle(session: SessionCausality, timeoutMs: number): Promise<void> {
    const endMs = performance.now() + timeoutMs;
    for (;;) {
      requirement({ kind: 'session' }, session, this.#view, performance.now());
      const leftMs = endMs - performance.now();
      if ((session.primaryMark === 0 && session.replicaId === null) || leftMs <= 0 || this.#stopped) return;
      if (session.primaryMark > 0) await this.untilFloor(leftMs);
      else {
        // Check again after a response from any replica.
        const answered = this.#waits.replay(0n, Math.min(leftMs, SLOW_POLL_MS));
        this.#pollAll();
        await answered;
      }
    }
  }

  /** Upper bound, in milliseconds, of how far the clocks of replicas on other machines are behind the primary's. A read that uses the current time on such a replica could miss rows that have just become due on the primary. */
  get clocksBehindMs(): number {
    const primary = this.#primary;
    if (primary === null) return 0;
    const others = [...this.#polls.values()].filter(({ server }) => server.host !== primary.server.host);
    return Math.max(0, ...others.map(({ clock }) => clockBehindMs(clock, primary.clock)));
  }

  /** The state of each replica, for display. */
  get replicas(): readonly ReplicaState[] {
    return this.#view.candidates;
  }

  /** Number of reads that are waiting for a fresh replica. */
  get waiting(): number {
    return this.#waits.size;
  }

  // ---- Callbacks of the prober and the pollers

  get wantedLsn(): bigint | null {
    return this.#stopped ? null : this.#waits.wantedLsn;
  }

  onFloor(number: number, position: Position): void {
    noteFloor(this.#causality, number, position, this.#view.topology);
    this.#waits.onFloor(this.probes.answered);
  }

  onIdentity(systemIdentifier: string): void {
    this.systemIdentifier ??= systemIdentifier;
  }

  onReplay(state: ReplicaState, probe: number, timeline: number, { lsn, paused }: Replay): void {
    const now = performance.now();
    const position = { timeline, lsn };
    const { topology } = this.#view;
    // A replica past the fork point has diverged, so its LSNs cannot be compared with the primary's.
    const isOnTheWay = satisfies(position, { timeline: currentTimeline(topology), lsn: 1n }, topology);
    const seen = {
      position,
      primaryLsn: this.lag.newest ?? 0n,
      lagMs: isOnTheWay ? this.lag.ageMs(lsn, now) : Number.POSITIVE_INFINITY,
      replayPaused: paused,
      probe,
    };
    observeReplay(state, seen, now, this.#policy.balance);
    // Progress of an unusable replica does not help any waiting read.
    if (isUsable(state, EVENTUAL, now, this.#policy.balance)) this.#waits.onReplay(lsn);
  }

  // ---- Polling

  #purpose(): ProbePurpose {
    return isCovered(this.probes, this.#causality.mark) ? 'sample' : 'floor';
  }

  #probe(purpose: ProbePurpose): void {
    if (!this.#stopped) void this.#primary?.ask(purpose);
  }

  #pollAll(): void {
    if (this.#stopped) return;
    this.#primary?.flush.watch();
    for (const poll of this.#polls.values()) void poll.ask();
  }

  #slowPoll(): void {
    this.#slowPolls += 1;
    this.#unreadPolls += 1;
    if (this.#unreadPolls > POLLS_TO_REST && this.#slowPolls % POLLS_AT_REST !== 0) return;
    this.#probe(this.#purpose());
    this.#pollAll();
    if (this.#slowPolls % POLLS_PER_OUTLIER_CHECK === 0) ejectOutliers(this.#view.candidates, performance.now(), this.#policy.balance);
  }
}

const isAtWork = ({ inFlight }: ReplicaState): boolean => inFlight > 0;

const asRead = ({ wish, level, waitedMs, joins }: ReadRequest) => ({ demand: 'replica', wish, level, waitedMs, joins }) as const;

function policyOf(options: RouterOptions): ReadPolicy {
  const { freshWaitMs, onStale, readsOnPrimary, zone, replicaMaxLagMs, replicaMaxLagBytes } = options;
  const balance = { ...DEFAULT_READ_POLICY.balance, maxLagMs: replicaMaxLagMs, maxLagBytes: replicaMaxLagBytes };
  return { balance, freshWaitMs, onStale, readsOnPrimary, zone };
}

function isSameServer(a: RoutableServer, b: RoutableServer): boolean {
  return a.id === b.id && a.host === b.host && a.port === b.port;
}
