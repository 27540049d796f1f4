// The simulated agent. It builds a view from its server and the store, calls the real `decide`, and hands the decisions
// to its executor.

import type { ClusterState, MemberId, MemberOperation, MemberReport } from '../../../src/cluster/index.ts';
import { parseReplicaApplicationName } from '../../../src/cluster/index.ts';
import type { AgentDecision, AgentView, LocalAgentState, ObservedMember } from '../../../src/failover/index.ts';
import { getActivePrimary, isStreamingInTerm, updateObservedMember } from '../../../src/failover/index.ts';
import type { SimWorld } from '../world.ts';
import { SimActionExecutor } from './action-executor.ts';
import { SimPeerProbe } from './peer-probe.ts';
import type { SimPostgres } from './postgres.ts';
import { SimSourceMonitor } from './source-monitor.ts';
import type { StoredReport, StoreSnapshot } from './store.ts';
import { SimXidTracker } from './xid-tracker.ts';

/**
 * One member's agent, which observes, decides and acts in a loop. A crash loses its memory, but not its promise or its
 * promotion marker, which are on disk.
 */
export class SimAgent {
  readonly id: MemberId;
  readonly world: SimWorld;
  readonly postgres: SimPostgres;
  readonly executor: SimActionExecutor;
  readonly peerProbe: SimPeerProbe;
  readonly xidTracker: SimXidTracker;
  #sourceMonitor: SimSourceMonitor | null = null;
  alive = false;
  frozen = false;
  generation = 0;
  /** State on disk. */
  durablePromise = 0;
  promotionNote = false;
  left = false;
  /** The monotonic clock starts at a random value, and runs slightly fast or slow. */
  readonly #clockOffset: number;
  readonly #clockRate: number;
  wallJumpMs = 0;
  /** State in memory. */
  promised = 0;
  revision = 0;
  state: ClusterState | null = null;
  members: Record<MemberId, ObservedMember> = {};
  #puts = new Map<MemberId, number>();
  open: LocalAgentState['startupBarrier'] = null;
  openIndex = 0;
  openGeneration = -1;
  namesInForceSince: LocalAgentState['appliedSynchronousNames'] = null;
  operation: MemberOperation | null = null;
  repair: LocalAgentState['repair'] = { attempts: 0, lastAttemptAtMs: 0 };
  startedAtMs = 0;
  leaseSentAtMs = 0;
  storeSyncedAtMs = 0;
  storeReconnectedAtMs = 0;
  seen = { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0, primaryActiveSinceMs: 0 };
  streamedAtMs: Record<MemberId, number> = {};
  cascade = { upstreamStreamedAtMs: 0, followingSinceMs: 0 };
  #followsAs: string | null = null;
  primaryFlush: LocalAgentState['primaryFlush'] = null;
  slots: readonly string[] = [];
  alarms: readonly string[] = [];
  #sequence = 0;
  #published = '';
  #publishedAtMs = -1e9;
  #isStepScheduled = false;
  /** The highest term in which this member has published a vote. */
  votedTerm = 0;
  publishedPromise = 0;
  thawedAtMs = -1e9;

  constructor(world: SimWorld, postgres: SimPostgres) {
    this.world = world;
    this.postgres = postgres;
    this.id = postgres.id;
    this.#clockOffset = world.random.between(0, 1e6);
    this.#clockRate = world.random.between(0.99, 1.01);
    this.executor = new SimActionExecutor(this);
    this.peerProbe = new SimPeerProbe(this);
    this.xidTracker = new SimXidTracker(postgres);
  }

  get monotonicMs(): number {
    return this.#clockOffset + this.world.now * this.#clockRate;
  }

  get wallMs(): number {
    return 1.7e12 + this.world.now + this.wallJumpMs;
  }

  get isRunning(): boolean {
    return this.alive && !this.frozen;
  }

  /**
   * Starts a new agent process. It reads its promise and cleans up an interrupted promotion before it publishes a
   * report.
   */
  start(): void {
    if (this.alive || this.left) return;
    this.alive = true;
    this.frozen = false;
    this.generation++;
    this.promised = this.durablePromise;
    this.revision = 0;
    this.state = null;
    this.members = {};
    this.#puts = new Map();
    this.open = null;
    this.openGeneration = -1;
    this.namesInForceSince = null;
    this.operation = null;
    this.repair = { attempts: 0, lastAttemptAtMs: 0 };
    this.startedAtMs = this.monotonicMs;
    this.leaseSentAtMs = this.monotonicMs - 1e9;
    this.storeSyncedAtMs = this.startedAtMs;
    this.storeReconnectedAtMs = this.startedAtMs;
    this.streamedAtMs = {};
    this.cascade = { upstreamStreamedAtMs: this.monotonicMs, followingSinceMs: this.monotonicMs };
    this.#followsAs = null;
    this.primaryFlush = null;
    this.alarms = [];
    this.#published = '';
    this.#publishedAtMs = -1e9;
    this.#sourceMonitor = null;
    this.executor.reset();
    this.peerProbe.reset();
    this.xidTracker.reset();
    if (this.promotionNote) this.postgres.kill(true);
    this.promotionNote = false;
    const { generation } = this;
    this.world.store.request(
      this.id,
      () => this.world.store.snapshot(),
      snapshot => this.generation === generation && this.alive && this.#applySnapshot(snapshot, this.monotonicMs),
    );
    this.#tick(generation);
  }

