// The timeouts and limits that govern failure detection and failover, with their defaults.

/** Failover timings and limits. Durations are in milliseconds and measured on a monotonic clock. */
export interface FailoverConfig {
  /** Interval between a member's reports. */
  readonly heartbeatMs: number;
  /**
   * A member that has not reported for this long is suspected to be dead. If the suspected member is the primary, any
   * replica that is still streaming from the primary vetoes the failover.
   */
  readonly leaseMs: number;
  /**
   * A server that has not responded to a new connection for this long counts as hung. A server that is suspended by a
   * signal (SIGSTOP) counts as hung after an eighth of this time.
   */
  readonly hangTimeoutMs: number;
  /** A replica vetoes a failover if its walreceiver has received a message from the primary within this time. */
  readonly streamVetoMs: number;
  /** A replica that is absent for longer than this is removed from the set of synchronous standbys. */
  readonly replicaTimeoutMs: number;
  /**
   * How long the others wait for the agent of a failed primary to step down, and for missing votes. A start or a
   * promotion is given up after ten times as long without progress.
   */
  readonly electionTimeoutMs: number;
  /** How long a switchover waits for open transactions to finish. */
  readonly drainTimeoutMs: number;
  /**
   * Cooldown after an automatic failover. During the cooldown, the new primary is replaced automatically only if it
   * stops responding.
   */
  readonly flapBlockMs: number;
  /** Number of failed repair attempts (rewind, clone) after which an alarm is raised. */
  readonly repairAttempts: number;
}

export const DEFAULT_FAILOVER_CONFIG: FailoverConfig = {
  heartbeatMs: 250,
  leaseMs: 1000,
  hangTimeoutMs: 1500,
  streamVetoMs: 1500,
  replicaTimeoutMs: 5000,
  electionTimeoutMs: 3000,
  drainTimeoutMs: 5000,
  flapBlockMs: 60_000,
  repairAttempts: 5,
};

export type FailoverProfile = 'fast' | 'tolerant';

/**
 * The timings by which a profile differs from `DEFAULT_FAILOVER_CONFIG`. They only concern a member that cannot be
 * reached, so a crashed PostgreSQL is replaced equally fast in both. docs/failover.md has measurements.
 */
export const FAILOVER_PROFILES: Readonly<Record<FailoverProfile, Partial<FailoverConfig>>> = {
  fast: {},
  tolerant: { leaseMs: 8000, streamVetoMs: 4000, replicaTimeoutMs: 10_000 },
};
