// The router's state for each replica: replay position, lag, load, latency and health. The load balancer reads this
// state. The functions here update the state, and eject (temporarily exclude) replicas that fail or whose reads stall.

import { backoffMs } from '../cluster/index.ts';
import { lagBytes } from '../cluster/lsn.ts';
import { type TimelinePosition } from './floors.ts';
import { createProbeCounters, type ProbeCounters, recordProbeAnswered } from './probes.ts';
import type { ReplayProgress } from './replay-rate.ts';
import type { RoutableServer } from './topology.ts';

/** Load-balancing limits and tuning. Times are in milliseconds. */
export interface LoadBalancingPolicy {
  /**
   * A replica whose lag exceeds `maxLagMs` or `maxLagBytes` takes no reads; null means no limit. To avoid flapping, the
   * replica is readmitted only when its lag has dropped to half the limit.
   */
  readonly maxLagMs: number | null;
  readonly maxLagBytes: number | null;
  /** A replica that has not reported its position for this long takes no reads. */
  readonly maxSilenceMs: number;
  /** How long a new or readmitted replica takes to ramp up to its full share of reads. */
  readonly slowStartMs: number;
  /** Number of consecutive failures after which a replica is ejected. */
  readonly ejectAfterFailures: number;
  /** Duration of the first ejection. It doubles with each further ejection, up to `maxEjectionMs`. */
  readonly ejectionMs: number;
  readonly maxEjectionMs: number;

  /** Multiplier for the expected wait on a replica in another zone. 1 disables zone preference. */
  readonly zonePenalty: number;
}

export const DEFAULT_LOAD_BALANCING_POLICY: LoadBalancingPolicy = {
  maxLagMs: null,
  maxLagBytes: null,
  maxSilenceMs: 1_500,
  slowStartMs: 5_000,
  ejectAfterFailures: 3,
  ejectionMs: 1_000,
  maxEjectionMs: 30_000,

  zonePenalty: 3,
};

/**
 * The router's state for one replica. It is mutated in place because it is updated twice per statement, and copying it
 * would be the router's largest source of garbage. Times are on the router's monotonic clock.
 */
export interface ReplicaState {
  server: RoutableServer;
  /** The last reported replay position. The actual position can only be further ahead. */
  position: TimelinePosition;
  /** The last reported lag behind the primary. */
  lagMs: number;
  lagBytes: number;
  /** Null unless the replica is behind a position that a read has needed. */
  replayProgress: ReplayProgress | null;
  /** When the last probe result arrived, or -Infinity before the first. */
  observedAtMs: number;
  /** True if an operator paused replay or the server is being cloned. The replica then takes no reads. */
  replayPaused: boolean;
  /** True if the lag exceeds `maxLagMs` or `maxLagBytes`. */
  exceedsLagLimit: boolean;
  /** Counts the probes (queries for the replay position) sent to this replica. */
  readonly probes: ProbeCounters;
  /** Number of statements sent and not yet answered. */
  inFlight: number;
  /**
   * Moving average of recent response times. During the first {@link WARMUP_RESPONSES} responses, the value is the
   * shortest response time instead. Before the first response, the value is 0.
   */
  latencyMs: number;
  /** Number of responses from which `latencyMs` was computed, capped at {@link WARMUP_RESPONSES}. */
  responseCount: number;
  lastResponseAtMs: number;
  /** When `inFlight` last rose above 0. */
  busySinceMs: number;
  /** See {@link recordStall}. */
  stallCount: number;
  stallsExpireAtMs: number;
  /** When the replica was last chosen for a read. One that has had none for a while gets a trial read. */
  lastChosenAtMs: number;
  consecutiveFailures: number;
  /** The replica takes no reads before this time. */
  ejectedUntilMs: number;
  consecutiveEjections: number;
  /** When the replica began to take reads. Its share ramps up from this time over `slowStartMs`. */
  admittedAtMs: number;
}

/** The result of one probe of a replica. */
export interface ReplicaProbeResult {
  readonly position: TimelinePosition;
  /** The primary's insert position at about the same time. */
  readonly primaryLsn: bigint;
  readonly lagMs: number;
  readonly replayPaused: boolean;
  /** ID of the probe that produced this result. */
  readonly probeId: number;
}

/**
 * Creates the state for a replica. Pass `warm` for a replica that was already in the cluster when the router started;
 * it gets its full share of reads at once. With `slow`, the share ramps up over `slowStartMs`.
 */
