// Decides which waiting client gets the next connection to a server, and which idle connections are closed for it.

/** A number of connections that a group of pools may have: those of the server, a role, a database or one pool. */
export interface ConnectionLimit {
  readonly max: number;
  /** The connections that are open or being opened. */
  readonly used: number;
  /** Of those, the ones that are checked out for reads that have fallen back to the primary. */
  readonly fallbackReads: number;
  /** True if a privileged role may exceed `max` by its reserved slots. */
  readonly allowsReservedSlots: boolean;
}

export interface AllocationPool {
  /** The limits that each connection counts against. The first is the pool's own, and the last the server's. */
  readonly limits: readonly ConnectionLimit[];
}

export interface IdleConnection<Connection> {
  readonly pool: AllocationPool;
  readonly connection: Connection;
}

/** The first waiter of one queue. A pool has one queue for fallback reads, and one for everything else. */
export interface ConnectionDemand<Connection> {
  readonly pool: AllocationPool;
  /** The time since this waiter arrived or its queue was last served, whichever is shorter. */
  readonly unservedMs: number;
  readonly isFallbackRead: boolean;
  /** False while the pool must not open a connection, for example because the server has just refused one. */
  readonly mayOpen: boolean;
  readonly reservedSlots: number;
  /** Returns true if the waiter can use this idle connection of its pool. */
  readonly accepts: (connection: Connection) => boolean;
}

export type Allocation<Demand, Connection> =
  | { readonly kind: 'reuse'; readonly demand: Demand; readonly connection: Connection }
  /** Close the `replaced` connections, and then open one. */
  | { readonly kind: 'open'; readonly demand: Demand; readonly replaced: readonly Connection[] };

/** A queue that has not been served for this long takes a connection even from a pool that has waiters too. */
export const OVERDUE_AFTER_MS = 250;
/** After this long, room is kept free for a queue that needs it under several limits at once. */
export const STARVING_AFTER_MS = 1_000;
/** The part of each limit that fallback reads may use. The rest remains for writes. */
const FALLBACK_READ_SHARE = 0.8;

/** Returns true if the limit allows another fallback read, when their share is raised by `extra`. */
export const hasRoomForRead = (limit: ConnectionLimit, extra = 0): boolean =>
  limit.fallbackReads < Math.max(1, Math.floor(limit.max * FALLBACK_READ_SHARE)) + extra;

const getExtraSlots = ({ allowsReservedSlots }: ConnectionLimit, reservedSlots: number): number =>
  allowsReservedSlots ? reservedSlots : 0;
const getSize = ({ limits }: AllocationPool): number => limits[0]!.used;

/**
 * Returns the next step, or null if no waiter can be served. The caller performs it and asks again.
 *
 * Queues take turns, so the length of one does not delay the others. But replacing a connection costs the server a
 * process. A pool therefore keeps a connection for its own waiters, unless the other pool is smaller or overdue.
 *
 * @param idle The idle connections of all pools of the server, the least recently used first.
 */
export function allocateConnection<Connection, Demand extends ConnectionDemand<Connection>>(
  demands: readonly Demand[],
  idle: readonly IdleConnection<Connection>[],
): Allocation<Demand, Connection> | null {
  const sorted = demands.toSorted((a, b) => b.unservedMs - a.unservedMs);
  const inTurn = sorted.filter(each => isWithinReadShare(each) && !mustLeaveRoom(each, sorted[0]!, idle));
  const reusable = inTurn.map(({ pool, accepts }) =>
    idle.findLast(each => each.pool === pool && accepts(each.connection)),
  );
  const wanted = new Set(reusable.filter(each => each !== undefined));
  const unwanted = idle.filter(each => !wanted.has(each));
  for (const [index, demand] of inTurn.entries()) {
    const own = reusable[index];
    if (own !== undefined) return { kind: 'reuse', demand, connection: own.connection };
    if (!demand.mayOpen) continue;
    const contested = [...wanted].filter(
      ({ pool }) => demand.unservedMs >= OVERDUE_AFTER_MS || getSize(pool) > getSize(demand.pool) + 1,
    );
    const replaced = findConnectionsToReplace(demand, [...unwanted, ...contested]);
    if (replaced !== null) return { kind: 'open', demand, replaced };
  }
  return null;
}

const isWithinReadShare = ({ isFallbackRead, pool, reservedSlots }: ConnectionDemand<never>): boolean =>
  !isFallbackRead || pool.limits.every(limit => hasRoomForRead(limit, getExtraSlots(limit, reservedSlots)));

/** Returns true if `demand` must wait, because it would take the last room that the starving `oldest` needs too. */
function mustLeaveRoom(
  demand: ConnectionDemand<never>,
  oldest: ConnectionDemand<never>,
  idle: readonly IdleConnection<unknown>[],
): boolean {
  const isStarving = oldest.unservedMs >= STARVING_AFTER_MS && oldest.mayOpen;
  if (demand === oldest || !isStarving) return false;
  const commonLimits = demand.pool.limits.filter(limit => oldest.pool.limits.includes(limit));

  // Fallback reads compete for their share of each limit.
  const areBothReads = oldest.isFallbackRead && demand.isFallbackRead;
  if (areBothReads && commonLimits.some(limit => isLastRead(limit, demand.reservedSlots))) return true;

  // A pool's first connection needs room under the limits of its role and of its database at the same moment. If
  // different pools keep these two full, that moment might never come. A pool that has a connection can reuse it.
  const needsFirstConnection = getSize(oldest.pool) === 0 && isWithinReadShare(oldest);
  if (!needsFirstConnection) return false;
  // The server's limit needs no such care, because every closed connection makes room under it.
  const serverLimit = oldest.pool.limits.at(-1);
  return commonLimits.some(limit => limit !== serverLimit && isLastConnection(limit, idle));
}

/** Returns true if the limit has room for at most one more fallback read. */
const isLastRead = (limit: ConnectionLimit, reservedSlots: number): boolean =>
  !hasRoomForRead(limit, getExtraSlots(limit, reservedSlots) - 1);

/** Returns true if the limit has room for at most one more busy connection. An idle one could be closed. */
function isLastConnection(limit: ConnectionLimit, idle: readonly IdleConnection<unknown>[]): boolean {
  const busyCount = limit.used - idle.filter(({ pool }) => pool.limits.includes(limit)).length;
  return busyCount >= limit.max - 1;
}

/** Returns the first candidates whose closing makes room under all limits, or null if that is impossible. */
function findConnectionsToReplace<Connection>(
  { pool, reservedSlots }: ConnectionDemand<Connection>,
  candidates: readonly IdleConnection<Connection>[],
): Connection[] | null {
  const replaced = new Set<IdleConnection<Connection>>();
  for (const limit of pool.limits) {
    if (limit.used < limit.max) continue;
    const counted = candidates.filter(each => each.pool.limits.includes(limit));
    if (limit.used - counted.length >= limit.max + getExtraSlots(limit, reservedSlots)) return null;
    const remaining = counted.filter(each => !replaced.has(each));
    const surplus = limit.used + 1 - limit.max - (counted.length - remaining.length);
    for (const each of remaining.slice(0, Math.max(0, surplus))) replaced.add(each);
  }
  return [...replaced].map(({ connection }) => connection);
}
