// The inputs of a routing decision that all statements share: topology, replica states and read policy. They are
// precomputed so that routing one read takes constant time.

import type { MemberId } from '../cluster/member.ts';
import { isSameRoute } from './address.ts';
import type { RouterConsistencyState } from './consistency-state.ts';
import { currentTimeline } from './floors.ts';
import { decideOutageRule, type OutageRule, type PrimaryOutage } from './outage.ts';
import type { ReadBarrier } from './read-barrier.ts';
import {
  createReplicaState,
  DEFAULT_LOAD_BALANCING_POLICY,
  type LoadBalancingPolicy,
  type ReplicaState,
} from './replica-state.ts';
import type { RoutableServer, Topology } from './topology.ts';

/** The operator's configuration for routing reads. */
export interface ReadPolicy {
  readonly balance: LoadBalancingPolicy;
  /**
   * When the primary serves reads: `never`, as a `fallback` when no replica can, or always as one of the load-balanced
   * servers (`share`).
   */
  readonly readsOnPrimary: 'never' | 'fallback' | 'share';
  /**
   * What a read does when no replica is fresh enough:
   *
   * - `wait`: waits up to `freshWaitMs` for a replica, and then uses the primary.
   * - `primary`: uses the primary at once.
   * - `error`: fails with an error.
   */
  readonly onStale: 'wait' | 'primary' | 'error';
  readonly freshWaitMs: number;
  /** What a read does in a long outage if no replica can be proved fresh enough. */
  readonly withoutPrimary: 'wait' | 'stale';
  /** The router's zone, or null to ignore zones. */
  readonly zone: string | null;
  /** The replicas that serve only certain roles, by role. */
  readonly roleReplicas: ReadonlyMap<string, MemberId>;
}

export const DEFAULT_READ_POLICY: ReadPolicy = {
  balance: DEFAULT_LOAD_BALANCING_POLICY,
  readsOnPrimary: 'fallback',
  onStale: 'wait',
  freshWaitMs: 20,
  withoutPrimary: 'wait',
  zone: null,
  roleReplicas: new Map(),
};

/**
 * Everything a routing decision depends on besides the statement and the session. It is rebuilt when the topology, the
 * outage or the policy changes.
 */
export interface RouterView {
  readonly topology: Topology;
  readonly outage: OutageRule;
  /**
   * The servers that can be picked for a read, those in the router's zone first. Includes the primary if it shares the
   * reads.
   */
  readonly candidates: readonly ReplicaState[];
  /**
   * The candidates by member ID, so that finding a session's last replica does not scan a large fleet on every read.
   */
  readonly candidatesById: ReadonlyMap<MemberId, ReplicaState>;
  /**
   * The number of candidates in the router's zone, which come first in `candidates`. If the router has no zone, every
   * candidate counts.
   */
  readonly localCandidateCount: number;
  /** The largest weight of any candidate. */
  readonly maxWeight: number;
  /** The primary's entry among the candidates, or null if it does not share the reads. */
  readonly primary: ReplicaState | null;
  readonly consistencyState: RouterConsistencyState;
  /**
   * The commits that the current read must see, fixed when the read began. If null, the read must see every commit
   * acknowledged so far.
   */
  readonly barrier: ReadBarrier | null;
  readonly policy: ReadPolicy;
}

export interface RouterViewInput extends Pick<RouterView, 'topology' | 'consistencyState' | 'policy'> {
  readonly outage?: PrimaryOutage | null;
  /** The states of the topology's replicas, which carry over from one view to the next. */
  readonly replicas: readonly ReplicaState[];
  /** The primary's load state, from {@link createReadCandidateForPrimary}. Needed only for `readsOnPrimary: share`. */
  readonly primary: ReplicaState | null;
}

/**
 * Precomputes what {@link chooseServer} needs, so that the cost of a decision does not depend on the number of
 * replicas.
 */
export function buildRouterView(input: RouterViewInput): RouterView {
  const { topology, consistencyState, policy } = input;
  const outage = decideOutageRule(input.outage ?? null, topology);
  const primarySharesReads =
    policy.readsOnPrimary === 'share' && topology.primary.kind === 'open' && outage.primaryAnswers;
  const primary = primarySharesReads ? input.primary : null;
  const allCandidates = primary ? [...input.replicas, primary] : input.replicas;
  const isLocal = ({ server }: ReplicaState): boolean => policy.zone === null || server.zone === policy.zone;
  const localCandidates = allCandidates.filter(isLocal);
  const candidates = [...localCandidates, ...allCandidates.filter(candidate => !isLocal(candidate))];
  const candidatesById = new Map(candidates.map(candidate => [candidate.server.id, candidate]));
  const maxWeight = Math.max(0, ...candidates.map(candidate => candidate.server.weight));
  return {
    topology,
    outage,
    candidates,
    candidatesById,
    localCandidateCount: localCandidates.length,
    maxWeight,
    primary,
    consistencyState,
    barrier: null,
    policy,
  };
}

/**
 * Returns a copy of the view with the barrier of one read. The fields are copied one by one for speed, because this
 * function runs for every read. A spread would give the copy a different V8 hidden class, which slows down all code
 * that uses views.
 */
export function withReadBarrier(view: RouterView, barrier: NonNullable<RouterView['barrier']>): RouterView {
  const { topology, candidates, candidatesById, localCandidateCount, maxWeight, primary, consistencyState, policy } =
    view;
  return {
    topology,
    outage: view.outage,
    candidates,
    candidatesById,
    localCandidateCount,
    maxWeight,
    primary,
    consistencyState,
    barrier,
    policy,
  };
}

const MAX_LSN = 0xffff_ffff_ffff_ffffn;

/**
 * Creates a `ReplicaState` for the primary, so that the load balancer can pick the primary like a replica that is
 * always available and never stale. The state tracks the primary's load, so keep the state when the view is rebuilt.
 */
export function createReadCandidateForPrimary(server: RoutableServer, topology: Topology, nowMs: number): ReplicaState {
  const state = createReplicaState(server, nowMs, 'warm');
  state.position = { timeline: currentTimeline(topology), lsn: MAX_LSN };
  state.observedAtMs = Number.POSITIVE_INFINITY;
  return state;
}

/**
 * Returns the replica states for a new topology. Remaining replicas keep their state, new ones get a new state, and
 * removed ones are dropped. Pass `warm` for the router's first topology and `slow` (slow start) afterwards.
 */
export function reconcileReplicaStates(
  topology: Topology,
  previous: readonly ReplicaState[],
  nowMs: number,
  startMode: 'warm' | 'slow',
): ReplicaState[] {
  return topology.replicas.map(server => {
    const existing = previous.find(replica => replica.server.id === server.id && isSameRoute(replica.server, server));
    if (!existing) return createReplicaState(server, nowMs, startMode);
    existing.server = server;
    return existing;
  });
}
