// The routing decision for one statement: send it to the primary, send it to a replica, wait, or fail. The decision is
// a function of plain data. The router acts on the decision, and calls {@link chooseServer} again after each wait.
//
// A read is routed in these steps:
// 1. Compute the read's floor, which is the minimum LSN that the read must see.
// 2. If the floor depends on a pending probe (a query for the primary's WAL position), wait for the probe.
// 3. Let the load balancer pick among the replicas that have replayed up to the floor.
// 4. If there is no such replica, the read policy decides whether the read waits for replay, falls back to the primary
//    or fails. A read that may use the primary does not wait for replicas that will be late.
//
// While the primary does not answer, a quorum of replicas answers the probes, and nothing falls back to the primary.

import type { MemberId } from '../cluster/member.ts';
import type { ConsistencyLevel } from './consistency-levels.ts';
import type { SessionConsistencyState } from './consistency-state.ts';
import type { LsnFloor } from './floors.ts';
import {
  computeFreshnessRequirement,
  type FreshnessRequirement,
  hasUnprobedRead,
  leaveLastReplica,
} from './freshness-requirement.ts';
import {
  areAllReplicasLate,
  findUsableReplica,
  isWorthLeaving,
  pickEjectedReplicaAsLastResort,
  pickMostAdvancedReplica,
  pickReplica,
} from './load-balancer.ts';
import { replayRateIntervalMs } from './replay-rate.ts';
import type { ReplicaState } from './replica-state.ts';
import type { RouteReasonCode } from './route-reasons.ts';
import type { RouterView } from './router-view.ts';
import { getStandbyClusterSource, type RoutableServer } from './topology.ts';

/** The largest lag of a replica that a busy primary may have caused. */
const MAX_LAG_BY_PRIMARY_MS = 1_000;
/** In an outage, a read waits this long for a quorum's floor, and then for a replica, before it counts as held. */
const QUORUM_WAIT_MS = 250;

/** A statement that needs a server, either outside a transaction or as the first statement of one. */
export interface RouteRequest {
  /** `replica` for a read, `primary` for anything else. */
  readonly destination: 'replica' | 'primary';
  /**
   * The route that the session or a hint requests. `primary` sends a read to the primary; `replica` forbids falling
   * back to the primary.
   */
  readonly preference: 'auto' | 'primary' | 'replica';
  readonly level: ConsistencyLevel;
  /** The session's own level, if `level` is stricter only because a write may follow. See `routeUnprovenRead`. */
  readonly sessionLevel?: ConsistencyLevel | undefined;
  /**
   * How long the statement has already waited for a fresh replica, which is one that has replayed up to the read's
   * floor. 0 on the first call.
   */
  readonly waitedMs: number;
  /** The time by which a busy primary delays its WAL. The statement may wait that much longer. */
  readonly primaryDelayMs?: number;
  /**
   * The replica to which a batch of other reads is about to be sent. If this replica is fresh enough, the read joins
   * the batch and skips load balancing. The replica's backend then wakes up only once for all the reads.
   */
  readonly batchReplicaId?: MemberId | null;
}

/** The result of {@link chooseServer}: a server to use, something to wait for, or an error. */
export type RouteDecision =
  | { readonly kind: 'primary'; readonly server: RoutableServer; readonly reason: RouteReasonCode }
  | { readonly kind: 'replica'; readonly replica: ReplicaState; readonly reason: RouteReasonCode }
  /**
   * Wait until the primary has answered probe `probeId`, then choose again. The caller sends a probe if none is in
   * flight.
   */
  | {
      readonly kind: 'wait-probe';
      readonly probeId: number;
      readonly timeoutMs: number;
      readonly reason: RouteReasonCode;
    }
  /**
   * Wait until any replica reports a position at or past `floor`, then choose again with `waitedMs` updated. Only
   * reports that arrive during the wait count.
   */
  | {
      readonly kind: 'wait-replay';
      readonly floor: LsnFloor;
      readonly timeoutMs: number;
      readonly reason: RouteReasonCode;
    }
  /** No server is available. Queue the statement until the topology or a replica's state changes. */
  | { readonly kind: 'hold'; readonly reason: RouteReasonCode }
  | { readonly kind: 'error'; readonly reason: RouteReasonCode };

