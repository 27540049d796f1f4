// The deterministic simulation of a whole cluster: servers, agents, store, network and clients in virtual time.

import type {
  ClusterState,
  DurabilitySettings,
  FailoverConfig,
  MemberId,
  MemberSpec,
  QuorumRule,
} from '../../src/cluster/index.ts';
import { DEFAULT_FAILOVER_CONFIG, isSyncEligible } from '../../src/cluster/index.ts';
import {
  createPromotedClusterState,
  decideNextActions,
  filterSyncStandbysByZone,
  formatSynchronousStandbyNames,
  resolveCascadeUpstream,
} from '../../src/failover/index.ts';
import { SimAgent } from './cluster/agent.ts';
import { SimNetwork, STORE_NODE } from './cluster/network.ts';
import { SimPostgres } from './cluster/postgres.ts';
import { SimQuorumReader } from './cluster/quorum-reader.ts';
import { SimStore, type StoredReport } from './cluster/store.ts';
import { runWalReceiver } from './cluster/streaming.ts';
import { appendRecord, type SimWalRecord } from './cluster/wal.ts';
import { SimWriters } from './cluster/writers.ts';
import { EventQueue } from './event-queue.ts';
import { type FaultTrigger, injectFault } from './faults.ts';
import { InvariantChecker } from './invariants.ts';
import { type Mutation, NO_MUTATION } from './mutations.ts';
import { SeededRandom } from './random.ts';

export interface SimWorldOptions {
  readonly seed: number;
  readonly members: number;
  readonly durability: DurabilitySettings;
  /** Start without a primary. The cluster is created empty, unless `restoredOn` is set. */
  readonly fromScratch: boolean;
  /** The member that has the data of a restore. Its agent starts `lateMs` after the others. */
  readonly restoredOn?: { readonly member: MemberId; readonly lateMs: number };
  readonly config?: Partial<FailoverConfig>;
  readonly specs?: Readonly<Record<MemberId, Partial<MemberSpec>>>;
  readonly mutation?: Mutation;
  readonly trace?: boolean;
  /** Every action takes a random multiple of its usual time, from this range, also after the faults have ended. */
  readonly slowdown?: { readonly min: number; readonly max: number };
  readonly registered?: number;
  /**
   * Start as a standby cluster whose leader has more WAL than the others. All of the leader's WAL counts as
   * acknowledged by the source.
   */
  readonly standby?: true;
  /** A cluster in another region, whose clock and network this one shares. The members are then named w1, w2, … */
  readonly peer?: SimWorld;
  readonly checker?: typeof InvariantChecker;
}

/** A whole cluster in virtual time. */
export class SimWorld {
  readonly events: EventQueue;
  readonly network: SimNetwork;
  peer: SimWorld | undefined;
  readonly random: SeededRandom;
  readonly mutation: Mutation;
  readonly config: FailoverConfig;
  readonly store: SimStore;
  readonly servers = new Map<MemberId, SimPostgres>();
  readonly agents = new Map<MemberId, SimAgent>();
  readonly checks: InvariantChecker;
  readonly writers: SimWriters;
  readonly reader: SimQuorumReader;
  readonly decide = decideNextActions;
  readonly lines: string[] = [];
  readonly #trace: boolean;
  readonly #slowdown: SimWorldOptions['slowdown'];
  routersDrained = false;
  /** Probability that a rewind fails because the WAL that it needs is gone. */
  rewindFailureRate = 0.2;
  /** When a fault last began or ended on each node. */
  readonly #disturbedMs = new Map<string, number>();
  /** Faults that wait for their trigger. */
  armed: { readonly on: FaultTrigger; readonly inject: () => void }[] = [];
  /** True once all faults have ended. */
  healed = false;
  /** True if an operator has accepted data loss at any time in this run. */
  isLossAccepted = false;

  constructor(options: SimWorldOptions) {
    this.peer = options.peer;
    if (options.peer) options.peer.peer = this;
    this.events = options.peer?.events ?? new EventQueue();
    this.network = options.peer?.network ?? new SimNetwork(() => this.events.nowMs);
    this.random = new SeededRandom(options.seed, 1);
    this.mutation = options.mutation ?? NO_MUTATION;
    this.#slowdown = options.slowdown;
    this.#trace = options.trace ?? false;
    this.config = { ...DEFAULT_FAILOVER_CONFIG, replicaTimeoutMs: 2500, drainTimeoutMs: 600, ...options.config };
    this.checks = new (options.checker ?? InvariantChecker)(this);
    const ids = Array.from({ length: options.members }, (_, i) => `${options.peer ? 'w' : 'n'}${i + 1}`);
    this.store = new SimStore(this, emptyState(ids, options));
    for (const id of ids) {
      const server = new SimPostgres(this, id);
      this.servers.set(id, server);
      this.agents.set(id, new SimAgent(this, server));
      runWalReceiver(this, server);
    }
    if (options.standby) this.#initStandbyCluster(ids);
    else if (!options.fromScratch) this.#initRunningCluster(ids, options.durability);
    else if (options.restoredOn) this.#initRestoredCluster(options.restoredOn.member);
    else this.store.state = { ...this.store.state, creation: { initdb: true, members: ids.length } };
    for (const agent of this.agents.values()) agent.start();
    if (options.restoredOn) {
      const { member, lateMs } = options.restoredOn;
      injectFault(this, { atMs: 0, kind: 'crash-host', target: ids.indexOf(member), other: 0, forMs: lateMs });
    }
    this.writers = new SimWriters(this);
    this.reader = new SimQuorumReader(this, options.seed);
  }

