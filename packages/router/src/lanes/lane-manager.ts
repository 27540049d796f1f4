// Manages a router's lanes (backend connections on which the reads of many clients are multiplexed).
//
// Clients can share a backend only if they cannot observe the sharing. Lanes are therefore grouped by server, user,
// database and settings, and accept only plain reads whose earlier executions were quick and returned little data. A
// lane's connection is checked out from the ordinary pool, and goes back when it is idle or when other clients need it.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import { getServerKey, type RoutableServer } from '@understudy/core/routing';
import type { StatementCacheEntry } from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { atEndOfTurn } from '../backend/end-of-turn.ts';
import { RouterFailure } from '../errors.ts';
import type { RouterOptions } from '../options.ts';
import { CheckoutSuperseded, type PoolKey } from '../pool/open-connection.ts';
import type { BackendPool, PendingCheckout } from '../pool/pool.ts';
import type { PoolManager } from '../pool/pool-manager.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import type { SendContext } from '../requests/send-request.ts';
import { MultiplexedLane, type MultiplexedLaneRead, type MultiplexedReadListener } from './lane.ts';
import { getLaneCriteria, type LaneProfile, prepareLaneConnection } from './lane-checkout.ts';

/** Once a group has this many lanes, another lane is opened only if none of them has capacity. */
const PREFERRED_MAX_LANES = 4;
/** Another lane is opened when the best available lane has this many reads in flight. */
const READS_IN_FLIGHT_BEFORE_NEW_LANE = 64;
/** An idle lane goes back to the pool after this time. */
const LANE_IDLE_TIMEOUT_MS = 1_000;
/** An idle lane that has had fewer reads than this goes back as soon as its pool has no idle connection for a read. */
const MIN_READS_TO_STAY = 16;
const SWEEP_INTERVAL_MS = 25;

/** Number of CPU cores that a server is assumed to have. Used by {@link estimateDurationOnIdleServerMs}. */
const ASSUMED_CORES = 2;

/** The lanes that can run the same reads. */
interface LaneGroup extends Pick<LaneTarget, 'role' | 'term' | 'user' | 'profile'> {
  readonly lanes: MultiplexedLane[];
  opening: PendingLane | null;
  /** The lane that collects the group's reads in this turn of the event loop, for a single socket write. */
  batchLane: MultiplexedLane | null;
  /** The number of further reads that should join that write. */
  batchRoom: number;
}

/** The properties that select a read's lane. They rarely change between the reads of a session. */
export interface LaneTarget extends PoolKey {
  readonly listener: MultiplexedReadListener;
  readonly profile: LaneProfile;
  readonly sendContext: SendContext;
}

/** Returns the lane with the fewest reads among those with capacity, or null if none has capacity. */
function findLeastLoadedLane({ lanes }: LaneGroup, nowMs: number): MultiplexedLane | null {
  let best: MultiplexedLane | null = null;
  for (let i = 0; i < lanes.length; i++) {
    const lane = lanes[i]!;
    if (lane.hasCapacity(nowMs) && (best === null || lane.inFlightCount < best.inFlightCount)) best = lane;
  }
  return best;
}

/** A lane that is being opened. */
interface PendingLane {
  readonly checkout: PendingCheckout;
  readonly result: Promise<MultiplexedLaneOpenResult>;
}

/**
 * Result of opening a lane. `cancelled` means that the router gave up the attempt, which implies nothing about the
 * server's health.
 */
export type MultiplexedLaneOpenResult = 'open' | 'cancelled' | 'failed';

/**
 * Estimates how long a statement would have taken on an otherwise idle server. Under load, a statement mostly waits for
 * a CPU. Without this correction, quick statements would look too slow for a lane, and would stay on dedicated
 * connections, which add to the load.
 */
export function estimateDurationOnIdleServerMs(ms: number, busyConnections: number): number {
  return ms / Math.max(1, busyConnections / ASSUMED_CORES);
}

/**
 * Records the duration and response size of one execution in the statement's moving averages, which span about eight
 * executions.
 */
export function recordStatementRunStats(statement: StatementCacheEntry, ms: number, bytes: number): void {
  const { runStats } = statement;
  runStats.runCount += 1;
  const weight = 1 / Math.min(runStats.runCount, 8);
  runStats.meanDurationMs += (ms - runStats.meanDurationMs) * weight;
  runStats.meanResponseBytes += (bytes - runStats.meanResponseBytes) * weight;
}

