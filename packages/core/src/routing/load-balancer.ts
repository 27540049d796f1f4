// Balances reads across replicas using the "power of two choices": draw two eligible replicas at random and use the one with the shorter expected wait. A replica is eligible if it is healthy and has replayed up to the read's floor (the minimum LSN that the read must see).
//
// Weights and zones adjust the draw, as do slow start (a new replica's share of reads ramps up gradually) and ejection (a failing or slow replica is excluded for a while).

import type { MemberId } from '../cluster/member.ts';
import { type ConsistencyLevel, EVENTUAL_CONSISTENCY } from './consistency-levels.ts';
import { type Floor, satisfiesFloor } from './floors.ts';
import { type BalancePolicy, expectedLatencyMs, type ReplicaState } from './replica-state.ts';
import type { RouterView } from './router-view.ts';

/**
 * Expected waits within this factor count as equal. Smaller differences are noise, and always preferring the slightly
 * faster replica would starve the others.
 */
const WAIT_TOLERANCE_FACTOR = 1.25;
/** Added to every latency so that differences of a fraction of a millisecond do not matter. */
const LATENCY_FLOOR_MS = 0.5;
/** The share of its normal reads that a new or readmitted replica gets at first. */
const INITIAL_SLOW_START_SHARE = 0.1;
/** A replica gets one trial read, which refreshes its latency estimate, after it has been idle for this many times that estimate. The idle time is clamped to `TRIAL_IDLE_LIMITS_MS`. Without trial reads, one slow response (a cold cache, a long report) would keep the replica idle for as long as the others can handle the load. */
const TRIAL_AFTER_LATENCIES = 50;
const TRIAL_AFTER_MS = { min: 100, max: 1_000 } as const;
/** Number of random draws before falling back to a linear scan of the candidates. */
const MAX_DRAWS = 6;

/** The inputs for picking a replica for one read. */
interface PickContext {
  readonly view: RouterView;
  readonly level: ConsistencyLevel;
  readonly floor: Floor;
  readonly nowMs: number;
  readonly random: () => number;
  /**
   * A random number drawn once per read. A replica in slow start is eligible only if its current share is at least this
   * value, so 0 makes all replicas eligible.
   */
  readonly slowStartDraw: number;
}

/**
 * Picks the replica for a read, or returns null if none can serve it.
 *
 * Weights determine how often a replica is drawn and how much load it can take. With zones, two replicas are drawn from the router's zone and a third from the other zones. The third one's wait is multiplied by `zonePenalty`, so it gets only the load that the local zone cannot handle.
 *
 * @param requiredReplicaId If set, no other replica is considered.
 * @param batchReplicaId A replica already drawn for other reads in the same batch. It is used without a draw if it can serve this read.
 */
export function pickReplica(
  view: RouterView,
  level: ConsistencyLevel,
  floor: Floor,
  onlyReplicaId: MemberId | null,
  nowMs: number,
  random: () => number,
  batchReplicaId: MemberId | null = null,
): ReplicaState | null {
  const context: PickContext = { view, level, floor, nowMs, random, slowStartDraw: random() };
  if (onlyReplicaId === null)
    return pickById(context, batchReplicaId) ?? pickAny(context) ?? pickAny({ ...context, slowStartDraw: 0 });
  return pickById({ ...context, slowStartDraw: 0 }, onlyReplicaId);
}

function pickById(context: PickContext, id: MemberId | null): ReplicaState | null {
  const replica = id === null ? undefined : context.view.byId.get(id);
  return replica !== undefined && canServe(context, replica) ? replica : null;
}

/** Returns any replica that could serve reads once it has caught up, or null if there is none. Delayed replicas do not count, because they stay behind on purpose. */
export function findUsableReplica(view: RouterView, nowMs: number): ReplicaState | null {
  const mayBecomeFresh = ({ server }: ReplicaState): boolean => server.applyDelayMs === undefined;
  return (
    view.candidates.find(
      candidate =>
        mayBecomeFresh(candidate) && isReplicaUsable(candidate, EVENTUAL_CONSISTENCY, nowMs, view.policy.balance),
    ) ?? null
  );
}

