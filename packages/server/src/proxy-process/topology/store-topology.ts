// Provides the topology to a proxy in an Understudy cluster. The topology is derived from the cluster state and the
// member reports in the store. The proxy's copy of that data is called its view. If neither the store nor the primary
// confirms in time that the view is current, the topology is marked stale.

import { isDeepStrictEqual } from 'node:util';

import type {
  AccessRule,
  FailoverConfig,
  MemberId,
  MemberReport,
  Store,
  VersionedState,
} from '@understudy/core/cluster';
import {
  buildTopology,
  type DrainDeadline,
  findComparableSourcePosition,
  findOperationRequiringDrain,
  type QuorumReadResult,
  type RoutableServer,
  type Topology,
} from '@understudy/core/routing';
import { parseAccessRules } from '@understudy/postgres/config';
import { authUnavailableError, type ProxyTopologySource } from '@understudy/router';
import { withUnixSockets } from './local-sockets.ts';
import type { QuorumReader } from './quorum-reader.ts';

const NO_STATE_YET = 'the router has not received the state of the cluster yet';

const INITIAL_TOPOLOGY: Topology = {
  term: 0,
  primary: { kind: 'absent', reason: NO_STATE_YET },
  replicas: [],
  history: [],
};

/** Specifies how a router confirms that its view (its copy of the cluster state) is still valid. */
export interface TopologyFreshnessOptions {
  /** A view that has not been confirmed for this long is stale. */
  readonly ttlMs: number;
  /**
   * Asks the server directly whether it is still the primary of the term (election number). Called only while the store
   * is unresponsive.
   */
  readonly isStillPrimary: (
    server: RoutableServer,
    term: number,
    timeoutMs: number,
    isOnlyMember: boolean,
  ) => Promise<boolean>;
}

/** The options that differ between a single-machine cluster and a router on a separate machine. */
export interface StoreTopologyOptions {
  /** The directory of this machine's members. If null, servers are reached over TCP only. */
  readonly membersDirectory: string | null;
  /**
   * How the view is confirmed. Null if it needs no confirmation, because the store is on this machine and cannot become
   * unreachable.
   */
  readonly confirmation: TopologyFreshnessOptions | null;
  readonly quorumReader: Pick<QuorumReader, 'read' | 'end'>;
}

/**
 * The primary is asked directly once the view has gone unconfirmed for `ttlMs / PRIMARY_CHECK_TTL_DIVISOR`. The view's
 * age is checked every `ttlMs / AGE_CHECKS_PER_TTL`.
 */
const PRIMARY_CHECK_TTL_DIVISOR = 2;
const AGE_CHECKS_PER_TTL = 8;

/** Derives the topology from the store. All times are on this process's clock. */
export class StoreTopologySource implements ProxyTopologySource {
  readonly checkExpiry: ProxyTopologySource['checkExpiry'];
  readonly #config: FailoverConfig;
  readonly #now: () => number;
  readonly #listeners = new Set<(topology: Topology) => void>();
  readonly #reports = new Map<MemberId, MemberReport>();
  readonly #unwatch: () => void;
  readonly #membersDirectory: string | null;
  readonly #confirmation: TopologyFreshnessOptions | null;
  readonly #quorumReader: StoreTopologyOptions['quorumReader'];
  readonly #ageTimer: NodeJS.Timeout | null;
  /** The first view may come from a copy on disk, so it needs a confirmation too. */
  #confirmedAtMs = Number.NEGATIVE_INFINITY;
  #versionedState: VersionedState | null = null;
  #drainDeadline: DrainDeadline | null = null;
  #topology: Topology = INITIAL_TOPOLOGY;
  #withoutSockets: Topology | null = null;
  #access: { readonly text: string; readonly rules: readonly AccessRule[] } | null = null;
  #onMemberRemoved: (member: MemberId) => void = () => undefined;
  #onSourceClusterPosition: (lsn: bigint, atMs: number) => void = () => undefined;

