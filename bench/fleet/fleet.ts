// A discrete-event simulation of many replicas and clients behind one router. Only the routing code is real.

import {
  buildRouterView,
  createReplicaState,
  createRouterConsistencyState,
  createSessionConsistencyState,
  DEFAULT_READ_POLICY,
  type ReplicaState,
  type RoutableServer,
  type RouterView,
  recordCommit,
  recordPrimaryPosition,
  recordProbeResult,
  recordProbeSent,
  recordReplicaRead,
  recordRequestFinish,
  recordRequestStart,
  type SessionConsistencyState,
} from '@understudy/core/routing';
import { median } from '../lib/stats.ts';
import { EventQueue } from './event-queue.ts';
import { POLICIES, type Policy, type PolicyDecision, type PolicyName } from './policies.ts';
import { exponential, seededRandom, zipf } from './random.ts';

export interface FleetPlan {
  readonly seed: number;
  readonly policy: PolicyName;
  readonly replicas: number;
  readonly clients: number;
  readonly reads: number;
  /** The offered load as a fraction of the replicas' total capacity. */
  readonly load: number;
  /** Number of statements that a replica runs concurrently. Further ones queue. */
  readonly slots: number;
  /** Mean service time of a read. A `slowShare` of the replicas is `slowFactor` times slower. */
  readonly serviceMs: number;
  readonly slowShare: number;
  readonly slowFactor: number;
  /** Number of reads per write. */
  readonly readsPerWrite: number;
  /** The replicas' normal lag. Every `burstEveryMs`, a tenth of them also stop replaying for `burstMs`. */
  readonly lagMs: number;
  readonly burstEveryMs: number;
  readonly burstMs: number;
}

export const DEFAULT_PLAN: FleetPlan = {
  seed: 1,
  policy: 'understudy',
  replicas: 1000,
  clients: 100_000,
  reads: 400_000,
  load: 0.7,
  slots: 4,
  serviceMs: 2,
  slowShare: 0.05,
  slowFactor: 4,
  readsPerWrite: 100,
  lagMs: 2,
  burstEveryMs: 50,
  burstMs: 50,
};

export interface FleetOutcome {
  /** Latency of each read, from arrival to response. */
  readonly latenciesMs: Float64Array;
  /** Number of reads that missed something their session had written or read. Must be 0. */
  readonly stale: number;
  readonly onPrimary: number;
  /** Number of reads per replica. `slow` marks the slow replicas. */
  readonly served: Uint32Array;
  readonly slow: readonly boolean[];
  readonly decisions: number;
  /** Median time per routing decision. */
  readonly decisionNs: number;
}

interface Server {
  readonly index: number;
  readonly state: ReplicaState;
  readonly meanMs: number;
  busy: number;
  readonly queue: Read[];
  /** The actual replay position, which may be ahead of what the router has observed. */
  replayed: bigint;
  stoppedUntilMs: number;
}

interface Read {
  readonly client: number;
  readonly session: Session;
  readonly arrivedMs: number;
  sentMs: number;
  /** The server's replay position when the read took its snapshot. */
  snapshotLsn: bigint;
}

/** A client connection, which runs one statement at a time. */
interface Session {
  readonly causality: SessionConsistencyState;
  /** The newest position that the session has written or read. Its later reads must not be older. */
  seen: bigint;
}

type SimulationEvent =
  | { readonly kind: 'read'; readonly read: Read }
  | { readonly kind: 'done'; readonly server: Server; readonly read: Read }
  | { readonly kind: 'probe-answer'; readonly number: number; readonly lsn: bigint }
  | { readonly kind: 'poll' }
  | { readonly kind: 'burst' };

/** Round-trip time to the primary. */
const ROUND_TRIP_MS = 0.5;
/** Interval at which the replicas' positions are probed. */
const POLL_MS = 2;
/** A read that waits for freshness is routed again after this long. */
const RETRY_MS = 0.5;
/** Only every nth decision is timed, because reading the clock costs as much as a decision. */
const TIMING_INTERVAL = 16;

/** Simulates a fleet, its clients and one router until all reads complete. A run is determined by its seed. */
export class Fleet {
  readonly #plan: FleetPlan;
  readonly #random: () => number;
  readonly #policy: Policy;
  readonly #servers: Server[];
  readonly #byState = new Map<ReplicaState, Server>();
  /** Each client's idle connections. */
  readonly #idle = new Map<number, Session[]>();
  readonly #view: RouterView;
  readonly #events = new EventQueue<SimulationEvent>();
  /** The primary's position. `#written` holds its history, which the replicas replay. */
  #lsn = 1n;
  readonly #written: { readonly atMs: number; readonly lsn: bigint }[] = [];
  #nowMs = 0;
  #probing = false;
  readonly #latencies: Float64Array;
  #completed = 0;
  #stale = 0;
  #onPrimary = 0;
  readonly #served: Uint32Array;
  #decisions = 0;
  readonly #timesNs: number[] = [];

