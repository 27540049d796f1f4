// Balances reads across replicas using the "power of two choices": draw two eligible replicas at random and use the one with the shorter expected wait. Weights, zones, slow start and ejection adjust the draw.

import type { MemberId } from '../cluster/member.ts';
import { type Floor, satisfies } from './floors.ts';
import { type ConsistencyLevel, EVENTUAL } from './levels.ts';
import { type BalancePolicy, expectedLatencyMs, type ReplicaState } from './replica.ts';
import type { RouterView } from './view.ts';

/** Expected waits within this factor count as equal. Smaller differences are noise, and always preferring the slightly faster replica would starve the others. */
const INDIFFERENCE = 1.25;
/** Added to every latency so that differences of a fraction of a millisecond do not matter. */
const LATENCY_FLOOR_MS = 0.5;
/** The share of its normal reads that a new or readmitted replica gets at first. */
const FIRST_SHARE = 0.1;
/** A replica that has been idle for this many times its latency, clamped to `TRIAL_AFTER_MS`, gets one trial read to refresh the estimate. Otherwise one slow response (a cold cache, a long report) would keep it idle for as long as the others can handle the load. */
const TRIAL_AFTER_LATENCIES = 50;
const TRIAL_AFTER_MS = { least: 100, most: 1_000 } as const;
/** Number of random draws before falling back to a linear scan of the candidates. */
const MAX_DRAWS = 6;

/** The inputs for picking a replica for one read. */
interface Search {
  readonly view: RouterView;
  readonly level: ConsistencyLevel;
  readonly floor: Floor;
  readonly nowMs: number;
  readonly random: () => number;
  /** A random number drawn once per read. A replica in slow start is eligible only if its current share is at least this value, so 0 makes all replicas eligible. */
  readonly slowStartLot: number;
}

/**
 * Picks the replica for a read, or returns null if none can serve it.
 *
 * Weights determine how often a replica is drawn and how much load it can take. With zones, two replicas are drawn from the router's zone and a third from the other zones. The third one's wait is multiplied by `zonePenalty`, so it gets only the load that the local zone cannot handle.
 * @param onlyReplicaId If set, no other replica is considered.
 * @param batchReplicaId A replica already drawn for other reads in the same batch. It is used without a draw if it can serve this read.
 */
export function pickReplica(
  view: RouterView,
  level: ConsistencyLevel,
  floor: Floor,
  only: MemberId | null,
  nowMs: number,
  random: () => number,
  joins: MemberId | null = null,
): ReplicaState | null {
  const search: Search = { view, level, floor, nowMs, random, slowStartLot: random() };
  if (only === null) return named(search, joins) ?? pickAny(search) ?? pickAny({ ...search, slowStartLot: 0 });
  return named({ ...search, slowStartLot: 0 }, only);
}

function named(search: Search, id: MemberId | null): ReplicaState | null {
  const replica = id === null ? undefined : search.view.byId.get(id);
  return replica !== undefined && maySend(search, replica) ? replica : null;
}

/** Returns any replica that is usable apart from its freshness and is able to catch up (not a delayed replica), or null if there is none. */
export function findUsable(view: RouterView, nowMs: number): ReplicaState | null {
  const mayBecomeFresh = ({ server }: ReplicaState): boolean => server.applyDelayMs === undefined;
  return view.candidates.find(each => mayBecomeFresh(each) && isUsable(each, EVENTUAL, nowMs, view.policy.balance)) ?? null;
}

/** Picks a replica when all are ejected: the fresh enough one whose ejection ends first. Returns null if there is none. */
export function findLastResort(view: RouterView, level: ConsistencyLevel, floor: Floor, nowMs: number): ReplicaState | null {
  let best: ReplicaState | null = null;
  for (const candidate of view.candidates) {
    if (best !== null && candidate.ejectedUntilMs >= best.ejectedUntilMs) continue;
    if (isUsable(candidate, level, nowMs, view.policy.balance, 'even-ejected') && satisfies(candidate.position, floor, view.topology))
      best = candidate;
  }
  return best;
}