/** The lanes of a router, grouped by server, user, database and settings. */
export class MultiplexedLaneManager {
  readonly #pools: PoolManager;
  readonly #options: RouterOptions;
  readonly #getRoundTripMs: (member: MemberId) => number;
  readonly #groups = new Map<string, LaneGroup>();
  /** The group of the last read to each server. It is discarded whenever a group is removed. */
  #lastGroups = new WeakMap<RoutableServer, LaneGroup>();
  /** The groups with unsent reads, in the order in which their batches began. A flush is scheduled if there are any. */
  readonly #batchGroups: LaneGroup[] = [];
  /** Null while there are no lane groups. */
  #sweepTimer: NodeJS.Timeout | null = null;

  constructor(pools: PoolManager, options: RouterOptions, getRoundTripMs: (member: MemberId) => number) {
    this.#getRoundTripMs = getRoundTripMs;
    this.#pools = pools;
    this.#options = options;
  }

  get count(): number {
    let count = 0;
    for (const group of this.#groups.values()) count += group.lanes.length;
    return count;
  }

  /**
   * Sends a read on a lane to the given server, and returns the queued read.
   *
   * If no lane has capacity but one is being opened, returns a promise; the caller sends the read again once it
   * resolves to `open`. The caller must wait, because if reads fell back to dedicated connections meanwhile, a burst of
   * clients would empty the pool before the first lane had a connection.
   *
   * Returns null if no lane has capacity and none is being opened.
   */
  send(request: ClientRequest, target: LaneTarget): MultiplexedLaneRead | Promise<MultiplexedLaneOpenResult> | null {
    const group = this.#findGroup(target);
    const now = performance.now();
    const { batchLane } = group;
    const best = group.batchRoom >= 1 && batchLane?.hasCapacity(now) ? batchLane : findLeastLoadedLane(group, now);
    const room = best === null ? 0 : READS_IN_FLIGHT_BEFORE_NEW_LANE - best.inFlightCount;
    if (best === null || (room <= 0 && group.lanes.length < PREFERRED_MAX_LANES)) this.#startOpeningLane(group, target);
    if (best === null) return group.opening?.result ?? null;
    if (batchLane === null && this.#batchGroups.push(group) === 1) atEndOfTurn(this.#flush);
    if (best !== batchLane) group.batchRoom = Math.min(room, best.maxBatchSize);
    group.batchLane = best;
    group.batchRoom -= 1;
    return best.send(request, target.listener, now);
  }

  /**
   * Returns the server that the newest batch of reads goes to, if the batch is for this user and this profile and
   * can take another read. Otherwise returns null.
   */
  getBatchServer(user: PoolUser, profile: LaneProfile): MemberId | null {
    const group = this.#batchGroups.at(-1);
    if (group?.user !== user || group.profile.signature !== profile.signature || group.batchRoom < 1) return null;
    return group.batchLane?.connection.member ?? null;
  }

  /**
   * If the pool has no idle connection, gives it that of an idle lane with few reads so far. Clients that keep changing
   * their settings would otherwise leave a lane behind each time, and wait for a new connection.
   */
  releaseLittleUsedLane(pool: BackendPool): void {
    if (pool.idleCount > 0) return;
    for (const group of this.#groups.values())
      for (const lane of group.lanes) {
        // A lane without any read has just been opened for one.
        const isLittleUsed = lane.sentCount > 0 && lane.sentCount < MIN_READS_TO_STAY;
        if (!isLittleUsed || lane.inFlightCount > 0 || lane.connection.pool !== pool) continue;
        this.#drop(lane, group);
        return this.#pools.release(lane.connection);
      }
  }

  /**
   * Returns the read's lane group. Most reads use the same group as the previous read to the same server, so the last
   * group is cached.
   */
  #findGroup({ server, role, term, user, profile }: LaneTarget): LaneGroup {
    const last = this.#lastGroups.get(server);
    const hasSameServer = last?.role === role && (role === 'replica' || last.term === term);
    if (hasSameServer && last.user === user && last.profile.signature === profile.signature) return last;
    const key = `${server.id} ${getServerKey(server)} ${role === 'primary' ? term : ''} ${user.signature} ${profile.signature}`;
    let group = this.#groups.get(key);
    if (group === undefined) {
      group = { role, term, user, profile, lanes: [], opening: null, batchLane: null, batchRoom: 0 };
      this.#groups.set(key, group);
      // After a pause of this process, responses that are waiting in the sockets must be read first.
      this.#sweepTimer ??= setInterval(setImmediate, SWEEP_INTERVAL_MS, this.#sweep.bind(this)).unref();
    }
    this.#lastGroups.set(server, group);
    return group;
  }

  readonly #flush = (): void => {
    for (const group of this.#batchGroups.splice(0)) {
      group.batchLane = null;
      for (const lane of group.lanes) lane.flush();
    }
  };

  /**
   * Starts opening a lane on a connection from the pool. Does nothing if the group is already opening a lane, or if the
   * pool cannot spare a connection.
   */
  #startOpeningLane(group: LaneGroup, { server, term, sendContext }: LaneTarget): void {
    const { role, user, profile } = group;
    if (group.opening !== null) return;
    const pool = this.#pools.getPool(server, role, term, user);
    this.releaseLittleUsedLane(pool);
    if (!pool.canSpareForLane) return;
    const catalog = sendContext.catalogLookup.snapshot;
    const checkout = pool.acquire(getLaneCriteria(role, profile, catalog));
    const result = checkout.connection
      .then(async (connection): Promise<MultiplexedLaneOpenResult> => {
        await prepareLaneConnection(connection, profile, catalog);
        if (connection.isLost) return 'failed';
        group.lanes.push(this.#createLane(connection, group, sendContext));
        return 'open';
      })
      // If the lane cannot be opened, the waiting reads fall back to dedicated connections. The error can be dropped
      // here: if it recurs on a dedicated connection, the client receives it then.
      .catch((error: unknown) =>
        error instanceof CheckoutSuperseded || error instanceof RouterFailure ? 'cancelled' : 'failed',
      )
      .finally(() => {
        group.opening = null;
      });
    group.opening = { checkout, result };
  }

  #createLane(connection: BackendConnection, group: LaneGroup, sendContext: SendContext): MultiplexedLane {
    const drop = (lane: MultiplexedLane): void => this.#drop(lane, group);
    const onEmpty = (lane: MultiplexedLane): void => {
      if (!lane.isClosing && !connection.pool?.lanesMustReleaseConnection) return;
      // The client of the last read may already have taken the connection for its next request.
      if (!group.lanes.includes(lane)) return;
      drop(lane);
      this.#pools.release(connection);
    };
    connection.pool?.adjustLaneCount(1);
    const lane = new MultiplexedLane(connection, sendContext, onEmpty, drop);
    lane.roundTripMs = this.#getRoundTripMs(connection.member);
    return lane;
  }

