// The consistency levels that a read can request.

/**
 * How fresh a read must be.
 *
 * - `eventual`: any replica may serve it.
 * - `bounded`: the replica may lag by at most `maxLagMs`.
 * - `session`: the read sees everything that its session wrote, read or received through a token (read-your-writes and
 *   monotonic reads).
 * - `strong`: like `session`, plus every commit that this router acknowledged to any client before the read began.
 */
export type ConsistencyLevel =
  | { readonly kind: 'eventual' }
  | { readonly kind: 'bounded'; readonly maxLagMs: number }
  | { readonly kind: 'session' }
  | { readonly kind: 'strong' };

export const EVENTUAL_CONSISTENCY: ConsistencyLevel = { kind: 'eventual' };
export const SESSION_CONSISTENCY: ConsistencyLevel = { kind: 'session' };
export const STRONG_CONSISTENCY: ConsistencyLevel = { kind: 'strong' };