  constructor(
    store: Store,
    config: FailoverConfig,
    now: () => number,
    { membersDirectory, confirmation, quorumReader }: StoreTopologyOptions,
  ) {
    this.#config = config;
    this.#now = now;
    this.#membersDirectory = membersDirectory;
    this.#confirmation = confirmation;
    this.#quorumReader = quorumReader;
    if (confirmation !== null)
      this.checkExpiry = (): void => {
        if (this.#isStale && !this.#topology.isStale) this.#update();
      };
    this.#ageTimer = confirmation
      ? setInterval(() => this.#checkAge(confirmation), confirmation.ttlMs / AGE_CHECKS_PER_TTL)
      : null;
    this.#unwatch = store.watch({
      onState: versioned => {
        for (const id of Object.keys(this.#versionedState?.state.members ?? {}))
          if (!Object.hasOwn(versioned.state.members, id)) this.#onMemberRemoved(id);
        this.#versionedState = versioned;
        this.#updateDrain();
        this.#update();
      },
      onReport: report => {
        this.#reports.set(report.id, report);
        this.#emitSourceClusterPosition(report);
        this.#update();
      },
    });
  }

  current(): Topology {
    return this.#topology;
  }

  async readQuorum(): Promise<QuorumReadResult> {
    if (this.#versionedState === null) return { obstacle: NO_STATE_YET };
    return await this.#quorumReader.read(this.#versionedState.state, id => this.#reports.get(id));
  }

  /** Returns null if the cluster has no access rules. Throws if they are unknown or unreadable. */
  accessRules(): readonly AccessRule[] | null {
    if (this.#versionedState === null) throw authUnavailableError(NO_STATE_YET);
    const text = this.#versionedState.state.access?.text ?? null;
    if (text === null) return null;
    if (this.#access?.text !== text) this.#access = { text, rules: parseAccessRules(text) };
    return this.#access.rules;
  }

  /**
   * ID of the operator request for which the router is draining transactions from the primary, or null if the router is
   * not draining. The request is a switchover or a restart of the primary. The cluster state holds it in `intent`.
   */
  get drainingSwitchoverId(): string | null {
    return this.#topology.primary.kind === 'draining' ? (this.#drainDeadline?.intentId ?? null) : null;
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  onMemberRemoved(listener: (member: MemberId) => void): void {
    this.#onMemberRemoved = listener;
  }

  onUpstreamPosition(listener: (lsn: bigint, atMs: number) => void): void {
    this.#onSourceClusterPosition = listener;
  }

  /**
   * In a standby cluster, passes on the newest WAL position of the source cluster, as reported by the member that
   * replicates from the source.
   */
  #emitSourceClusterPosition(report: MemberReport): void {
    const state = this.#versionedState?.state;
    if (!state?.standby || state.rule?.primary !== report.id) return;
    const position = findComparableSourcePosition(report);
    if (position) this.#onSourceClusterPosition(position.lsn, this.#now() - position.ageMs);
  }

  /** There is nothing to wait for: the store delivers its state as soon as it can. */
  start(): Promise<void> {
    return Promise.resolve();
  }

  /** Records that all updates up to `atMs` (on this process's clock) have been received. */
  confirmUpToDate(atMs: number): void {
    this.#confirmedAtMs = Math.max(this.#confirmedAtMs, atMs);
    if (this.#topology.isStale) this.#update();
  }

  stop(): void {
    if (this.#ageTimer) clearInterval(this.#ageTimer);
    this.#unwatch();
    this.#quorumReader.end();
  }

  #updateDrain(): void {
    const operation = this.#versionedState ? findOperationRequiringDrain(this.#versionedState.state) : null;
    if (operation === null) this.#drainDeadline = null;
    else if (this.#drainDeadline?.intentId !== operation.id)
      this.#drainDeadline = { intentId: operation.id, untilMs: this.#now() + this.#config.drainTimeoutMs };
  }

  get #isStale(): boolean {
    return this.#confirmation !== null && this.#now() - this.#confirmedAtMs > this.#confirmation.ttlMs;
  }

  /**
   * If the store has not confirmed the view recently, checks with the primary instead. Marks the view stale when the
   * TTL expires.
   */
  #checkAge({ ttlMs, isStillPrimary }: TopologyFreshnessOptions): void {
    const startedAtMs = this.#now();
    const { rule, members = {} } = this.#versionedState?.state ?? {};
    const { primary } = this.#topology;
    if (rule && primary.kind !== 'absent' && startedAtMs - this.#confirmedAtMs > ttlMs / PRIMARY_CHECK_TTL_DIVISOR) {
      void isStillPrimary(primary.server, rule.term, ttlMs, Object.keys(members).length === 1).then(isConfirmed => {
        if (isConfirmed && this.#versionedState?.state.rule?.term === rule.term) this.confirmUpToDate(startedAtMs);
      });
    }
    this.checkExpiry?.();
  }

  /**
   * Rebuilds the topology, and notifies the listeners if it has changed. Most reports change only WAL positions, and so
   * cause no notification.
   */
  #update(): void {
    if (!this.#versionedState) return;
    const derived = buildTopology(this.#versionedState.state, this.#reports, this.#drainDeadline);
    const topology = this.#isStale ? markStale(derived) : derived;
    if (isDeepStrictEqual(topology, this.#withoutSockets)) return;
    this.#withoutSockets = topology;
    this.#topology = this.#membersDirectory === null ? topology : withUnixSockets(topology, this.#membersDirectory);
    for (const listener of this.#listeners) listener(this.#topology);
  }
}

/**
 * Marks the topology as stale and its primary as unconfirmed. The router then holds back new requests that need the
 * primary, because that server may no longer be the primary, or may be unable to get commits acknowledged.
 */
function markStale(topology: Topology): Topology {
  const { primary } = topology;
  const unconfirmedPrimary =
    primary.kind === 'absent' ? primary : ({ kind: 'unconfirmed', server: primary.server } as const);
  return { ...topology, primary: unconfirmedPrimary, isStale: true };
}
