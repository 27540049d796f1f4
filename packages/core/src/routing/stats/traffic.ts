// A router's traffic metrics, and the functions that sum them over workers and routers.

import type { OutageReads } from '../outage.ts';
import type { RouterLoad } from './capacity-limit.ts';
import { addHistograms, type Histogram } from './histogram.ts';
import type { ReadRouteStats } from './read-routes.ts';

/** Counters keyed by name. The names are member IDs or come from fixed lists, which keeps the cardinality low. */
export type CountsByName = Readonly<Record<string, number>>;

/** The connections to one member in one role, summed over all users and databases. */
export interface PoolUsage {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly connections: number;
  readonly idle: number;
  /** Number of clients waiting for a connection. */
  readonly waiting: number;
}

/** The connections of one user and database to one member. */
export interface TenantUsage {
  readonly member: string;
  readonly user: string;
  readonly database: string;
  /** Number of connections that clients hold. */
  readonly busy: number;
  readonly waiting: number;
}

const MAX_LISTED_TENANTS = 10;

/**
 * A router's plain counters. Each has a `stat` name in `SHOW understudy.stats`, and a Prometheus metric with its
 * `help`. The status document has them under their keys.
 */
export const ROUTER_COUNTERS = {
  refusedLogins: {
    stat: 'refused_logins',
    metric: 'router_refused_logins_total',
    help: 'Logins that the router refused.',
  },
  refusedClients: {
    stat: 'refused_clients',
    metric: 'router_refused_clients_total',
    help: 'Valid logins that the router refused because it had reached proxy.maxClients.',
  },
  cancels: { stat: 'cancels', metric: 'router_cancels_total', help: 'Cancel requests that matched a client.' },
  laneReads: {
    stat: 'reads.lanes',
    metric: 'router_lane_reads_total',
    help: 'Reads on connections that several clients share at the same time.',
  },
  sharedReads: {
    stat: 'shared_reads',
    metric: 'router_shared_reads_total',
    help: 'Reads that got the response of an identical read of another client. No server ran them, so the other read counters leave them out.',
  },
} as const;

export type RouterCounterName = keyof typeof ROUTER_COUNTERS;

/** Returns a value for each of `ROUTER_COUNTERS`. */
export const mapRouterCounters = <T>(valueOf: (name: RouterCounterName) => T): Record<RouterCounterName, T> =>
  Object.fromEntries(Object.keys(ROUTER_COUNTERS).map(name => [name, valueOf(name as RouterCounterName)])) as Record<
    RouterCounterName,
    T
  >;

/**
 * A router's detailed metrics, beyond the basic read and write counts. Counters hold totals since the router started.
 * All values can be summed over workers and routers.
 */
export interface RouterTraffic extends Readonly<Record<RouterCounterName, number>> {
  /** The number of lanes, which are backend connections on which the reads of many clients are multiplexed. */
  readonly lanes: number;
  /**
   * Number of retried requests by cause: an SQLSTATE, `lost` for a lost connection, or the reason why the request could
   * not run on a lane.
   */
  readonly retries: CountsByName;
  /** Number of clients in each state. `pinned` counts the clients that hold a dedicated connection. */
  readonly sessions: {
    readonly active: number;
    readonly idle: number;
    readonly inTransaction: number;
    readonly pinned: number;
    /** The pinned clients by kind of state, of which one may have several. Absent if there are none. */
    readonly pinnedBy?: CountsByName | undefined;
  };
  readonly pools: readonly PoolUsage[];
  /** The ten tenants with the most waiting clients, and the ten with the most busy connections. */
  readonly tenants: readonly TenantUsage[];
  /**
   * `sent` counts the Parse messages sent to a backend. `reused` counts the Parse messages that the router answered
   * itself, because the backend had already prepared the statement.
   */
  readonly prepared: { readonly sent: number; readonly reused: number };
  /** How long responses took, keyed by the ID of the member that answered. */
  readonly answers: Readonly<Record<string, Histogram>>;
  /**
   * How long reads waited, by kind of wait: for the primary to report its WAL position, or for a replica to replay up
   * to that position.
   */
  readonly waits: Readonly<Record<string, Histogram>>;
  /** How long statements were held (queued in the router) while no primary was available. */
  readonly holds: Histogram;
  /**
   * Number of statements that failed for lack of a primary, by cause: `timed-out` if the wait took too long, `full` if
   * too many statements were already waiting.
   */
  readonly holdFailures: CountsByName;
  /** Number of databases in use whose catalog cannot be read, summed over workers. Absent if there are none. */
  readonly unreadableCatalogs?: number | undefined;
  /** The replicas that are ejected, or were recently, because their reads stall. Absent if there are none. */
  readonly stallingReplicas?: readonly string[] | undefined;
  /** The replicas that have long been unable to serve reads, each with the cause. Absent if there are none. */
  readonly unusableReplicas?: Readonly<Record<string, string>> | undefined;
  /** The servers for which clients have recently waited in vain for a connection. Absent if there are none. */
  readonly exhaustedServers?: readonly string[] | undefined;
  /**
   * The servers that the router has failed to query for some seconds, each with the last error. Absent if there are
   * none.
   */
  readonly unreachableServers?: Readonly<Record<string, string>> | undefined;
  /** Absent while the primary answers. Of several workers or routers, the worst counts. */
  readonly outageReads?: OutageReads | undefined;
  readonly readRoutes: ReadRouteStats;
  /** Absent for a router that does not measure it. */
  readonly load?: RouterLoad | undefined;
}