  crash(): void {
    if (!this.alive) return;
    this.alive = false;
    this.generation++;
    this.executor.abort();
  }

  #tick(generation: number): void {
    if (this.generation !== generation || !this.alive) return;
    this.step();
    this.world.events.after(this.world.random.between(60, 100), () => this.#tick(generation));
  }

  /** Schedules a step soon, because something changed. */
  scheduleStep(): void {
    if (this.#isStepScheduled || !this.isRunning) return;
    this.#isStepScheduled = true;
    this.world.events.after(this.world.random.between(1, 4), () => {
      this.#isStepScheduled = false;
      this.step();
    });
  }

  receiveState(revision: number, state: ClusterState): void {
    if (!this.isRunning || revision <= this.revision) return;
    const before = this.state;
    this.revision = revision;
    this.state = state;
    const at = this.monotonicMs;
    if (before === null)
      this.seen = { proposalAtMs: at, ruleAtMs: at, intentAtMs: at, primaryActiveAtMs: at, primaryActiveSinceMs: at };
    else {
      if (before.proposal?.term !== state.proposal?.term) this.seen.proposalAtMs = at;
      if (before.rule?.term !== state.rule?.term) this.seen.ruleAtMs = at;
      if (before.intent?.id !== state.intent?.id) this.seen.intentAtMs = at;
    }
    this.executor.onRevision(revision);
    this.scheduleStep();
  }

  receiveReport(stored: StoredReport): void {
    const { report } = stored;
    if (!this.isRunning || stored.put <= (this.#puts.get(report.id) ?? 0)) return;
    this.#puts.set(report.id, stored.put);
    const before = this.members[report.id]?.report;
    const { leaseMs } = this.world.config;
    this.members[report.id] = updateObservedMember(this.members[report.id], report, this.monotonicMs, {
      leaseMs,
      storeReconnectedAtMs: this.storeReconnectedAtMs,
    });
    const rule = this.state?.rule;
    if (rule) {
      if (report.id === this.state?.members[this.id]?.follows && isStreamingInTerm(report, rule.term))
        this.cascade.upstreamStreamedAtMs = this.monotonicMs;
      const server = getActivePrimary(report, rule);
      if (server !== null) {
        this.seen.primaryActiveAtMs = this.monotonicMs;
        if (
          this.primaryFlush === null ||
          this.primaryFlush.term !== rule.term ||
          server.flushLsn > this.primaryFlush.lsn
        )
          this.primaryFlush = { term: rule.term, lsn: server.flushLsn };
      }
    }
    if (before === undefined || reportChangeKey(before) !== reportChangeKey(report)) this.scheduleStep();
  }

  #applySnapshot(snapshot: StoreSnapshot, sentAtMs: number): void {
    if (!this.isRunning) return;
    if (sentAtMs - this.storeSyncedAtMs > this.world.config.leaseMs) this.storeReconnectedAtMs = this.monotonicMs;
    this.receiveState(snapshot.revision, snapshot.state);
    for (const stored of snapshot.reports) if (stored.report.id !== this.id) this.receiveReport(stored);
    this.storeSyncedAtMs = Math.max(this.storeSyncedAtMs, sentAtMs);
  }

  step(): void {
    if (!this.isRunning || this.left) return;
    this.#fenceIfStateUnknown();
    let report: MemberReport | null = null;
    if (this.state !== null) {
      this.#updateLocalState();
      const seen = this.#view();
      this.peerProbe.update(seen);
      const view = this.world.mutation.view(seen, this);
      const decisions = this.world.mutation.decisions(this.world.decide(view, this.monotonicMs), view, this);
      this.world.checks.decided(view, decisions);
      this.alarms = decisions.flatMap(({ action }) => (action.kind === 'alarm' ? [action.code] : []));
      if (!this.#perform(decisions)) report = this.members[this.id]!.report;
    }
    this.#publish(report ?? this.#report());
  }

  /**
   * Fences a primary without synchronous standbys if the agent has received no cluster state for a lease since it
   * started.
   */
  #fenceIfStateUnknown(): void {
    const hasNoState = this.state === null && this.monotonicMs - this.startedAtMs > this.world.config.leaseMs;
    if (hasNoState && this.postgres.isPrimary && this.postgres.namesText === '') this.postgres.kill(true);
  }

  /** Executes the first decision that is not already in progress. */
  #perform(decisions: readonly AgentDecision[]): boolean {
    return decisions.some(decision => decision.action.kind !== 'alarm' && this.executor.perform(decision));
  }

  #updateLocalState(): void {
    const { postgres, state } = this;
    const rule = state?.rule;
    if (this.openGeneration !== postgres.generation) this.open = null;
    if (this.namesInForceSince !== null && this.openGeneration !== postgres.generation) this.namesInForceSince = null;
    this.openGeneration = postgres.generation;
    this.#sourceMonitor =
      state?.standby && this.world.peer ? (this.#sourceMonitor ?? new SimSourceMonitor(this)) : null;
    this.#sourceMonitor?.observeIfDue();
    this.xidTracker.observe();
    this.executor.afterObservation();
    if (postgres.followsAs !== this.#followsAs) this.cascade.followingSinceMs = this.monotonicMs;
    this.#followsAs = postgres.followsAs;
    if (!rule) return;
    if (!postgres.isPrimary) this.seen.primaryActiveSinceMs = this.monotonicMs;
    if (postgres.isPrimary) {
      this.seen.primaryActiveAtMs = this.monotonicMs;
      for (const [id, connection] of postgres.connections)
        if (
          this.world.now - connection.repliedAtMs < 800 &&
          parseReplicaApplicationName(connection.applicationName)?.term === rule.term
        )
          this.streamedAtMs[id] = this.monotonicMs;
    } else if (postgres.receiver !== null) {
      this.streamedAtMs[this.id] = this.monotonicMs;
      if (parseReplicaApplicationName(postgres.receiver.applicationName)?.term === rule.term)
        this.peerProbe.lastMessageAtMs = this.monotonicMs - (this.world.now - postgres.lastMessageAtMs);
    }
  }

  #report(): MemberReport {
    return this.world.mutation.report(
      {
        id: this.id,
        sequence: ++this.#sequence,
        promisedTerm: this.promised,
        systemId: this.postgres.systemId,
        server: this.world.mutation.observe(this.postgres),
        operation: this.operation,
        postmasterPid: null,
        serverVersion: null,
        openTerm: this.open?.confirmed ? this.open.term : null,
        alarms: this.alarms,
        source: this.#sourceMonitor?.report ?? null,
        noProgressMs: this.postgres.noProgressMs,
        sight: this.peerProbe.sight,
        unansweredMs: this.monotonicMs - this.storeSyncedAtMs,
        ...(this.state?.paused ? { isPaused: true } : {}),
        ...this.postgres.diskReport,
        ...(this.postgres.commitsLocally && { unsafeSettings: ['synchronous_commit'] }),
        ...this.xidTracker.report,
      },
      this,
    );
  }

  #view(): AgentView {
    const report = this.#report();
    this.members[this.id] = { report, lastSeenAtMs: this.monotonicMs };
    const local: LocalAgentState = {
      promisedTerm: this.promised,
      busy: this.operation !== null,
      repair: this.repair,
      startedAtMs: this.startedAtMs,
      leaseRenewalSentAtMs: this.leaseSentAtMs,
      startupBarrier: this.open,
      appliedSynchronousNames: this.namesInForceSince,
      observed: this.seen,
      lastStreamedAtMs: this.streamedAtMs,
      cascade: this.cascade,
      primaryFlush: this.primaryFlush,
      routersDrained: this.world.routersDrained,
      managedSlots: this.slots,
      slots: [],
      sourceCluster: this.#sourceMonitor?.observation ?? null,
      dataFault: this.postgres.isDamaged && this.repair.attempts > 0 ? { symptom: 'damaged', isRepeated: false } : null,
    };
    return {
      self: this.id,
      config: this.world.config,
      state: this.state!,
      members: this.members,
      local,
      storeSyncedAtMs: this.storeSyncedAtMs,
      wallMs: this.wallMs,
    };
  }