  constructor(plan: FleetPlan) {
    this.#plan = plan;
    this.#random = seededRandom(plan.seed);
    const servers = Array.from({ length: plan.replicas }, (_, i) => routable(i + 2));
    const topology = {
      term: 1,
      primary: { kind: 'open', server: routable(1) },
      replicas: servers,
      history: [],
    } as const;
    const states = servers.map(server => createReplicaState(server, 0, 'warm'));
    const consistencyState = createRouterConsistencyState();
    this.#view = buildRouterView({
      topology,
      replicas: states,
      primary: null,
      consistencyState,
      policy: DEFAULT_READ_POLICY,
    });
    this.#servers = states.map((state, i) => ({
      index: i,
      state,
      meanMs: plan.serviceMs * (i < plan.replicas * plan.slowShare ? plan.slowFactor : 1),
      busy: 0,
      queue: [],
      replayed: this.#lsn,
      stoppedUntilMs: 0,
    }));
    for (const server of this.#servers) this.#byState.set(server.state, server);
    recordPrimaryPosition(
      consistencyState,
      recordProbeSent(consistencyState.probes),
      { endOfWal: { timeline: 1, lsn: this.#lsn }, commitBound: { timeline: 1, lsn: this.#lsn } },
      topology,
    );
    this.#policy = POLICIES[plan.policy](this.#view, this.#random);
    this.#latencies = new Float64Array(plan.reads);
    this.#served = new Uint32Array(plan.replicas);
  }

  run(): FleetOutcome {
    const { reads, clients, readsPerWrite } = this.#plan;
    const drawClient = zipf(clients, 1);
    const interarrivalMs = this.#meanInterarrivalMs();
    let arrivalMs = 0;
    let arrived = 0;
    this.#poll();
    this.#events.add(this.#plan.burstEveryMs, { kind: 'burst' });
    while (this.#completed < reads) {
      if (arrived < reads && arrivalMs <= this.#events.nextMs) {
        this.#nowMs = arrivalMs;
        const client = drawClient(this.#random);
        const session = this.#session(client);
        if (this.#random() * readsPerWrite < 1) this.#write(session);
        this.#choose({ client, session, arrivedMs: arrivalMs, sentMs: 0, snapshotLsn: 0n });
        arrived += 1;
        arrivalMs += exponential(interarrivalMs, this.#random);
        continue;
      }
      this.#nowMs = this.#events.nextMs;
      this.#handleEvent(this.#events.take() as SimulationEvent);
    }
    return {
      latenciesMs: this.#latencies.sort(),
      stale: this.#stale,
      onPrimary: this.#onPrimary,
      served: this.#served,
      slow: this.#servers.map(server => server.meanMs > this.#plan.serviceMs),
      decisions: this.#decisions,
      decisionNs: median(this.#timesNs),
    };
  }

  #meanInterarrivalMs(): number {
    const { load, slots } = this.#plan;
    const perMs = this.#servers.reduce((sum, server) => sum + slots / server.meanMs, 0);
    return 1 / (perMs * load);
  }

  #session(client: number): Session {
    return this.#idle.get(client)?.pop() ?? { causality: createSessionConsistencyState(), seen: 0n };
  }

  #release({ client, session }: Read): void {
    const idle = this.#idle.get(client);
    if (idle === undefined) this.#idle.set(client, [session]);
    else idle.push(session);
  }

  #handleEvent(event: SimulationEvent): void {
    switch (event.kind) {
      case 'read':
        return this.#choose(event.read);
      case 'done':
        return this.#finishRead(event.server, event.read);
      case 'probe-answer':
        this.#probing = false;
        return recordPrimaryPosition(
          this.#view.consistencyState,
          event.number,
          { endOfWal: { timeline: 1, lsn: event.lsn }, commitBound: { timeline: 1, lsn: event.lsn } },
          this.#view.topology,
        );
      case 'poll':
        return this.#poll();
      case 'burst':
        return this.#burst();
      default:
        return event satisfies never;
    }
  }

  #write(session: Session): void {
    this.#lsn += 100n;
    this.#written.push({ atMs: this.#nowMs, lsn: this.#lsn });
    recordCommit(this.#view.consistencyState, session.causality);
    session.seen = this.#lsn;
  }

  #choose(read: Read): void {
    const { causality, seen } = read.session;
    const waitedMs = this.#nowMs - read.arrivedMs;
    const timed = this.#decisions % TIMING_INTERVAL === 0;
    const before = timed ? process.hrtime.bigint() : 0n;
    const decision = this.#policy.choose(causality, seen, waitedMs, this.#nowMs);
    if (timed) this.#timesNs.push(Number(process.hrtime.bigint() - before));
    this.#decisions += 1;
    this.#applyDecision(decision, read);
  }

  #applyDecision(decision: PolicyDecision, read: Read): void {
    switch (decision.kind) {
      case 'replica':
        return this.#send(this.#byState.get(decision.replica) as Server, read);
      case 'primary':
        this.#onPrimary += 1;
        this.#release(read);
        return this.#record(this.#nowMs - read.arrivedMs + this.#plan.serviceMs);
      case 'wait':
        if (decision.for === 'probe') this.#probe();
        return this.#events.add(this.#nowMs + RETRY_MS, { kind: 'read', read });
      default:
        return decision satisfies never;
    }
  }

  #probe(): void {
    if (this.#probing) return;
    this.#probing = true;
    const number = recordProbeSent(this.#view.consistencyState.probes);
    this.#events.add(this.#nowMs + ROUND_TRIP_MS, { kind: 'probe-answer', number, lsn: this.#lsn });
  }

  #send(server: Server, read: Read): void {
    recordRequestStart(server.state, this.#nowMs);
    read.sentMs = this.#nowMs;
    this.#served[server.index] = (this.#served[server.index] as number) + 1;
    if (server.busy < this.#plan.slots) this.#startRead(server, read);
    else server.queue.push(read);
  }

  #startRead(server: Server, read: Read): void {
    server.busy += 1;
    read.snapshotLsn = server.replayed;
    if (read.snapshotLsn < read.session.seen) this.#stale += 1;
    this.#events.add(this.#nowMs + exponential(server.meanMs, this.#random), { kind: 'done', server, read });
  }

  #finishRead(server: Server, read: Read): void {
    server.busy -= 1;
    const next = server.queue.shift();
    if (next !== undefined) this.#startRead(server, next);
    recordRequestFinish(server.state, this.#nowMs - read.sentMs, this.#nowMs);
    recordReplicaRead(server.state, read.session.causality);
    if (read.snapshotLsn > read.session.seen) read.session.seen = read.snapshotLsn;
    this.#release(read);
    this.#record(this.#nowMs - read.arrivedMs);
  }

  #record(latencyMs: number): void {
    this.#latencies[this.#completed] = latencyMs;
    this.#completed += 1;
  }

  /** Advances each replica's replay and reports its position to the router. */
  #poll(): void {
    const { lagMs } = this.#plan;
    const replayable = this.#writtenBefore(this.#nowMs - lagMs);
    for (const server of this.#servers) {
      if (server.stoppedUntilMs <= this.#nowMs) server.replayed = replayable;
      const probeId = recordProbeSent(server.state.probes);
      const position = { timeline: 1, lsn: server.replayed };
      const seen = { position, primaryLsn: this.#lsn, lagMs, replayPaused: false, probeId };
      recordProbeResult(server.state, seen, this.#nowMs, this.#view.policy.balance);
    }
    this.#events.add(this.#nowMs + POLL_MS, { kind: 'poll' });
  }

  #writtenBefore(atMs: number): bigint {
    const written = this.#written;
    let at = written.length - 1;
    while (at >= 0 && (written[at] as { atMs: number }).atMs > atMs) at -= 1;
    const lsn = written[at]?.lsn ?? 1n;
    if (at > 10_000) written.splice(0, at);
    return lsn;
  }

  #burst(): void {
    const from = Math.floor(this.#random() * this.#servers.length);
    const count = Math.ceil(this.#servers.length / 10);
    for (let i = 0; i < count; i++) {
      const server = this.#servers[(from + i) % this.#servers.length] as Server;
      server.stoppedUntilMs = this.#nowMs + this.#plan.burstMs;
    }
    this.#events.add(this.#nowMs + this.#plan.burstEveryMs, { kind: 'burst' });
  }
}

function routable(number: number): RoutableServer {
  return { id: `n${number}`, host: '127.0.0.1', port: 5432, timeline: 1, weight: 100, zone: null };
}