/** Sums the metrics of two routers. */
export function sumTrafficMetrics(a: RouterTraffic, b: RouterTraffic): RouterTraffic {
  return {
    // A router of an older version may lack a counter.
    ...mapRouterCounters(name => (a[name] ?? 0) + (b[name] ?? 0)),
    lanes: a.lanes + b.lanes,
    retries: sumCountsByName(a.retries, b.retries),
    sessions: {
      active: a.sessions.active + b.sessions.active,
      idle: a.sessions.idle + b.sessions.idle,
      inTransaction: a.sessions.inTransaction + b.sessions.inTransaction,
      pinned: a.sessions.pinned + b.sessions.pinned,
      pinnedBy:
        (a.sessions.pinnedBy ?? b.sessions.pinnedBy) &&
        sumCountsByName(a.sessions.pinnedBy ?? {}, b.sessions.pinnedBy ?? {}),
    },
    pools: mergePoolUsage([...a.pools, ...b.pools]),
    tenants: listTopTenants([...a.tenants, ...b.tenants]),
    prepared: { sent: a.prepared.sent + b.prepared.sent, reused: a.prepared.reused + b.prepared.reused },
    answers: mergeByKey(a.answers, b.answers, addHistograms),
    waits: mergeByKey(a.waits, b.waits, addHistograms),
    holds: addHistograms(a.holds, b.holds),
    holdFailures: sumCountsByName(a.holdFailures, b.holdFailures),
    unreadableCatalogs: (a.unreadableCatalogs ?? 0) + (b.unreadableCatalogs ?? 0) || undefined,
    unusableReplicas: (a.unusableReplicas ?? b.unusableReplicas) && { ...a.unusableReplicas, ...b.unusableReplicas },
    stallingReplicas: mergeNames(a.stallingReplicas, b.stallingReplicas),
    exhaustedServers: mergeNames(a.exhaustedServers, b.exhaustedServers),
    unreachableServers: (a.unreachableServers ?? b.unreachableServers) && {
      ...a.unreachableServers,
      ...b.unreachableServers,
    },
    outageReads: rankOutageReads(b.outageReads) > rankOutageReads(a.outageReads) ? b.outageReads : a.outageReads,
    readRoutes: sumReadRoutes(a.readRoutes, b.readRoutes),
    load: a.load && b.load ? sumLoads(a.load, b.load) : (a.load ?? b.load),
  };
}

const rankOutageReads = (reads: OutageReads | undefined): number =>
  reads === undefined ? 0 : { fresh: 1, waiting: 2, stale: 3 }[reads.state];

const mergeNames = (a: readonly string[] | undefined, b: readonly string[] | undefined): string[] | undefined =>
  (a ?? b) && [...new Set([...(a ?? []), ...(b ?? [])])];