/** Chooses the server for one statement. `random` must return numbers in the range [0, 1). */
export function chooseServer(
  view: RouterView,
  request: RouteRequest,
  session: SessionConsistencyState,
  nowMs: number,
  random: () => number,
): RouteDecision {
  if (request.destination === 'primary') return routeToPrimary(view, 'write');
  if (request.preference === 'primary') return routeToPrimary(view, 'asked-for-primary');
  let freshness = computeFreshnessRequirement(request.level, session, view, nowMs);
  const required = freshness.kind === 'floor' ? view.candidatesById.get(freshness.requiredReplicaId ?? '') : undefined;
  // Leaving costs a probe that only the primary can answer.
  const canLeave = view.topology.primary.kind === 'open' && view.outage.primaryAnswers;
  if (required !== undefined && canLeave && isWorthLeaving(view, required, nowMs)) {
    leaveLastReplica(session, view);
    freshness = computeFreshnessRequirement(request.level, session, view, nowMs);
  }
  if (freshness.kind === 'impossible') return { kind: 'error', reason: 'standby-level' };
  if (freshness.kind === 'floor') {
    const { floor, requiredReplicaId } = freshness;
    const replica = pickReplica(view, request.level, floor, requiredReplicaId, nowMs, random, request.batchReplicaId);
    if (replica !== null)
      return replica === view.primary
        ? routeToPrimary(view, 'primary-takes-reads')
        : { kind: 'replica', replica, reason: 'fresh-replica' };
  }
  const { floorSource, lowersDemands } = view.outage;
  const needsPrimary = floorSource === 'quorum' && freshness.kind === 'pending' && hasUnprobedRead(view, session);
  if (floorSource === 'quorum' && !needsPrimary) return waitForQuorumOrReplica(view, request, freshness, nowMs);
  const mayBeUnproven = lowersDemands && (floorSource === 'none' || needsPrimary);
  const unproven = mayBeUnproven ? routeUnprovenRead(view, request, session, nowMs, random) : null;
  if (unproven !== null) return unproven;
  if (needsPrimary) return { kind: 'hold', reason: 'floor-unknown' };
  return freshness.kind === 'pending'
    ? routeReadAwaitingProbe(view, request, freshness.probeId, nowMs)
    : routeWithoutFreshReplica(view, request, freshness.floor, nowMs);
}

/** Routes a read that no replica can serve yet, while floors come from quorum reads. */
function waitForQuorumOrReplica(
  view: RouterView,
  request: RouteRequest,
  freshness: Exclude<FreshnessRequirement, { kind: 'impossible' }>,
  nowMs: number,
): RouteDecision {
  const timeoutMs = QUORUM_WAIT_MS - request.waitedMs;
  if (freshness.kind === 'pending')
    return timeoutMs > 0
      ? { kind: 'wait-probe', probeId: freshness.probeId, timeoutMs, reason: 'floor-unknown' }
      : { kind: 'hold', reason: 'floor-unknown' };
  if (timeoutMs > 0) return { kind: 'wait-replay', floor: freshness.floor, timeoutMs, reason: 'replicas-stale' };
  const replica = pickEjectedReplicaAsLastResort(view, request.level, freshness.floor, nowMs);
  return replica ? { kind: 'replica', replica, reason: 'last-resort' } : { kind: 'hold', reason: 'replicas-stale' };
}

/**
 * Routes a read whose level cannot be proved in a long outage: at its session's level, or on the most advanced replica
 * if the operator has chosen that. Returns null if the read must wait.
 */
function routeUnprovenRead(
  view: RouterView,
  { sessionLevel, batchReplicaId }: RouteRequest,
  session: SessionConsistencyState,
  nowMs: number,
  random: () => number,
): RouteDecision | null {
  let replica: ReplicaState | null = null;
  if (sessionLevel !== undefined) {
    const own = computeFreshnessRequirement(sessionLevel, session, view, nowMs);
    if (own.kind === 'floor')
      replica = pickReplica(view, sessionLevel, own.floor, own.requiredReplicaId, nowMs, random, batchReplicaId);
  }
  if (view.policy.withoutPrimary === 'stale') replica ??= pickMostAdvancedReplica(view, nowMs);
  return replica && { kind: 'replica', replica, reason: 'may-be-stale' };
}

function routeToPrimary(view: RouterView, reason: RouteReasonCode): RouteDecision {
  const primary = view.topology.primary;
  switch (primary.kind) {
    case 'open':
      return { kind: 'primary', server: primary.server, reason };
    case 'unconfirmed':
      return { kind: 'hold', reason: 'primary-unconfirmed' };
    case 'draining':
      return { kind: 'hold', reason: 'primary-draining' };
    case 'absent':
      return primary.elsewhere === undefined
        ? { kind: 'hold', reason: 'primary-absent' }
        : { kind: 'error', reason: 'standby-cluster' };
    default:
      return primary satisfies never;
  }
}

