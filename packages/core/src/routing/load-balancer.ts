// Balances reads across replicas using the "power of two choices": draw two eligible replicas at random and use the one
// with the shorter expected wait. A replica is eligible if it is healthy and has replayed up to the read's floor (the
// minimum LSN that the read must see).
//
// Weights and zones adjust the draw, as do slow start (a new replica's share of reads ramps up gradually) and ejection
// (a failing or stalling replica is excluded for a while).

import type { MemberId } from '../cluster/member.ts';
import { type ConsistencyLevel, STRONG_CONSISTENCY } from './consistency-levels.ts';
import { hasReachedLsnFloor, type LsnFloor } from './floors.ts';
import { isReplayLate } from './replay-rate.ts';
import { expectedLatencyMs, type LoadBalancingPolicy, type ReplicaState } from './replica-state.ts';
import type { RouterView } from './router-view.ts';

/**
 * Expected waits within this factor count as equal. Smaller differences are noise, and always preferring the slightly
 * faster replica would starve the others.
 */
const WAIT_TOLERANCE_FACTOR = 1.25;
/** Added to every latency so that differences of a fraction of a millisecond do not matter. */
const LATENCY_OFFSET_MS = 0.5;
/** The fraction of its normal share of reads that a new or readmitted replica gets when slow start begins. */
const INITIAL_SLOW_START_SHARE = 0.1;
/**
 * A replica that has been silent for this multiple of its estimated latency gets one trial read, which refreshes the
 * estimate. The required time is clamped to `TRIAL_IDLE_LIMITS_MS`. Without trial reads, one slow response (a cold
 * cache, a long report) would keep the replica idle for as long as the other replicas can handle the load.
 */
const TRIAL_IDLE_LATENCY_MULTIPLE = 50;
const TRIAL_IDLE_LIMITS_MS = { min: 100, max: 1_000 } as const;
/** Number of random draws before falling back to a linear scan of the candidates. */
const MAX_DRAWS = 6;

/** The inputs for picking a replica for one read. */
interface PickContext {
  readonly view: RouterView;
  readonly level: ConsistencyLevel;
  readonly floor: LsnFloor;
  readonly nowMs: number;
  readonly random: () => number;
  /**
   * A random number drawn once per read. A replica in slow start is eligible only if it has ramped up to at least this
   * fraction of its normal share. A value of 0 therefore disables slow start.
   */
  readonly slowStartDraw: number;
}

/**
 * Picks the replica for a read, or returns null if no replica can serve the read.
 *
 * A replica's weight determines how often the replica is drawn and how much load it can take. With zones, two replicas
 * are drawn from the router's zone and a third from the other zones. The expected wait of the third replica is
 * multiplied by `zonePenalty`, so other zones get only the load that the local zone cannot handle.
 *
 * @param requiredReplicaId If set, no other replica is considered.
 * @param batchReplicaId A replica already drawn for other reads in the same batch. If that replica can serve this read,
 *   no draw takes place.
 */
export function pickReplica(
  view: RouterView,
  level: ConsistencyLevel,
  floor: LsnFloor,
  requiredReplicaId: MemberId | null,
  nowMs: number,
  random: () => number,
  batchReplicaId: MemberId | null = null,
): ReplicaState | null {
  const id = requiredReplicaId ?? batchReplicaId;
  const slowStartDraw = requiredReplicaId === null ? random() : 0;
  const named = id === null ? undefined : view.candidatesById.get(id);
  if (named && view.candidates.includes(named) && canServe(named, view, level, floor, nowMs, slowStartDraw))
    return named;
  if (requiredReplicaId !== null) return null;
  const context: PickContext = { view, level, floor, nowMs, random, slowStartDraw };
  return pickByRandomDraw(context) ?? pickByRandomDraw({ ...context, slowStartDraw: 0 });
}

/** A session leaves its replica if that is this many times slower than another, and slower by this much as well. */
const LEAVE_FACTOR = 4;
const LEAVE_MARGIN_MS = 5;

/**
 * Returns true if leaving this replica is worth the probe of the primary that it costs a session: because another is
 * much faster, or because one that has stalled is due for a trial read. Sessions that read without a pause make no
 * other draws, so the router would never learn whether that replica is sick or has recovered.
 */