function sumLoads(a: RouterLoad, b: RouterLoad): RouterLoad {
  return {
    workers: a.workers + b.workers,
    saturatedWorkers: a.saturatedWorkers + b.saturatedWorkers,
    maxUtilization: Math.max(a.maxUtilization, b.maxUtilization),
    maxDelayMs: Math.max(a.maxDelayMs, b.maxDelayMs),
    running: sumCountsByName(a.running, b.running),
    waiting: sumCountsByName(a.waiting, b.waiting),
    onPrimary: { reads: a.onPrimary.reads + b.onPrimary.reads, writes: a.onPrimary.writes + b.onPrimary.writes },
  };
}

/** Sums the reads of two routers. Where both have an example for a reason, the first router's is kept. */
export function sumReadRoutes(a: ReadRouteStats, b: ReadRouteStats): ReadRouteStats {
  return {
    total: sumCountsByName(a.total, b.total),
    recent: sumCountsByName(a.recent, b.recent),
    recentByMember: a.recentByMember && b.recentByMember && sumCountsByName(a.recentByMember, b.recentByMember),
    recentStatements: sumCountsByName(a.recentStatements ?? {}, b.recentStatements ?? {}),
    examples: { ...b.examples, ...a.examples },
  };
}

/** Sums two sets of counters by name. */
export function sumCountsByName(a: CountsByName, b: CountsByName): CountsByName {
  return mergeByKey(a, b, (one, other) => one + other);
}

/** Sums the entries of each tenant and member, and returns those for `RouterTraffic.tenants`. */
export function listTopTenants(entries: readonly TenantUsage[]): readonly TenantUsage[] {
  const sums = new Map<string, TenantUsage>();
  for (const entry of entries) {
    const key = JSON.stringify([entry.member, entry.user, entry.database]);
    const { busy = 0, waiting = 0 } = sums.get(key) ?? {};
    sums.set(key, { ...entry, busy: busy + entry.busy, waiting: waiting + entry.waiting });
  }
  const top = (count: 'busy' | 'waiting'): TenantUsage[] =>
    [...sums.values()]
      .filter(each => each[count] > 0)
      .sort((a, b) => b[count] - a[count])
      .slice(0, MAX_LISTED_TENANTS);
  return [...new Set([...top('waiting'), ...top('busy')])];
}

/** Sums pool usage into one entry per member and role. */
export function mergePoolUsage(pools: readonly PoolUsage[]): readonly PoolUsage[] {
  const byRoleAndMember = new Map<string, PoolUsage>();
  for (const pool of pools) {
    const key = `${pool.role} ${pool.member}`;
    const existing = byRoleAndMember.get(key);
    byRoleAndMember.set(
      key,
      existing === undefined
        ? pool
        : {
            ...pool,
            connections: existing.connections + pool.connections,
            idle: existing.idle + pool.idle,
            waiting: existing.waiting + pool.waiting,
          },
    );
  }
  return [...byRoleAndMember.values()];
}

/**
 * Returns the metrics to keep for a router that has exited: its counters, with the gauges cleared.
 */
export function withTrafficGaugesCleared(traffic: RouterTraffic): RouterTraffic {
  const { readRoutes } = traffic;
  return {
    ...traffic,
    unreadableCatalogs: undefined,
    stallingReplicas: undefined,
    unusableReplicas: undefined,
    exhaustedServers: undefined,
    unreachableServers: undefined,
    outageReads: undefined,
    load: undefined,
    readRoutes: readRoutes && { total: readRoutes.total, recent: {}, recentByMember: {} },
    lanes: 0,
    pools: [],
    tenants: [],
    sessions: { active: 0, idle: 0, inTransaction: 0, pinned: 0 },
  };
}

function mergeByKey<T>(
  a: Readonly<Record<string, T>>,
  b: Readonly<Record<string, T>>,
  add: (a: T, b: T) => T,
): Record<string, T> {
  const sum: Record<string, T> = { ...a };
  for (const [name, value] of Object.entries(b)) sum[name] = name in sum ? add(sum[name] as T, value) : value;
  return sum;
}
