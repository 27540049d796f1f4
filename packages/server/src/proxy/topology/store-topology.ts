// The topology source of a proxy in an Understudy cluster. It derives the topology from the store's cluster state and
// member reports, and marks it stale if neither the store nor the primary confirms it in time.

import type { FailoverConfig, MemberId, MemberReport, Store, VersionedState } from '@understudy/core/cluster';
import {
  buildTopology,
  type DrainDeadline,
  findDrainingIntent,
  type RoutableServer,
  type Topology,
} from '@understudy/core/routing';
import type { ManagedTopologySource } from '@understudy/router';
import { withUnixSockets } from './local-sockets.ts';

const INITIAL_TOPOLOGY: Topology = {
  term: 0,
  primary: { kind: 'absent', reason: 'nothing has been heard from the store yet' },
  replicas: [],
  history: [],
};

/** Specifies how a router confirms that its view (its copy of the cluster state) is still valid. */
export interface ViewConfirmation {
  /** A view that has not been confirmed for this long is stale. */
  readonly ttlMs: number;
  /** Checks with the server itself that it is still the primary of the term (election number). Called only while the store is unresponsive. */
  readonly prove: (server: RoutableServer, term: number, timeoutMs: number) => Promise<boolean>;
}

/** The options that differ between a single-machine cluster and a router on a separate machine. */
export interface StoreTopologyOptions {
  /** The directory of this machine's members. If null, servers are reached over TCP only. */
  readonly membersDirectory: string | null;
  /** Null if the store is on this machine and so cannot become unreachable. */
  readonly confirmation: ViewConfirmation | null;
}

/** The primary is checked directly once the view is older than the TTL divided by this number. The view's age is checked `CHECKS_PER_TTL` times per TTL. */
const PROVE_AFTER_TTL_DIVISOR = 3;
const CHECKS_PER_TTL = 10;

/** Derives the topology from the store. All times are on this process's clock. */
export class StoreTopology implements ManagedTopologySource {
  readonly #config: FailoverConfig;
  readonly #now: () => number;
  readonly #listeners = new Set<(topology: Topology) => void>();
  readonly #reports = new Map<MemberId, MemberReport>();
  readonly #unwatch: () => void;
  readonly #membersDirectory: string | null;
  readonly #confirmation: ViewConfirmation | null;
  readonly #ageTimer: NodeJS.Timeout | null;
  #confirmedAtMs: number;
  #versioned: VersionedState | null = null;
  #drain: DrainDeadline | null = null;
  #topology: Topology = INITIAL_TOPOLOGY;
  #signature = '';
  #onSourcePosition: (lsn: bigint, atMs: number) => void = () => undefined;

  constructor(
    store: Store,
    config: FailoverConfig,
    now: () => number,
    { membersDirectory, confirmation }: StoreTopologyOptions,
  ) {
    this.#config = config;
    this.#now = now;
    this.#membersDirectory = membersDirectory;
    this.#confirmation = confirmation;
    this.#confirmedAtMs = now();
    this.#ageTimer = confirmation
      ? setInterval(() => this.#checkAge(confirmation), confirmation.ttlMs / CHECKS_PER_TTL)
      : null;
    this.#unwatch = store.watch({
      state: versioned => {
        this.#versioned = versioned;
        this.#updateDrain();
        this.#update();
      },
      report: report => {
        this.#reports.set(report.id, report);
        this.#emitSourcePosition(report);
        this.#update();
      },
    });
  }

  current(): Topology {
    return this.#topology;
  }

  /** ID of the switchover request (the `intent` in the cluster state) for which the router is draining transactions from the primary, or null. */
  get drainingFor(): string | null {
    return this.#topology.primary.kind === 'draining' ? (this.#drain?.intentId ?? null) : null;
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  onSourcePosition(listener: (lsn: bigint, atMs: number) => void): void {
    this.#onSourcePosition = listener;
  }

  #emitSourcePosition({ id, source }: MemberReport): void {
    const state = this.#versioned?.state;
    if (!state?.standby || state.rule?.primary !== id || !source?.newest) return;
    this.#onSourcePosition(source.newest.lsn, this.#now() - source.newest.ageMs);
  }

  /** There is nothing to wait for: the store delivers its state as soon as it can. */
  start(): Promise<void> {
    return Promise.resolve();
  }

  /** Records that all updates up to `atMs` (on this process's clock) have been received. */
  confirm(atMs: number): void {
    this.#confirmedAtMs = Math.max(this.#confirmedAtMs, atMs);
    if (this.#topology.isStale) this.#update();
  }

  stop(): void {
    if (this.#ageTimer) clearInterval(this.#ageTimer);
    this.#unwatch();
  }

  #updateDrain(): void {
    const intent = this.#versioned ? findDrainingIntent(this.#versioned.state) : null;
    if (intent === null) this.#drain = null;
    else if (this.#drain?.intentId !== intent.id)
      this.#drain = { intentId: intent.id, untilMs: this.#now() + this.#config.drainTimeoutMs };
  }

  get #isStale(): boolean {
    return this.#confirmation !== null && this.#now() - this.#confirmedAtMs > this.#confirmation.ttlMs;
  }

  /** If the store has not confirmed the view recently, checks with the primary instead. Marks the view stale when the TTL expires. */
  #checkAge({ ttlMs, prove }: ViewConfirmation): void {
    const startedAtMs = this.#now();
    const rule = this.#versioned?.state.rule;
    const { primary } = this.#topology;
    if (rule && primary.kind !== 'absent' && startedAtMs - this.#confirmedAtMs > ttlMs / PROVE_AFTER_TTL_DIVISOR) {
      void prove(primary.server, rule.term, ttlMs / 2).then(proved => {
        if (proved && this.#versioned?.state.rule?.term === rule.term) this.confirm(startedAtMs);
      });
    }
    if (this.#isStale && !this.#topology.isStale) this.#update();
  }

  /** Notifies listeners only if the topology has changed. Most reports only update WAL positions. */
  #update(): void {
    if (!this.#versioned) return;
    const derived = buildTopology(this.#versioned.state, this.#reports, this.#drain);
    const current = this.#membersDirectory === null ? derived : withUnixSockets(derived, this.#membersDirectory);
    const topology = this.#isStale ? markStale(current) : current;
    const signature = serializeTopology(topology);
    if (signature === this.#signature) return;
    this.#signature = signature;
    this.#topology = topology;
    for (const listener of this.#listeners) listener(topology);
  }
}

/** Marks the topology as stale and its primary as unconfirmed, so that the router makes new requests for the primary wait. The server may no longer be the primary, or may be unable to get commits acknowledged. */
function markStale(topology: Topology): Topology {
  const { primary } = topology;
  const held = primary.kind === 'absent' ? primary : ({ kind: 'unconfirmed', server: primary.server } as const);
  return { ...topology, primary: held, isStale: true };
}

function serializeTopology(topology: Topology): string {
  return JSON.stringify(topology, (_key, value: unknown) => (typeof value === 'bigint' ? String(value) : value));
}