export function isWorthLeaving(view: RouterView, replica: ReplicaState, nowMs: number): boolean {
  const { candidates, localCandidateCount, policy } = view;
  const limitMs = (expectedLatencyMs(replica, nowMs) - LEAVE_MARGIN_MS) / LEAVE_FACTOR;
  for (const other of candidates) {
    if (other === replica) continue;
    const isFaster = limitMs > 0 && expectedLatencyMs(other, nowMs) < limitMs;
    // The draw must be able to choose it, or every read would leave in vain.
    const needsTrial =
      nowMs < other.stallsExpireAtMs &&
      Math.max(candidates.indexOf(other), candidates.indexOf(replica)) < localCandidateCount &&
      other.position.lsn >= replica.position.lsn &&
      isTrialDue(other, nowMs);
    if ((isFaster || needsTrial) && isReplicaUsable(other, STRONG_CONSISTENCY, nowMs, policy.balance)) return true;
  }
  return false;
}

/**
 * Returns any replica that may take reads, without checking its position against a floor. Returns null if there is
 * none. Delayed replicas do not count, because they stay behind on purpose and will not catch up.
 */
export function findUsableReplica({ candidates, policy }: RouterView, nowMs: number): ReplicaState | null {
  for (const each of candidates) if (isReplicaUsable(each, STRONG_CONSISTENCY, nowMs, policy.balance)) return each;
  return null;
}

/** Returns the usable replica that has replayed the most WAL, the least busy of equal ones, or null. */
export function pickMostAdvancedReplica({ candidates, policy }: RouterView, nowMs: number): ReplicaState | null {
  const usable = candidates.filter(each => isReplicaUsable(each, STRONG_CONSISTENCY, nowMs, policy.balance));
  return usable.sort((a, b) => compareReplayPositions(b, a) || a.inFlight - b.inFlight)[0] ?? null;
}

/** Orders replicas by timeline, and then by the WAL that they have replayed. */
export const compareReplayPositions = ({ position: a }: ReplicaState, { position: b }: ReplicaState): number =>
  a.timeline - b.timeline || Number(a.lsn - b.lsn);

/** True if the measured replay rates say that no usable replica will reach the floor within `timeoutMs`. */
export function areAllReplicasLate(view: RouterView, floor: LsnFloor, timeoutMs: number, nowMs: number): boolean {
  for (const each of view.candidates) {
    const isLate = each.replayProgress && isReplayLate(each.replayProgress, floor.lsn - each.position.lsn, timeoutMs);
    if (!isLate && isReplicaUsable(each, STRONG_CONSISTENCY, nowMs, view.policy.balance)) return false;
  }
  return true;
}

/**
 * Picks a replica without regard to ejection, for use when all replicas are ejected. Among the replicas that are fresh
 * enough, returns the one whose ejection ends first. Returns null if none is fresh enough.
 */
export function pickEjectedReplicaAsLastResort(
  view: RouterView,
  level: ConsistencyLevel,
  floor: LsnFloor,
  nowMs: number,
): ReplicaState | null {
  let best: ReplicaState | null = null;
  for (const candidate of view.candidates) {
    if (best !== null && candidate.ejectedUntilMs >= best.ejectedUntilMs) continue;
    if (
      isReplicaUsable(candidate, level, nowMs, view.policy.balance, 'include-ejected') &&
      hasReachedLsnFloor(candidate.position, floor, view.topology)
    )
      best = candidate;
  }
  return best;
}

/**
 * Returns true if the replica may take reads at this consistency level, without checking its position against a floor.
 */
export function isReplicaUsable(
  replica: ReplicaState,
  level: ConsistencyLevel,
  nowMs: number,
  policy: LoadBalancingPolicy,
  ejectionHandling: 'exclude-ejected' | 'include-ejected' = 'exclude-ejected',
): boolean {
  if (replica.replayPaused || replica.exceedsLagLimit || replica.server.weight <= 0) return false;
  // A delayed replica serves only `eventual` reads. The floor alone would not exclude such a replica: a session that
  // has not written yet has no floor, but still does not expect deliberately delayed data.
  if (replica.server.applyDelayMs !== undefined && level.kind !== 'eventual') return false;
  if (nowMs < replica.ejectedUntilMs && ejectionHandling === 'exclude-ejected') return false;
  const sinceReportMs = nowMs - replica.observedAtMs;
  if (sinceReportMs > policy.maxSilenceMs) return false;
  // Replay may have stalled since the last report, so the report's age is added to the lag.
  return level.kind !== 'bounded' || replica.lagMs + Math.max(0, sinceReportMs) <= level.maxLagMs;
}