  /**
   * Publishes the report at every heartbeat, and immediately after a significant change. The response is a snapshot of
   * the store.
   */
  #publish(report: MemberReport): void {
    const key = reportChangeKey(report);
    if (key === this.#published && this.monotonicMs - this.#publishedAtMs < this.world.config.heartbeatMs) return;
    this.#published = key;
    this.#publishedAtMs = this.monotonicMs;
    const sentAtMs = this.monotonicMs;
    const { generation } = this;
    this.world.checks.published(this, report);
    this.world.store.request(
      this.id,
      () => this.world.store.put(report),
      snapshot => {
        if (this.generation !== generation || !this.isRunning) return;
        this.leaseSentAtMs = this.world.mutation.leaseSent(this, Math.max(this.leaseSentAtMs, sentAtMs));
        this.#applySnapshot(snapshot, sentAtMs);
      },
    );
  }
}

/** Summarizes the parts of a report whose change is published immediately. */
function reportChangeKey(report: MemberReport): string {
  const { server, sight } = report;
  const seen = sight ? `${sight.reached.join()}/${sight.lost.join()}` : '';
  const more =
    server.kind === 'replica'
      ? `${server.followsAs}${server.receiver === null}${server.walEnd === null}`
      : server.kind === 'stopped'
        ? `${server.crashed}`
        : server.kind === 'primary'
          ? `${server.timeline}`
          : '';
  return `${report.promisedTerm}|${server.kind}|${more}|${report.diskFullForMs !== undefined}|${report.openTerm}|${report.isPaused}|${report.operation?.kind}|${seen}`;
}