  #drop(lane: MultiplexedLane, group: LaneGroup): void {
    const index = group.lanes.indexOf(lane);
    if (index < 0) return;
    group.lanes.splice(index, 1);
    if (group.batchLane === lane) group.batchLane = null;
    lane.connection.pool?.adjustLaneCount(-1);
  }

  /**
   * Evicts reads that are queued behind a slow one, and marks expired or invalidated lanes as closing. Releases the
   * connection of an empty lane if the lane is closing or has been idle too long, or if the pool needs the connection.
   */
  #sweep(): void {
    const now = performance.now();
    for (const [key, group] of this.#groups) {
      for (const lane of group.lanes.slice()) {
        lane.roundTripMs = this.#getRoundTripMs(lane.connection.member);
        lane.evictReadsIfStalled(now);
        if (lane.connection.isLost) continue;
        const { openedAtMs, pool } = lane.connection;
        if (now - openedAtMs > this.#options.serverLifetimeMs || pool?.isReusable(lane.connection) === false)
          lane.isClosing = true;
        const isKept = now - lane.emptySinceMs < LANE_IDLE_TIMEOUT_MS && !lane.isClosing && !pool?.isExhausted;
        if (lane.inFlightCount > 0 || isKept) continue;
        this.#drop(lane, group);
        this.#pools.release(lane.connection);
      }
      if (group.lanes.length > 0 || group.opening !== null) continue;
      this.#groups.delete(key);
      this.#lastGroups = new WeakMap();
    }
    if (this.#groups.size === 0) this.#stopSweeper();
  }

  #stopSweeper(): void {
    if (this.#sweepTimer !== null) clearInterval(this.#sweepTimer);
    this.#sweepTimer = null;
  }

  stop(): void {
    this.#stopSweeper();
    for (const group of this.#groups.values()) {
      group.opening?.checkout.cancel();
      for (const lane of group.lanes.slice()) lane.destroy(new Error('the proxy stops'));
    }
    this.#groups.clear();
    this.#lastGroups = new WeakMap();
  }
}