  get now(): number {
    return this.events.nowMs;
  }

  /** Returns a server of either region. */
  findServer(id: MemberId): SimPostgres | undefined {
    return this.servers.get(id) ?? this.peer?.servers.get(id);
  }

  /** Returns the factor by which the next action is slower than usual. Each order of magnitude is equally likely. */
  drawSlowdown(): number {
    if (this.#slowdown === undefined) return 1;
    const { min, max } = this.#slowdown;
    return min * (max / min) ** this.random.next();
  }

  /** Returns the duration of an action that usually takes between `minMs` and `maxMs`. */
  drawDurationMs(minMs: number, maxMs: number): number {
    return this.random.between(minMs, maxMs) * this.drawSlowdown();
  }

  /** Sets up a running cluster, in the state after bootstrap and the first cohort changes. */
  #initRunningCluster(ids: readonly MemberId[], durability: DurabilitySettings): void {
    const [primary, ...others] = ids as [MemberId, ...MemberId[]];
    const first = this.servers.get(primary)!;
    first.initialise('sys');
    for (let i = 0; i < 5; i++) appendRecord(first.wal, 1, 'write');
    first.flushed = first.wal.length;
    for (const id of others) {
      const server = this.servers.get(id)!;
      server.data = 'whole';
      server.systemId = 'sys';
      server.wal = [...first.wal];
      server.flushed = server.wal.length;
    }
    const cohort =
      durability.mode === 'async' ? [] : others.filter(id => isSyncEligible(this.store.state.members[id]!));
    const rule: QuorumRule = {
      term: 1,
      primary,
      cohort,
      acks: Math.min(durability.acks, cohort.length),
      timeline: 1,
      established: true,
      before: [],
    };
    for (const agent of this.agents.values()) agent.durablePromise = 1;
    first.namesText = formatSynchronousStandbyNames(rule, 1);
    const proposal = { term: 1, by: primary, trigger: 'bootstrap', atMs: 0, noticedMs: 0 } as const;
    this.store.state = { ...this.store.state, systemId: 'sys', rule, proposal };
  }