/** Returns true if the replica may take reads at this consistency level, without checking its position against a floor. */
export function isUsable(
  replica: ReplicaState,
  level: ConsistencyLevel,
  nowMs: number,
  policy: BalancePolicy,
  ejected: 'never-ejected' | 'even-ejected' = 'never-ejected',
): boolean {
  if (replica.replayPaused || replica.lagging || replica.server.weight <= 0) return false;
  // A session that has not written has no floor to exclude a delayed replica, but would still not expect its old data.
  if (replica.server.applyDelayMs !== undefined && level.kind !== 'eventual') return false;
  if (nowMs < replica.ejectedUntilMs && ejected === 'never-ejected') return false;
  const silentMs = nowMs - replica.observedAtMs;
  if (silentMs > policy.maxSilenceMs) return false;
  // Replay may have stalled since the last report, so the report's age is added to the lag.
  return level.kind !== 'bounded' || replica.lagMs + Math.max(0, silentMs) <= level.maxLagMs;
}

function pickAny(search: Search): ReplicaState | null {
  const { candidates, localCount } = search.view;
  const first = draw(search, 0, localCount, null);
  const second = first && localCount > 1 ? draw(search, 0, localCount, first) : null;
  const best = tried(search, first, second) ?? shorter(search, first, second);
  return localCount === candidates.length ? best : shorter(search, best, draw(search, localCount, candidates.length, null));
}

function maySend({ view, level, floor, nowMs, slowStartLot }: Search, replica: ReplicaState): boolean {
  if (!isUsable(replica, level, nowMs, view.policy.balance) || !satisfies(replica.position, floor, view.topology)) return false;
  const sinceMs = nowMs - replica.admittedAtMs;
  const { slowStartMs } = view.policy.balance;
  return sinceMs >= slowStartMs || slowStartLot <= Math.max(FIRST_SHARE, sinceMs / slowStartMs);
}

/** Draws an eligible replica from `candidates[from..to)` in proportion to its weight. Returns null if none is eligible. */
function draw(search: Search, from: number, to: number, except: ReplicaState | null): ReplicaState | null {
  const { view, random } = search;
  const { candidates, heaviest } = view;
  const count = to - from;
  if (count <= 0) return null;
  for (let i = 0; i < MAX_DRAWS; i++) {
    const candidate = candidates[from + Math.floor(random() * count)] as ReplicaState;
    if (candidate === except || !maySend(search, candidate)) continue;
    const { weight } = candidate.server;
    // Rejection sampling. A replica with the maximum weight is always accepted, which saves a random number in the usual case of equal weights.
    if (weight >= heaviest || random() * heaviest < weight) return candidate;
  }
  const start = Math.floor(random() * count);
  for (let i = 0; i < count; i++) {
    const candidate = candidates[from + ((start + i) % count)] as ReplicaState;
    if (candidate !== except && maySend(search, candidate)) return candidate;
  }
  return null;
}

/** Returns whichever of the two candidates has been idle long enough to be due for a trial read, or null if neither has. */
function tried({ nowMs }: Search, first: ReplicaState | null, second: ReplicaState | null): ReplicaState | null {
  if (first === null || second === null) return null;
  const due = isDue(first, nowMs) ? first : isDue(second, nowMs) ? second : null;
  // Record the trial now: the response may take long, and one trial read at a time is enough.
  if (due) due.triedAtMs = nowMs;
  return due;
}

function isDue(replica: ReplicaState, nowMs: number): boolean {
  if (replica.inFlight > 0) return false;
  const patienceMs = Math.min(Math.max(replica.latencyMs * TRIAL_AFTER_LATENCIES, TRIAL_AFTER_MS.least), TRIAL_AFTER_MS.most);
  return nowMs - Math.max(replica.lastFinishAtMs, replica.triedAtMs) >= patienceMs;
}

function shorter(search: Search, first: ReplicaState | null, second: ReplicaState | null): ReplicaState | null {
  if (first === null || second === null) return first ?? second;
  return expectedWait(search, second) * INDIFFERENCE < expectedWait(search, first) ? second : first;
}

/** Estimates how long a statement sent now would take, in milliseconds. The estimate is only good for ranking candidates. */
function expectedWait({ view, nowMs }: Search, replica: ReplicaState): number {
  const { balance, zone } = view.policy;
  const queue = 1 + (replica.inFlight * view.heaviest) / replica.server.weight;
  const away = zone !== null && replica.server.zone !== zone ? balance.zonePenalty : 1;
  return (expectedLatencyMs(replica, nowMs) + LATENCY_FLOOR_MS) * queue * away;
}
