// The reasons for a routing decision, and their user-facing descriptions.

/**
 * Why a statement was routed the way it was. Shown by `SHOW understudy.last_route`, in metrics and by `understudy
 * explain`.
 */
export type RouteReason =
  | 'write'
  | 'asked-for-primary'
  | 'fresh-replica'
  | 'shared-read'
  | 'last-resort'
  | 'no-replica'
  | 'replicas-stale'
  | 'floor-unknown'
  | 'primary-unconfirmed'
  | 'primary-draining'
  | 'primary-absent'
  | 'standby-cluster'
  | 'standby-level';

const DESCRIPTIONS: Readonly<Record<RouteReason, string>> = {
  write: 'needs the primary',
  'asked-for-primary': 'a read that the application sent to the primary',
  'fresh-replica': 'a read, on the replica that is fresh enough and should answer first',
  'shared-read': 'a read, on the primary, which takes its share of the reads (readsOnPrimary: share)',
  'last-resort': 'a read, on a replica with recent failures, because there is no other',
  'no-replica':
    'a read, but no replica is available: none is running, or all have failed, are paused, lag or do not respond',
  'replicas-stale': 'a read, but no replica has replayed enough yet',
  'floor-unknown': 'a read that waits for the current WAL position of the primary',
  'primary-unconfirmed': 'waits until the replicas have confirmed the new primary',
  'primary-draining': 'waits for the switchover to end',
  'primary-absent': 'waits for a primary to be elected',
  'standby-cluster': 'needs the primary, but this is a standby cluster: the primary is in its source',
  'standby-level':
    'a read that must see the newest commits, but this is a standby cluster: they are made in its source',
};

/** Returns the user-facing description of a reason. */
export function describeRouteReason(reason: RouteReason): string {
  return DESCRIPTIONS[reason];
}

/**
 * An alternative description of the reason `asked-for-primary`, for a client that forced the route with the
 * `understudy.route` setting.
 */
export const FORCED_PRIMARY_ROUTE_DESCRIPTION = 'understudy.route = primary';

const REASON_BY_DESCRIPTION: ReadonlyMap<string, RouteReason> = new Map<string, RouteReason>([
  ...Object.entries(DESCRIPTIONS).map(([reason, description]) => [description, reason as RouteReason] as const),
  [FORCED_PRIMARY_ROUTE_DESCRIPTION, 'asked-for-primary'],
]);

/**
 * The inverse of {@link describeRouteReason}. The router also uses descriptions that are not listed here, such as `in a
 * transaction` or a statement's classification. Each of those explains why a statement needs the primary, so an
 * unlisted description maps to `write`.
 */
export function parseRouteReason(description: string): RouteReason {
  return REASON_BY_DESCRIPTION.get(description) ?? 'write';
}
