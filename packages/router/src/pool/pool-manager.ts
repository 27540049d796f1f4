// Creates and owns the connection pools of all servers, and keeps them in step with the topology.

import { performance } from 'node:perf_hooks';
import {
  getRouteKey,
  getServerKey,
  isSameRoute,
  listTopTenants,
  type PoolUsage,
  type RoutableServer,
  type TenantUsage,
  type Topology,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import type { ConnectionRegistry } from '../backend/connection-registry.ts';
import type { ServerAddress } from '../backend/socket.ts';
import { DEFAULT_ROUTER_OPTIONS, type RouterOptions } from '../options.ts';
import { BackgroundTimer } from '../stats/background-timer.ts';
import { CatalogConnections } from './catalog-connections.ts';
import { exchangeClaims } from './claim-exchange.ts';
import { DatabaseClients } from './database-clients.ts';
import type { PoolKey, ServerRole, WaitForReplicaReplay } from './open-connection.ts';
import { BackendPool } from './pool.ts';
import type { PoolUser } from './pool-users.ts';
import { type PoolClient, RevokedLogins } from './revoked-logins.ts';
import { ServerBudget } from './server-budget.ts';

/** One row of `SHOW understudy.pools`. */
export interface PoolStatsRow {
  readonly server: string;
  readonly role: ServerRole;
  readonly user: string;
  readonly database: string;
  readonly connections: number;
  readonly idle: number;
  readonly waiting: number;
}

interface ServerConnections {
  readonly budget: ServerBudget;
  readonly catalogs: CatalogConnections;
}

/** Runs a query on the router's permanent connection to a member. */
type QueryServer = (member: string, sql: string) => Promise<(string | null)[][]>;

/**
 * After a failover, the router opens this many connections to the new primary in advance for each pool that the old
 * primary had, up to `MAX_PREWARMED_POOLS` pools. Other pools connect on demand.
 */
const PREWARM_CONNECTIONS_PER_POOL = 2;
const MAX_PREWARMED_POOLS = 16;
/** A failed wait for a connection is reported for this long, and beyond that until no client of its pool waits. */
const FAILED_WAIT_REPORT_MS = 10_000;

/**
 * Owns the pools of all servers. A pool is identified by its server, by whether that server is the primary or a
 * replica, and by its `PoolUser`, which stands for a group of clients with equivalent logins. A primary's pool is also
 * identified by the term, a number that increases with each change of primary.
 */
export class PoolManager {
  readonly #options: RouterOptions;
  readonly #pools = new Map<string, BackendPool>();
  /** Saves building the key for each checkout. It is discarded whenever a pool is removed. */
  #poolCache = new WeakMap<RoutableServer, WeakMap<PoolUser, BackendPool>>();
  /** Both maps are keyed by {@link getServerKey}. */
  readonly #servers = new Map<string, ServerConnections>();
  readonly #claimExchanges = new Map<string, AbortController>();
  readonly #queryServer: QueryServer;
  readonly #timer: BackgroundTimer;
  readonly #waitForReplay: WaitForReplicaReplay;
  /**
   * Users that had a pool on the previous primary. Connections for them are opened to the next primary before that
   * server accepts writes.
   */
  readonly #usersToPrewarm = new Map<string, PoolUser>();
  readonly #connections: ConnectionRegistry;
  readonly #revokedLogins: RevokedLogins;
  readonly databaseClients: DatabaseClients;
  /** When a wait last failed in each pool. */
  readonly #failedWaits = new Map<BackendPool, number>();
  #isDraining = false;
  #idleSweepTimer: NodeJS.Timeout;

  constructor(
    options: RouterOptions,
    waitForReplay: WaitForReplicaReplay,
    queryServer: QueryServer,
    clients: ReadonlySet<PoolClient>,
    timer: BackgroundTimer,
    connections: ConnectionRegistry,
  ) {
    this.#connections = connections;
    this.#timer = timer;
    this.#revokedLogins = new RevokedLogins(this.#pools, this.getPool.bind(this), clients, timer);
    this.databaseClients = new DatabaseClients(this.#pools, clients, this.#revokedLogins);
    this.#queryServer = queryServer;
    this.#options = options;
    this.#waitForReplay = waitForReplay;
    this.#idleSweepTimer = this.#startIdleSweep();
  }

  #startIdleSweep(): NodeJS.Timeout {
    // The sweep also ends connections that are too old, so it runs even if idle ones are kept for ever.
    const intervalMs = Math.min(this.#options.serverIdleMs, DEFAULT_ROUTER_OPTIONS.serverIdleMs) / 4;
    return setInterval(() => this.#sweepIdle(), Math.max(100, intervalMs)).unref();
  }

  /** Applies changed options. */
  onOptionsChanged(): void {
    clearInterval(this.#idleSweepTimer);
    this.#idleSweepTimer = this.#startIdleSweep();
    for (const { ownLimit } of this.#pools.values()) ownLimit.updateMax();
    for (const { budget } of this.#servers.values()) budget.onLimitsChanged();
  }

  getPool(server: RoutableServer, role: ServerRole, term: number, user: PoolUser): BackendPool {
    const byUser = this.#poolCache.get(server);
    const cached = byUser?.get(user);
    if (cached?.key.role === role && (role === 'replica' || cached.key.term === term)) return cached;
    const key = `${server.id} ${getRouteKey(server)} ${role} ${role === 'primary' ? term : 0} ${user.signature}`;
    let pool = this.#pools.get(key);
    if (pool === undefined) {
      // A new pool often means that the settings of a database role have changed, so that new clients no longer use
      // that role's old pool. Close the idle connections that the existing pools no longer need.
      for (const other of this.#pools.values()) other.closeSurplusIdle();
      pool = this.#createPool({ server, role, term, user });
      this.#pools.set(key, pool);
    }
    this.#poolCache.set(server, (byUser ?? new WeakMap()).set(user, pool));
    return pool;
  }

  #createPool(key: PoolKey): BackendPool {
    const pool: BackendPool = new BackendPool(
      key,
      this.#options,
      this.#getServer(key.server).budget,
      this.#waitForReplay,
      {
        onServerFailure: () => {
          for (const other of this.#pools.values())
            if (other.key.server.id === key.server.id) other.invalidateConnections();
        },
        onOpened: connection => this.#connections.add(connection, key.role),
        onTerminated: () => {
          this.#revokedLogins.onTerminated(key);
          this.databaseClients.onTerminated(key);
        },
        onLoginRevoked: error => this.#revokedLogins.onRefused(key, error),
        onWaitFailed: () => this.#failedWaits.set(pool, performance.now()),
        isDraining: () => this.#isDraining && key.role === 'primary',
      },
    );
    return pool;
  }

  /** See `RouterTraffic.exhaustedServers`. */
  listExhaustedServers(): readonly string[] | undefined {
    for (const [pool, atMs] of this.#failedWaits)
      if (pool.waitingCount === 0 && performance.now() - atMs > FAILED_WAIT_REPORT_MS) this.#failedWaits.delete(pool);
    const ids = new Set([...this.#failedWaits.keys()].map(({ key }) => key.server.id));
    return ids.size === 0 ? undefined : [...ids];
  }

  #remove(key: string, pool: BackendPool): void {
    this.#pools.delete(key);
    this.#poolCache = new WeakMap();
    pool.close();
  }

  getCatalogConnections(address: ServerAddress): CatalogConnections {
    return this.#getServer(address).catalogs;
  }

  #getServer(address: ServerAddress): ServerConnections {
    const key = getServerKey(address);
    let server = this.#servers.get(key);
    if (server === undefined) {
      const budget = new ServerBudget(this.#options);
      server = { budget, catalogs: new CatalogConnections(budget, this.#connections) };
      this.#servers.set(key, server);
    }
    return server;
  }

  /** Exchanges claims with other routers on exactly these servers. */
  #shareBudgetsOf(servers: readonly RoutableServer[]): void {
    for (const [key, abort] of this.#claimExchanges) {
      if (servers.some(server => getServerKey(server) === key)) continue;
      abort.abort();
      this.#claimExchanges.delete(key);
      this.#servers.get(key)?.catalogs.cancelWaits();
    }
    for (const server of servers.filter(each => !this.#claimExchanges.has(getServerKey(each)))) {
      const abort = new AbortController();
      this.#claimExchanges.set(getServerKey(server), abort);
      const { budget } = this.#getServer(server);
      exchangeClaims(budget, this.#options, sql => this.#queryServer(server.id, sql), this.#timer, abort.signal);
    }
  }

  /**
   * Closes the pools of servers whose role, address or term has changed. After a change of primary, also opens
   * connections to the new primary in advance.
   */
  onTopology(topology: Topology): void {
    this.#revokedLogins.onTopology(topology);
    this.databaseClients.onTerm(topology.term);
    this.#isDraining = topology.primary.kind === 'draining';
    for (const [key, pool] of this.#pools) {
      const { server, role, term, user } = pool.key;
      const isCurrent =
        role === 'primary'
          ? term >= topology.term
          : topology.replicas.some(replica => replica.id === server.id && isSameRoute(replica, server));
      if (isCurrent) continue;
      this.#remove(key, pool);
      if (role === 'primary' && user.connectionSharing === 'shared' && this.#usersToPrewarm.size < MAX_PREWARMED_POOLS)
        this.#usersToPrewarm.set(user.signature, user);
    }
    const { primary, replicas, term } = topology;
    this.#shareBudgetsOf(primary.kind === 'absent' ? replicas : [primary.server, ...replicas]);
    const nextPrimary = primary.kind === 'absent' ? primary.next : primary.server;
    if (nextPrimary !== undefined) this.#prewarm(nextPrimary, term);
  }

  /**
   * Opens connections to the new primary for the users in `#usersToPrewarm`. Connecting takes longer than a write, so
   * this is done as early as possible, even while the server is still being promoted.
   */
  #prewarm(server: RoutableServer, term: number): void {
    for (const user of this.#usersToPrewarm.values())
      this.getPool(server, 'primary', term, user).openInAdvance(PREWARM_CONNECTIONS_PER_POOL);
    this.#usersToPrewarm.clear();
  }

  /** Returns a session's connection to its pool. */
  release(connection: BackendConnection): void {
    if (connection.pool === null) connection.destroy(new Error('the connection belongs to no pool'));
    else connection.pool.release(connection);
  }

  /**
   * Closes all idle connections to a database, and marks the others to be closed when they return to their pool.
   *
   * PostgreSQL drops, renames, moves or copies a database only if no other session is connected to it, and waits five
   * seconds for such sessions to leave (CountOtherDBBackends in procarray.c). The router's unused connections must not
   * block these statements. Busy connections are marked because some become unused a moment later, such as those shared
   * by multiplexed reads and those being cleaned after their client left.
   */
  invalidateConnectionsTo(database: string): void {
    for (const pool of this.#pools.values()) {
      if (pool.key.user.database !== database) continue;
      this.#revokedLogins.onDatabaseCommand(pool.key);
      pool.invalidateConnections();
    }
  }

  /** See `BackendPool.retireConnectionsUsedSince`. */
  retireConnectionsUsedSince(database: string, sinceMs: number): void {
    for (const pool of this.#pools.values())
      if (pool.key.user.database === database) pool.retireConnectionsUsedSince(sinceMs);
  }

  /** See `BackendPool.replaceConnections`. Null stands for all databases. */
  replaceConnections(database: string | null): readonly BackendConnection[] {
    return [...this.#pools.values()]
      .filter(({ key }) => key.user.database === (database ?? key.user.database))
      .flatMap(pool => pool.replaceConnections());
  }

  /** Connection counts of each pool, without user and database names. */
  getUsage(): PoolUsage[] {
    return this.getStatsRows().map(({ server, role, connections, idle, waiting }) => ({
      member: server,
      role,
      connections,
      idle,
      waiting,
    }));
  }

  /** Returns the member and the number of waiting clients of each pool that is not growing. */
  countWaitingAtLimits(): (readonly [member: string, clients: number])[] {
    return [...this.#pools.values()]
      .filter(pool => !pool.isGrowing)
      .map(pool => [pool.key.server.id, pool.waitingCount]);
  }

  getTopTenants(): readonly TenantUsage[] {
    return listTopTenants(
      this.getStatsRows().map(({ server, user, database, connections, idle, waiting }) => ({
        member: server,
        user,
        database,
        busy: connections - idle,
        waiting,
      })),
    );
  }

  getStatsRows(): PoolStatsRow[] {
    return [...this.#pools.values()].map(pool => {
      const { server, role, user } = pool.key;
      const { identity, database } = user;
      return {
        server: server.id,
        role,
        user: identity.user,
        database,
        connections: pool.size,
        idle: pool.idleCount,
        waiting: pool.waitingCount,
      };
    });
  }

  stop(): void {
    this.#revokedLogins.stop();
    clearInterval(this.#idleSweepTimer);
    for (const [key, pool] of this.#pools) this.#remove(key, pool);
    this.#shareBudgetsOf([]);
  }

  #sweepIdle(): void {
    const idleCutoffMs = performance.now() - this.#options.serverIdleMs;
    this.#revokedLogins.keepConnectedToPrimary();
    for (const [key, pool] of this.#pools) {
      pool.closeStaleIdleConnections(idleCutoffMs);
      if (pool.isUnused) this.#remove(key, pool);
    }
    const referenced = new Set([...this.#pools.values()].flatMap(({ limits }) => limits));
    for (const [key, { budget }] of this.#servers) {
      budget.forgetTenantsExcept(referenced);
      // Each restart of an external server leaves an entry behind.
      if (!this.#claimExchanges.has(key) && !referenced.has(budget.limit) && budget.limit.used === 0)
        this.#servers.delete(key);
    }
  }
}