  /** Sets up a cluster after a restore: one member has the data, and no primary is recorded. */
  #initRestoredCluster(member: MemberId): void {
    const server = this.servers.get(member)!;
    server.initialise('sys');
    for (let i = 0; i < 5; i++) appendRecord(server.wal, 1, 'write');
    server.flushed = server.wal.length;
    this.checks.acknowledged = [...server.wal];
    this.store.state = { ...this.store.state, systemId: 'sys' };
  }

  /** Sets up a standby cluster whose leader, n1, has WAL that the others lack. */
  #initStandbyCluster(ids: readonly MemberId[]): void {
    const [leader] = ids as [MemberId, ...MemberId[]];
    const wal: SimWalRecord[] = [];
    for (let i = 0; i < 8; i++) appendRecord(wal, 1, 'write');
    ids.forEach((id, i) => {
      const server = this.servers.get(id)!;
      server.initialise('sys');
      server.wal = wal.slice(0, Math.max(1, wal.length - 2 * i));
      server.flushed = server.wal.length;
      server.cleanShutdown = false;
      this.agents.get(id)!.durablePromise = 1;
    });
    this.checks.acknowledged = [...wal];
    const rule: QuorumRule = {
      term: 1,
      primary: leader,
      cohort: [],
      acks: 0,
      timeline: 1,
      established: true,
      before: [],
    };
    const proposal = { term: 1, by: leader, trigger: 'bootstrap', atMs: 0, noticedMs: 0 } as const;
    const source = { hosts: [{ host: 'elsewhere', port: 5432 }], user: null, tls: null };
    this.store.state = { ...this.store.state, systemId: 'sys', rule, proposal, standby: { source, sinceMs: 0 } };
  }

  /** Promotes the standby cluster, as an operator would. */
  promote(): void {
    this.store.change(state => this.mutation.promotion(createPromotedClusterState(state, new Map(), 0)));
  }

  trace(who: string, what: string): void {
    if (this.#trace) this.lines.push(`${this.now.toFixed(0).padStart(7)} ms  ${who.padEnd(5)} ${what}`);
  }

  scheduleStep(id: MemberId): void {
    this.agents.get(id)?.scheduleStep();
  }

  listeners(except: MemberId | null): readonly MemberId[] {
    return [...[...this.agents.keys()].filter(id => id !== except), 'router'];
  }

  receiveState(id: MemberId, revision: number, state: ClusterState): void {
    if (id === 'router') this.writers.receiveState(revision, state);
    else this.agents.get(id)!.receiveState(revision, state);
  }

  receiveReport(id: MemberId, stored: StoredReport): void {
    if (id === 'router') this.writers.receiveReport(stored);
    else this.agents.get(id)!.receiveReport(stored);
  }

  disturb(nodes: readonly string[]): void {
    for (const node of nodes) this.#disturbedMs.set(node, this.now);
  }

  /** Injects the faults that were armed for this kind of state change. */
  fireTrigger(on: FaultTrigger): void {
    const due = this.armed.filter(fault => fault.on === on);
    if (due.length === 0) return;
    this.armed = this.armed.filter(fault => fault.on !== on);
    for (const fault of due) fault.inject();
  }

  /** Returns true if the node is running and reaches the store, and no fault has affected either recently. */
  isUndisturbed(id: string): boolean {
    const agent = this.agents.get(id);
    const disturbedMs = Math.max(this.#disturbedMs.get(id) ?? 0, this.#disturbedMs.get(STORE_NODE) ?? 0);
    return (
      this.now - disturbedMs > 3000 &&
      this.network.isConnected(id, STORE_NODE) &&
      (agent === undefined || agent.isRunning)
    );
  }

  run(forMs: number): void {
    const untilMs = this.now + forMs;
    while (this.events.step(untilMs));
  }

  /** Runs until the condition holds. Returns false on timeout. */
  runUntil(condition: () => boolean, withinMs: number): boolean {
    const untilMs = this.now + withinMs;
    while (this.now < untilMs) {
      if (condition()) return true;
      this.run(50);
    }
    return condition();
  }

  get activePrimary(): SimPostgres | null {
    const { rule } = this.store.state;
    const server = rule && this.servers.get(rule.primary);
    return server?.isPrimary && server.timeline === rule?.timeline ? server : null;
  }

  /** Returns why the cluster is not healthy, or null if it is. */
  findHealthProblem(): string | null {
    const { rule, members, durability, proposal } = this.store.state;
    if (rule === null) return 'no rule';
    if (proposal !== null && proposal.term > rule.term) return 'an election is under way';
    if (!rule.established) return 'the term is not established';
    const { activePrimary } = this;
    if (activePrimary === null || activePrimary.frozen) return 'no primary';
    const open = this.agents.get(activePrimary.id)!.open;
    if (!open?.confirmed || open.term !== rule.term) return 'the primary is not open';
    const eligible = Object.values(members).flatMap(spec =>
      isSyncEligible(spec) && spec.id !== activePrimary.id ? [spec.id] : [],
    );
    const counted = filterSyncStandbysByZone(this.store.state, activePrimary.id, eligible);
    for (const { id, lifecycle } of Object.values(members)) {
      if (id === activePrimary.id) continue;
      if (lifecycle === 'leaving') return `${id} has not left`;
      const from = this.servers.get(resolveCascadeUpstream(this.store.state, rule, id) ?? activePrimary.id)!;
      if (from.connections.get(id) === undefined) return `${id} does not stream from ${from.id}`;
      if (durability.mode === 'quorum' && counted.includes(id) && !rule.cohort.includes(id))
        return `${id} is not in the cohort`;
    }
    const acks = durability.mode === 'async' ? 0 : Math.min(durability.acks, rule.cohort.length);
    return rule.acks === acks && activePrimary.namesInForce() ? null : 'the cohort is being changed';
  }
}

function emptyState(ids: readonly MemberId[], options: SimWorldOptions): ClusterState {
  const members = Object.fromEntries(
    ids.map((id, i): [MemberId, MemberSpec] => [
      id,
      {
        id,
        host: id,
        port: 5432 + i,
        priority: 100,
        nofailover: false,
        nosync: false,
        zone: null,
        applyDelayMs: 0,
        follows: null,
        readWeight: 100,
        lifecycle: 'member',
        ...options.specs?.[id],
      },
    ]),
  );
  return {
    schema: 1,
    name: 'sim',
    systemId: null,
    proposal: null,
    rule: null,
    members,
    intent: null,
    paused: null,
    durability: options.durability,
    history: [],
  };
}