function pickByRandomDraw(context: PickContext): ReplicaState | null {
  const { candidates, localCandidateCount } = context.view;
  const first = drawWeighted(context, 0, localCandidateCount, null);
  const second = first && localCandidateCount > 1 ? drawWeighted(context, 0, localCandidateCount, first) : null;
  if (first !== null && second !== null) {
    if (isTrialDue(first, context.nowMs)) return first;
    if (isTrialDue(second, context.nowMs)) return second;
  }
  const best = pickShorterWait(context, first, second);
  return localCandidateCount === candidates.length
    ? best
    : pickShorterWait(context, best, drawWeighted(context, localCandidateCount, candidates.length, null));
}

function canServe(
  replica: ReplicaState,
  view: RouterView,
  level: ConsistencyLevel,
  floor: LsnFloor,
  nowMs: number,
  slowStartDraw: number,
): boolean {
  if (!isReplicaUsable(replica, level, nowMs, view.policy.balance)) return false;
  if (!hasReachedLsnFloor(replica.position, floor, view.topology)) return false;
  const sinceAdmissionMs = nowMs - replica.admittedAtMs;
  const { slowStartMs } = view.policy.balance;
  return (
    sinceAdmissionMs >= slowStartMs ||
    slowStartDraw <= Math.max(INITIAL_SLOW_START_SHARE, sinceAdmissionMs / slowStartMs)
  );
}

/**
 * Draws an eligible replica from `candidates[from..to)` in proportion to its weight. Returns null if none is eligible.
 */
function drawWeighted(
  context: PickContext,
  from: number,
  to: number,
  excluded: ReplicaState | null,
): ReplicaState | null {
  const { view, level, floor, nowMs, random, slowStartDraw } = context;
  const { candidates, maxWeight } = view;
  const count = to - from;
  if (count <= 0) return null;
  for (let i = 0; i < MAX_DRAWS; i++) {
    const candidate = candidates[from + Math.floor(random() * count)] as ReplicaState;
    if (candidate === excluded || !canServe(candidate, view, level, floor, nowMs, slowStartDraw)) continue;
    const { weight } = candidate.server;
    // Rejection sampling. A replica with the maximum weight is always accepted, which saves a random number in the
    // usual case of equal weights.
    if (weight >= maxWeight || random() * maxWeight < weight) return candidate;
  }
  const start = Math.floor(random() * count);
  for (let i = 0; i < count; i++) {
    const candidate = candidates[from + ((start + i) % count)] as ReplicaState;
    if (candidate !== excluded && canServe(candidate, view, level, floor, nowMs, slowStartDraw)) return candidate;
  }
  return null;
}

/** Returns true if the replica has been silent for long enough to get a trial read. */
function isTrialDue(replica: ReplicaState, nowMs: number): boolean {
  const idleMs = nowMs - Math.max(replica.lastResponseAtMs, replica.busySinceMs, replica.lastChosenAtMs);
  if (idleMs < TRIAL_IDLE_LIMITS_MS.min) return false;
  const latencyMs = Math.max(replica.latencyMs, expectedLatencyMs(replica, nowMs));
  return idleMs >= Math.min(latencyMs * TRIAL_IDLE_LATENCY_MULTIPLE, TRIAL_IDLE_LIMITS_MS.max);
}

function pickShorterWait(
  context: PickContext,
  first: ReplicaState | null,
  second: ReplicaState | null,
): ReplicaState | null {
  if (first === null || second === null) return first ?? second;
  return expectedWaitMs(context, second) * WAIT_TOLERANCE_FACTOR < expectedWaitMs(context, first) ? second : first;
}

/**
 * Estimates how long a statement sent now would take, in milliseconds. The estimate is only good for ranking
 * candidates.
 */
function expectedWaitMs({ view, nowMs }: PickContext, replica: ReplicaState): number {
  const { balance, zone } = view.policy;
  const queueFactor = 1 + (replica.inFlight * view.maxWeight) / replica.server.weight;
  const zoneFactor = zone !== null && replica.server.zone !== zone ? balance.zonePenalty : 1;
  return (expectedLatencyMs(replica, nowMs) + LATENCY_OFFSET_MS) * queueFactor * zoneFactor;
}