export function createReplicaState(server: RoutableServer, nowMs: number, startMode: 'warm' | 'slow'): ReplicaState {
  return {
    server,
    position: { timeline: 0, lsn: 0n },
    lagMs: 0,
    lagBytes: 0,
    replayProgress: null,
    observedAtMs: Number.NEGATIVE_INFINITY,
    replayPaused: false,
    exceedsLagLimit: false,
    probes: createProbeCounters(),
    inFlight: 0,
    latencyMs: 0,
    responseCount: 0,
    lastResponseAtMs: nowMs,
    busySinceMs: nowMs,
    stallCount: 0,
    stallsExpireAtMs: Number.NEGATIVE_INFINITY,
    lastChosenAtMs: Number.NEGATIVE_INFINITY,
    consecutiveFailures: 0,
    ejectedUntilMs: Number.NEGATIVE_INFINITY,
    consecutiveEjections: 0,
    admittedAtMs: startMode === 'warm' ? Number.NEGATIVE_INFINITY : nowMs,
  };
}

/**
 * Updates a replica's position and lag from a probe result. A replica that stops being paused or lagging goes through
 * slow start again.
 */
export function recordProbeResult(
  replica: ReplicaState,
  result: ReplicaProbeResult,
  nowMs: number,
  policy: LoadBalancingPolicy,
): void {
  const wasExcluded = replica.replayPaused || replica.exceedsLagLimit;
  replica.position = result.position;
  replica.lagMs = result.lagMs;
  replica.lagBytes = lagBytes(result.primaryLsn, result.position.lsn);
  replica.observedAtMs = nowMs;
  replica.replayPaused = result.replayPaused;
  replica.exceedsLagLimit = isLagging(replica, policy);
  recordProbeAnswered(replica.probes, result.probeId);
  if (wasExcluded && !replica.replayPaused && !replica.exceedsLagLimit) replica.admittedAtMs = nowMs;
}

function isLagging(replica: ReplicaState, policy: LoadBalancingPolicy): boolean {
  const limitFactor = replica.exceedsLagLimit ? 0.5 : 1;
  const exceedsTimeLimit = policy.maxLagMs !== null && replica.lagMs > policy.maxLagMs * limitFactor;
  const exceedsByteLimit = policy.maxLagBytes !== null && replica.lagBytes > policy.maxLagBytes * limitFactor;
  return exceedsTimeLimit || exceedsByteLimit;
}

/** Records that a read goes to the replica, so that no trial read follows while this one waits for a connection. */
export function recordChoice(replica: ReplicaState, nowMs: number): void {
  replica.lastChosenAtMs = nowMs;
}

/** Records that a statement was sent to the replica. */
export function recordRequestStart(replica: ReplicaState, nowMs: number): void {
  if (replica.inFlight++ === 0) replica.busySinceMs = nowMs;
}

/**
 * The minimum weights of the newest response in the moving average. They apply when responses arrive close together. A
 * faster-than-average response weighs more than a slower one, because a fast response is better evidence: a slow server
 * never responds quickly, but a fast server is sometimes slow (a long statement, a cold cache).
 */
const SLOW_RESPONSE_WEIGHT = 0.1;
const FAST_RESPONSE_WEIGHT = 0.5;
/**
 * The latency estimate halves after this long without a response, so a replica that was slow once is eventually tried
 * and measured again.
 */
const LATENCY_HALF_LIFE_MS = 5_000;

/**
 * {@link expectedLatencyMs} treats the latency as unknown until this many responses have arrived. The first responses
 * are slow, because they come over new connections and from cold caches. An estimate based on those responses would
 * keep the replica idle for as long as the other replicas can handle the load.
 */
const WARMUP_RESPONSES = 4;

/**
 * Returns the replica's expected latency, or 0 if it is not known yet. It is at least the time for which the replica
 * has had statements and answered none, so that a silent replica looks slower and slower.
 */
export function expectedLatencyMs(replica: ReplicaState, nowMs: number): number {
  const silenceMs = replica.inFlight === 0 ? 0 : nowMs - Math.max(replica.lastResponseAtMs, replica.busySinceMs);
  if (replica.responseCount < WARMUP_RESPONSES) return silenceMs;
  return Math.max(silenceMs, replica.latencyMs * latencyDecayFactor(nowMs - replica.lastResponseAtMs));
}

/** Returns the weight, from 0 to 1, that the latency estimate retains after `idleMs` without a response. */
function latencyDecayFactor(idleMs: number): number {
  return idleMs < 50 ? 1 : 2 ** (-idleMs / LATENCY_HALF_LIFE_MS);
}