/** Picks a replica when all replicas are ejected. Of those that are fresh enough, it returns the one whose ejection ends first, or null if none is fresh enough. */
export function findLastResortReplica(
  view: RouterView,
  level: ConsistencyLevel,
  floor: Floor,
  nowMs: number,
): ReplicaState | null {
  let best: ReplicaState | null = null;
  for (const candidate of view.candidates) {
    if (best !== null && candidate.ejectedUntilMs >= best.ejectedUntilMs) continue;
    if (
      isReplicaUsable(candidate, level, nowMs, view.policy.balance, 'even-ejected') &&
      satisfiesFloor(candidate.position, floor, view.topology)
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
  policy: BalancePolicy,
  ejected: 'never-ejected' | 'even-ejected' = 'never-ejected',
): boolean {
  if (replica.replayPaused || replica.lagging || replica.server.weight <= 0) return false;
  // A delayed replica serves only `eventual` reads. The floor alone would not exclude it: a session that has not written yet has no floor, but still does not expect data that old.
  if (replica.server.applyDelayMs !== undefined && level.kind !== 'eventual') return false;
  if (nowMs < replica.ejectedUntilMs && ejected === 'never-ejected') return false;
  const sinceReportMs = nowMs - replica.observedAtMs;
  if (sinceReportMs > policy.maxSilenceMs) return false;
  // Replay may have stalled since the last report, so the report's age is added to the lag.
  return level.kind !== 'bounded' || replica.lagMs + Math.max(0, sinceReportMs) <= level.maxLagMs;
}

function pickAny(context: PickContext): ReplicaState | null {
  const { candidates, localCount } = context.view;
  const first = drawWeighted(context, 0, localCount, null);
  const second = first && localCount > 1 ? drawWeighted(context, 0, localCount, first) : null;
  const best = pickTrialCandidate(context, first, second) ?? pickShorterWait(context, first, second);
  return localCount === candidates.length
    ? best
    : pickShorterWait(context, best, drawWeighted(context, localCount, candidates.length, null));
}

function canServe({ view, level, floor, nowMs, slowStartDraw }: PickContext, replica: ReplicaState): boolean {
  if (
    !isReplicaUsable(replica, level, nowMs, view.policy.balance) ||
    !satisfiesFloor(replica.position, floor, view.topology)
  )
    return false;
  const sinceMs = nowMs - replica.admittedAtMs;
  const { slowStartMs } = view.policy.balance;
  return sinceMs >= slowStartMs || slowStartDraw <= Math.max(INITIAL_SLOW_START_SHARE, sinceMs / slowStartMs);
}

/**
 * Draws an eligible replica from `candidates[from..to)` in proportion to its weight. Returns null if none is eligible.
 */
function drawWeighted(
  context: PickContext,
  from: number,
  to: number,
  except: ReplicaState | null,
): ReplicaState | null {
  const { view, random } = context;
  const { candidates, maxWeight } = view;
  const count = to - from;
  if (count <= 0) return null;
  for (let i = 0; i < MAX_DRAWS; i++) {
    const candidate = candidates[from + Math.floor(random() * count)] as ReplicaState;
    if (candidate === except || !canServe(context, candidate)) continue;
    const { weight } = candidate.server;
    // Rejection sampling. A replica with the maximum weight is always accepted, which saves a random number in the
    // usual case of equal weights.
    if (weight >= maxWeight || random() * maxWeight < weight) return candidate;
  }
  const start = Math.floor(random() * count);
  for (let i = 0; i < count; i++) {
    const candidate = candidates[from + ((start + i) % count)] as ReplicaState;
    if (candidate !== except && canServe(context, candidate)) return candidate;
  }
  return null;
}

/**
 * Returns whichever of the two candidates has been idle long enough to be due for a trial read, or null if neither has.
 */
function pickTrialCandidate(
  { nowMs }: PickContext,
  first: ReplicaState | null,
  second: ReplicaState | null,
): ReplicaState | null {
  if (first === null || second === null) return null;
  const due = isTrialDue(first, nowMs) ? first : isTrialDue(second, nowMs) ? second : null;
  // Record the trial when it is picked rather than when it completes. The response may take long, and the replica should get only one trial read in the meantime.
  if (due) due.triedAtMs = nowMs;
  return due;
}

function isTrialDue(replica: ReplicaState, nowMs: number): boolean {
  if (replica.inFlight > 0) return false;
  const trialAfterMs = Math.min(
    Math.max(replica.latencyMs * TRIAL_AFTER_LATENCIES, TRIAL_AFTER_MS.min),
    TRIAL_AFTER_MS.max,
  );
  return nowMs - Math.max(replica.lastFinishAtMs, replica.triedAtMs) >= trialAfterMs;
}

function pickShorterWait(
  context: PickContext,
  first: ReplicaState | null,
  second: ReplicaState | null,
): ReplicaState | null {
  if (first === null || second === null) return first ?? second;
  return expectedWait(context, second) * WAIT_TOLERANCE_FACTOR < expectedWait(context, first) ? second : first;
}

/**
 * Estimates how long a statement sent now would take, in milliseconds. The estimate is only good for ranking
 * candidates.
 */
function expectedWait({ view, nowMs }: PickContext, replica: ReplicaState): number {
  const { balance, zone } = view.policy;
  const queue = 1 + (replica.inFlight * view.maxWeight) / replica.server.weight;
  const zoneFactor = zone !== null && replica.server.zone !== zone ? balance.zonePenalty : 1;
  return (expectedLatencyMs(replica, nowMs) + LATENCY_FLOOR_MS) * queue * zoneFactor;
}
