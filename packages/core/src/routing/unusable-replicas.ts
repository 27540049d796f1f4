// Finds the replicas that are part of the topology, but have long been unable to serve reads.

import { isStalling, type LoadBalancingPolicy, type ReplicaState } from './replica-state.ts';

/** An idle primary may leave its last records unsent for 15 s and one sleep of the background writer (bgwriter.c). */
const ALARM_AFTER_MS = 30_000;
/** After an ejection, it takes a few reads to see that the replica still fails. */
const RETRIAL_MS = 10_000;

/** Tracks since when each replica has been unusable. Times are on the router's monotonic clock. */
export class UnusableReplicas {
  readonly #sinceMs = new WeakMap<ReplicaState, number>();

  /**
   * Returns the cause if every call for 30 s has found one, and otherwise null.
   *
   * @param isBehind True if the replica lags too much for a read at the default consistency level.
   */
  check(replica: ReplicaState, isBehind: boolean, policy: LoadBalancingPolicy, nowMs: number): string | null {
    const cause = findCause(replica, isBehind, policy, nowMs);
    const sinceMs = this.#sinceMs.get(replica) ?? nowMs;
    if (cause === null) this.#sinceMs.delete(replica);
    else this.#sinceMs.set(replica, sinceMs);
    return nowMs - sinceMs >= ALARM_AFTER_MS ? cause : null;
  }
}

function findCause(
  replica: ReplicaState,
  isBehind: boolean,
  policy: LoadBalancingPolicy,
  nowMs: number,
): string | null {
  if (replica.server.weight <= 0 || replica.server.applyDelayMs !== undefined) return null;
  if (nowMs - replica.observedAtMs > policy.maxSilenceMs) return 'it does not answer the router';
  if (replica.replayPaused) return 'its replay is paused';
  if (replica.exceedsLagLimit || isBehind) return 'its replay stays behind the primary';
  const fails = isStalling(replica, nowMs) || nowMs < replica.ejectedUntilMs + RETRIAL_MS;
  return fails ? 'its connections fail, or its reads hang' : null;
}