/**
 * Records a response. An SQL error counts as a response too, because the error shows that the server works. `latencyMs`
 * is the time from sending the statement to the end of the response.
 */
export function recordRequestFinish(replica: ReplicaState, latencyMs: number, nowMs: number): void {
  if (replica.inFlight > 0) replica.inFlight--;
  if (replica.responseCount < WARMUP_RESPONSES) {
    replica.latencyMs = replica.responseCount === 0 ? latencyMs : Math.min(replica.latencyMs, latencyMs);
    replica.responseCount++;
  } else updateLatencyAverage(replica, latencyMs, nowMs);
  replica.lastResponseAtMs = nowMs;
  replica.consecutiveFailures = 0;
  replica.consecutiveEjections = 0;
}

function updateLatencyAverage(replica: ReplicaState, latencyMs: number, nowMs: number): void {
  const minWeight = latencyMs < replica.latencyMs ? FAST_RESPONSE_WEIGHT : SLOW_RESPONSE_WEIGHT;
  const weight = Math.max(minWeight, 1 - latencyDecayFactor(nowMs - replica.lastResponseAtMs));
  replica.latencyMs += (latencyMs - replica.latencyMs) * weight;
}

/**
 * Records that the client cancelled a statement or disconnected before the response. This does not affect the replica's
 * health or latency.
 */
export function recordRequestAbandonedByClient(replica: ReplicaState): void {
  if (replica.inFlight > 0) replica.inFlight--;
}

/**
 * Records that a connection to the replica broke, could not be opened or timed out, and ejects the replica after too
 * many consecutive failures. Pass `started` if the statement was counted by {@link recordRequestStart}.
 */
export function recordReplicaFailure(
  replica: ReplicaState,
  requestState: 'started' | 'not-started',
  nowMs: number,
  policy: LoadBalancingPolicy,
): void {
  if (requestState === 'started' && replica.inFlight > 0) replica.inFlight--;
  replica.consecutiveFailures++;
  if (replica.consecutiveFailures >= policy.ejectAfterFailures && nowMs >= replica.ejectedUntilMs)
    eject(replica, nowMs, policy);
}

function eject(replica: ReplicaState, nowMs: number, policy: LoadBalancingPolicy): void {
  const durationMs = backoffMs(replica.consecutiveEjections, policy.ejectionMs, policy.maxEjectionMs);
  replica.consecutiveEjections++;
  replica.consecutiveFailures = 0;
  replica.ejectedUntilMs = nowMs + durationMs;
  replica.admittedAtMs = nowMs + durationMs;
}

/** Keeps reads off a replica whose replay waits for a lock, because they could queue behind that wait. */
export function recordBlockedReplay(replica: ReplicaState, nowMs: number, policy: LoadBalancingPolicy): void {
  replica.ejectedUntilMs = Math.max(replica.ejectedUntilMs, nowMs + policy.ejectionMs);
}

/** Records that the router has taken a read off the replica after `waitedMs` without a response. */
export function recordOverdueRead(replica: ReplicaState, waitedMs: number, nowMs: number): void {
  replica.latencyMs = Math.max(replica.latencyMs, waitedMs);
  replica.responseCount = WARMUP_RESPONSES;
  replica.lastResponseAtMs = nowMs;
}

/** One stall may be a coincidence, such as a lock that was released at that moment. */
const STALLS_BEFORE_EJECTION = 2;
/** Stalls are forgotten when the replica has taken reads for this long without another. */
const STALL_MEMORY_MS = 15_000;

/**
 * Records that a read which was overdue on the replica has completed quickly on another server. The replica's other
 * responses do not outweigh that: with a failing disk, reads of cached pages still succeed.
 */
export function recordStall(replica: ReplicaState, nowMs: number, policy: LoadBalancingPolicy): void {
  if (nowMs < replica.ejectedUntilMs) return;
  replica.stallCount = nowMs < replica.stallsExpireAtMs ? replica.stallCount + 1 : 1;
  if (replica.stallCount >= STALLS_BEFORE_EJECTION) {
    replica.consecutiveEjections = replica.stallCount;
    eject(replica, nowMs, policy);
  }
  replica.stallsExpireAtMs = Math.max(nowMs, replica.ejectedUntilMs) + STALL_MEMORY_MS;
}

/** True from a replica's ejection for stalled reads until it has served reads for a while. */
export const isStalling = ({ stallCount, stallsExpireAtMs }: ReplicaState, nowMs: number): boolean =>
  stallCount >= STALLS_BEFORE_EJECTION && nowMs < stallsExpireAtMs;
