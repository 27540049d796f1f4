// Builders for the topologies, replica states and router views that the routing tests use.

import {
  buildRouterView,
  createReplicaState,
  createRouterConsistencyState,
  DEFAULT_READ_POLICY,
  type PrimaryOutage,
  type PrimaryPositions,
  type PrimaryState,
  type ReadPolicy,
  type ReplicaState,
  type RoutableServer,
  type RouterConsistencyState,
  type RouterView,
  recordPrimaryPosition,
  recordProbeResult,
  recordProbeSent,
  type Topology,
} from '../../src/routing/index.ts';

/** Returns a deterministic random number generator (mulberry32). */
export function seededRandom(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 0x1_0000_0000;
  };
}

export function server(id: string, part: Partial<RoutableServer> = {}): RoutableServer {
  return { id, host: '127.0.0.1', port: 5433, timeline: 1, weight: 100, zone: null, ...part };
}

export function topology(replicas: readonly RoutableServer[], part: Partial<Topology> = {}): Topology {
  return { term: 1, primary: { kind: 'open', server: server('n1') }, replicas, history: [], ...part };
}

/** Creates a replica that reported at `nowMs` that it has replayed up to `lsn`. */
export function replicaAt(id: string, lsn: bigint, nowMs: number, part: Partial<RoutableServer> = {}): ReplicaState {
  const replica = createReplicaState(server(id, part), nowMs, 'warm');
  report(replica, lsn, nowMs);
  return replica;
}

/** Simulates a probe of the replica that is answered immediately. */
export function report(
  replica: ReplicaState,
  lsn: bigint,
  nowMs: number,
  policy: ReadPolicy = DEFAULT_READ_POLICY,
  part: { lagMs?: number; paused?: boolean; primaryLsn?: bigint } = {},
): void {
  const observation = {
    position: { timeline: replica.server.timeline, lsn },
    primaryLsn: part.primaryLsn ?? lsn,
    lagMs: part.lagMs ?? 0,
    replayPaused: part.paused ?? false,
    probeId: recordProbeSent(replica.probes),
  };
  recordProbeResult(replica, observation, nowMs, policy.balance);
}

/** The result of a probe of a primary without open transactions. */
export function primaryAt(lsn: bigint, timeline = 1): PrimaryPositions {
  return { endOfWal: { timeline, lsn }, commitBound: { timeline, lsn }, xmax: 0n };
}

/** Simulates a probe of the primary that is answered immediately. */
export function probePrimary(router: RouterConsistencyState, lsn: bigint, of: Topology, timeline = 1): void {
  recordPrimaryPosition(router, recordProbeSent(router.probes), primaryAt(lsn, timeline), of);
}

/** Creates the state of a router that has probed its primary once. */
export function routerAt(lsn: bigint, of: Topology): RouterConsistencyState {
  const router = createRouterConsistencyState();
  probePrimary(router, lsn, of);
  return router;
}

export interface TestViewOptions {
  readonly policy?: Partial<ReadPolicy>;
  readonly primary?: PrimaryState;
  readonly isStale?: true;
  readonly outage?: PrimaryOutage;
  readonly causality?: RouterConsistencyState;
  readonly primaryCandidate?: ReplicaState;
}

export function buildTestView(replicas: readonly ReplicaState[], parts: TestViewOptions = {}): RouterView {
  const of = topology(
    replicas.map(replica => replica.server),
    { ...(parts.primary ? { primary: parts.primary } : {}), ...(parts.isStale ? { isStale: true as const } : {}) },
  );
  return buildRouterView({
    topology: of,
    outage: parts.outage ?? null,
    replicas,
    primary: parts.primaryCandidate ?? null,
    consistencyState: parts.causality ?? routerAt(0n, of),
    policy: { ...DEFAULT_READ_POLICY, ...parts.policy },
  });
}
