// The timeouts and limits that govern failure detection and failover, with their defaults.

import { DEFAULT_SETTINGS, type Settings } from './settings.ts';

/** Failover timings and limits; see the table of settings. Durations are in milliseconds, on a monotonic clock. */
export type FailoverConfig = Omit<Settings['failover'], 'profile'>;

export const DEFAULT_FAILOVER_CONFIG: FailoverConfig = DEFAULT_SETTINGS.failover;

export type FailoverProfile = 'fast' | 'tolerant';

/**
 * The timings by which a profile differs from `DEFAULT_FAILOVER_CONFIG`. They only concern a member that cannot be
 * reached, so a crashed PostgreSQL is replaced equally fast in both. docs/failover.md has measurements.
 */
export const FAILOVER_PROFILES: Readonly<Record<FailoverProfile, Partial<FailoverConfig>>> = {
  fast: {},
  tolerant: { leaseMs: 8000, streamVetoMs: 4000, replicaTimeoutMs: 10_000 },
};