function canFallBackToPrimary(view: RouterView, request: RouteRequest): boolean {
  return request.preference !== 'replica' && view.policy.readsOnPrimary !== 'never';
}

/** Routes a read whose floor is unknown until the primary answers a probe. */
function routeReadAwaitingProbe(
  view: RouterView,
  request: RouteRequest,
  probeId: number,
  nowMs: number,
): RouteDecision {
  const { kind } = view.topology.primary;
  if (kind === 'absent' || kind === 'unconfirmed') return routeToPrimary(view, 'floor-unknown');
  // No replica is usable, so the read will run on the primary anyway. The primary has every commit, so the read need
  // not wait for the probe.
  if (kind === 'open' && canFallBackToPrimary(view, request) && findUsableReplica(view, nowMs) === null)
    return routeToPrimary(view, 'no-replica');
  const timeoutMs = remainingWaitMs(view, request);
  if (timeoutMs <= 0) return fallBackToPrimaryOrFail(view, request, 'floor-unknown');
  // The probe can only raise the last floor.
  if (isWaitFutile(view, request, view.consistencyState.floor, nowMs)) return routeToPrimary(view, 'replicas-late');
  return { kind: 'wait-probe', probeId, timeoutMs, reason: 'floor-unknown' };
}

/** Routes a read that no replica can serve right now. */
function routeWithoutFreshReplica(
  view: RouterView,
  request: RouteRequest,
  floor: LsnFloor,
  nowMs: number,
): RouteDecision {
  const timeoutMs = remainingWaitMs(view, request);
  if (findUsableReplica(view, nowMs)) {
    // A read at the `bounded` level limits the replica's lag in milliseconds, so the read has no WAL position to wait
    // for.
    if (timeoutMs <= 0 || request.level.kind === 'bounded')
      return fallBackToPrimaryOrFail(view, request, 'replicas-stale');
    if (isWaitFutile(view, request, floor, nowMs)) return routeToPrimary(view, 'replicas-late');
    return { kind: 'wait-replay', floor, timeoutMs, reason: 'replicas-stale' };
  }
  if (canFallBackToPrimary(view, request) && getStandbyClusterSource(view.topology) === null)
    return routeToPrimary(view, 'no-replica');
  const ejectedReplica = pickEjectedReplicaAsLastResort(view, request.level, floor, nowMs);
  return ejectedReplica
    ? { kind: 'replica', replica: ejectedReplica, reason: 'last-resort' }
    : { kind: 'hold', reason: 'no-replica' };
}

/** True if the primary can take the read now, and would probably get it after the wait anyway. */
function isWaitFutile(view: RouterView, request: RouteRequest, floor: LsnFloor, nowMs: number): boolean {
  return (
    view.topology.primary.kind === 'open' &&
    // If the primary delays its WAL for longer than a rate is measured, a low rate says nothing about the replica.
    extraWaitMs(view, request) < replayRateIntervalMs(view.policy.freshWaitMs) &&
    canFallBackToPrimary(view, request) &&
    areAllReplicasLate(view, floor, remainingWaitMs(view, request), nowMs)
  );
}

/** Returns how much longer the read may wait for a fresh replica, or 0 if it may not wait. */
function remainingWaitMs(view: RouterView, request: RouteRequest): number {
  const { onStale, freshWaitMs } = view.policy;
  return onStale === 'wait' ? Math.max(0, freshWaitMs + extraWaitMs(view, request) - request.waitedMs) : 0;
}

/** Returns the time that a read grants a busy primary, unless that cannot be the reason for the replicas' lag. */
function extraWaitMs({ candidates, primary }: RouterView, { primaryDelayMs = 0 }: RouteRequest): number {
  if (primaryDelayMs < 1) return 0;
  for (const replica of candidates)
    if (replica !== primary && replica.lagMs <= MAX_LAG_BY_PRIMARY_MS && Number.isFinite(replica.observedAtMs))
      return primaryDelayMs;
  return 0;
}

function fallBackToPrimaryOrFail(view: RouterView, request: RouteRequest, reason: RouteReasonCode): RouteDecision {
  const isStandbyCluster = getStandbyClusterSource(view.topology) !== null;
  if (!isStandbyCluster && view.policy.onStale !== 'error' && canFallBackToPrimary(view, request))
    return routeToPrimary(view, reason);
  return { kind: 'error', reason };
}
