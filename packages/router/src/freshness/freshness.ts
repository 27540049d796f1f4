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

/** How often the servers are asked while nobody waits for them. */
const SLOW_POLL_MS = 250;
/** When nothing was read for so many polls, only one in so many is done: often enough for a replica to be taken for well. */
const POLLS_TO_REST = 20;
const POLLS_AT_REST = 4;
/** After a commit that no read asks about, the floor is fetched all the same, so that it is known when the primary dies. */
const IDLE_PROBE_MS = 5;
/** A bound in time is only as good as the samples of the primary: they are at most this share of it apart. */
const SAMPLES_PER_BOUND = 4;
/** Outliers in latency are looked for this often, in slow polls: every second. */
const POLLS_PER_OUTLIER_CHECK = 4;

/** After a commit that a foreseen read had missed, reads wait for the primary's answer for so long. */
const BUSY_MS = 50;

/** A read that was sent before its need was known. */
export interface Foreseen {
  readonly server: RoutableServer;
  /** Where the server was at least when it was chosen. */
  readonly position: Position;
  readonly need: ReadNeed;
}

/** A choice that ends by itself when something is heard. */
type Wait = Extract<Choice, { readonly kind: 'wait-probe' | 'wait-replay' }>;

/**
 * The effects around the pure core of routing: has the servers asked where they are, keeps the answers, and wakes those who wait for them.
 * The primary is asked only when a read needs it or shortly after a commit.
 */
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
  /** Polls since something was read. */
  #unreadPolls = 0;
  #stopped = false;
  /** Somebody writes: reads are not sent ahead of what they must see. */
  #busyUntilMs = 0;
  /** How long reads had to wait, by the reason. A read may wait for its floor and then for a replica. */
  readonly waits: Map<RouteReason, Histogram> = new Map();
  /** pg_control's system identifier as decimal text, to which tokens are bound; null until a primary has told it. */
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

  /** Begins to ask. Resolves when each server has been asked once, so that the first reads need not wait. */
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

  /** The options have changed. */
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

  /** The primary among those who may be drawn for reads, if it is to share them. Its load is kept as long as it stays the primary of its timeline. */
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

  // ---- what sessions tell

  /** A commit is about to be acknowledged to a client. */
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

  // ---- what sessions ask

  /** The need of a read that begins now. Others may have committed a moment ago, which the primary's next answer tells, and no earlier one. */
  needNow(): ReadNeed {
    this.#unreadPolls = 0;
    if (this.#commits.takeNews()) noteCommitElsewhere(this.#causality);
    const mark = this.#options.strongSees === 'everybody' ? markNow(this.probes) : this.#causality.mark;
    return { mark, floor: null };
  }

  /** The primary has not said yet what the read must see. */
  isPending({ floor, mark }: ReadNeed): boolean {
    return floor === null && !isCovered(this.probes, mark);
  }

  /**
   * A replica for a strong read whose need the primary has yet to tell: most of the time nobody has written, and the read need not wait for the answer if
   * its own is kept back until then. Null where that would be in vain.
   */
  foresee(request: ReadRequest, need: ReadNeed, session: SessionCausality): Foreseen | null {
    const now = performance.now();
    if (request.level.kind !== 'strong' || !this.isPending(need) || now < this.#busyUntilMs) return null;
    const { floor } = this.#causality;
    const known = withNeed(this.#view, { mark: this.probes.answered, floor });
    const choice = choose(known, asRead(request), session, now, Math.random);
    if (choice.kind !== 'replica') return null;
    return { server: choice.replica.server, position: choice.replica.position, need };
  }

  /**
   * A foreseen read is on its way: while its replica works, it is found out what it had to see. Where that takes no question and other reads are under way,
   * it is left until an answer has come: then one proof serves more reads.
   */
  confirm({ need }: Foreseen): void {
    const canWait = this.#primary?.isStill === true && this.#view.candidates.some(isAtWork);
    if (!canWait) this.#primary?.want(need.mark);
  }

  /** Whether the foreseen server had all that the read had to see; `unknown` until the primary has answered. */
  judge({ position, need }: Foreseen): 'right' | 'wrong' | 'unknown' {
    if (this.isPending(need) && this.#primary?.isStill === true) this.#primary.prove();
    if (this.isPending(need)) return 'unknown';
    need.floor ??= this.#causality.floor;
    if (satisfies(position, need.floor, this.#view.topology)) return 'right';
    // Where somebody writes, the next reads would be run in vain, too.
    this.#busyUntilMs = performance.now() + BUSY_MS;
    return 'wrong';
  }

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

  /** Resolves when it is worth choosing again. */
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

  /** Whether a read may be sent to this replica, on which other reads of the session are under way. */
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

  /** Resolves with true once the replica has replayed what was there when `need` was taken; false: not soon enough. Where nobody leads, nothing newer is known. */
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

  /** The view in which nothing is newer than what the read must see. */
  #viewFor(need: ReadNeed): RouterView {
    const { probes, mark, floor } = this.#causality;
    if (need.floor === null && isCovered(probes, need.mark)) need.floor = floor;
    // Without a primary nobody commits, and nobody can be asked: what this router was told is all that there is to know.
    if (need.floor === null && this.#view.topology.primary.kind === 'absent') return this.#view;
    if (need.mark === mark && (need.floor === null || need.floor === floor)) return this.#view;
    return withNeed(this.#view, need);
  }

  /** The floor of everything that the session did, for its token; null while the primary is being asked: call again after {@link untilFloor}. */
  sessionFloor(session: SessionCausality): Floor | null {
    const needed = requirement({ kind: 'session' }, session, this.#view, performance.now());
    if (needed.kind === 'floor' && needed.onlyReplica === null && needed.floor.lsn > 0n) return needed.floor;
    if (needed.kind === 'floor' && isCovered(this.#causality.probes, 1))
      return mergeFloors(needed.floor, this.#causality.floor, this.#view.topology);
    return null;
  }

  /** Resolves when the primary has told what the read must see, or after `freshWaitMs`. */
  untilTold({ mark }: ReadNeed): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    this.#primary?.want(mark);
    return this.#waits.floorTogether(mark, this.#policy.freshWaitMs);
  }

  /** Resolves when a replica has come closer to what the read must see, or more is known of that, or after `freshWaitMs`. */
  untilCloser(need: ReadNeed): Promise<void> {
    if (this.#stopped || this.isPending(need)) return this.untilTold(need);
    const over = this.#waits.replay((need.floor ?? this.#causality.floor).lsn, this.#policy.freshWaitMs);
    this.#pollAll();
    return over;
  }

  /** Resolves when the primary has said where it is now, or after so long. */
  untilFloor(timeoutMs: number): Promise<void> {
    if (this.#stopped) return Promise.resolve();
    const over = this.#waits.floor(this.probes.sent + 1, timeoutMs);
    this.#probe('floor');
    return over;
  }

  /** Resolves when the servers have told all positions that the session's floor depends on, or after so long. */
  async settle(session: SessionCausality, timeoutMs: number): Promise<void> {
    const endMs = performance.now() + timeoutMs;
    for (;;) {
      requirement({ kind: 'session' }, session, this.#view, performance.now());
      const leftMs = endMs - performance.now();
      if ((session.primaryMark === 0 && session.replicaId === null) || leftMs <= 0 || this.#stopped) return;
      if (session.primaryMark > 0) await this.untilFloor(leftMs);
      else {
        // Whatever it answers, be it that replica or another one, is a reason to look again.
        const answered = this.#waits.replay(0n, Math.min(leftMs, SLOW_POLL_MS));
        this.#pollAll();
        await answered;
      }
    }
  }

  /**
   * How far the clocks of replicas on other machines may be behind the primary's, in milliseconds. A read there that asks for the time would not find what became due on the primary a
   * moment ago.
   */
  get clocksBehindMs(): number {
    const primary = this.#primary;
    if (primary === null) return 0;
    const others = [...this.#polls.values()].filter(({ server }) => server.host !== primary.server.host);
    return Math.max(0, ...others.map(({ clock }) => clockBehindMs(clock, primary.clock)));
  }

  /** What is known of each replica, for people. */
  get replicas(): readonly ReplicaState[] {
    return this.#view.candidates;
  }

  /** Reads that wait for a fresh replica now. */
  get waiting(): number {
    return this.#waits.size;
  }

  // ---- what servers answer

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
    // Past the fork a replica is astray: its numbers say nothing about the primary's history.
    const isOnTheWay = satisfies(position, { timeline: currentTimeline(topology), lsn: 1n }, topology);
    const seen = {
      position,
      primaryLsn: this.lag.newest ?? 0n,
      lagMs: isOnTheWay ? this.lag.ageMs(lsn, now) : Number.POSITIVE_INFINITY,
      replayPaused: paused,
      probe,
    };
    observeReplay(state, seen, now, this.#policy.balance);
    // A replica that may not serve helps nobody who waits.
    if (isUsable(state, EVENTUAL, now, this.#policy.balance)) this.#waits.onReplay(lsn);
  }

  // ---- asking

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
