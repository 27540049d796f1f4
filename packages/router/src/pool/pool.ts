// A transaction-mode connection pool for one user and database on one server. It queues waiting sessions, enforces the
// per-pool and per-server limits, and closes connections that cannot be reused. Connections are checked out by
// sessions, and by lanes, which multiplex the reads of many clients on one connection.

import { performance } from 'node:perf_hooks';
import type { SessionIdentity } from '@understudy/core/routing';
import type { BackendConnection, BackendConnectionPool } from '../backend/connection.ts';
import { Deque } from '../backend/deque.ts';
import { LoginRefused } from '../backend/login.ts';
import type { SettingValueMap } from '../backend/settings-set.ts';
import { poolQueueFullError } from '../errors.ts';
import type { RouterOptions } from '../options.ts';
import {
  CheckoutSuperseded,
  openPooledConnection,
  type PoolKey,
  type WaitForReplicaReplay,
} from './open-connection.ts';
import { ReservedConnectionSlots } from './reserved-slots.ts';
import { type CheckoutMode, PoolWaiter } from './waiter.ts';

/** A pending checkout of a connection. */
export interface PendingCheckout {
  readonly connection: Promise<BackendConnection>;
  /**
   * Removes the checkout from the queue. If a connection is already being opened for the checkout, that connection goes
   * to the pool.
   */
  readonly cancel: () => void;
}

/** Counts the connections of all pools of one server, which share the `maxServerConnections` limit. */
export interface ServerConnectionBudget {
  connectionCount: number;
  readonly pools: Set<BackendPool>;
}

/**
 * Maximum number of connections being opened at once. Each costs the server a new process, and the first few are
 * usually enough to serve a burst of waiters. The limit does not slow down growth of the pool, because the next
 * connection is opened as soon as an earlier one is ready.
 */
const MAX_CONCURRENT_OPENS = 4;
/**
 * Up to this pool size, each writing session gets the same connection every time, so that an application with few
 * clients can use currval() and lastval() as on a direct connection.
 */
const DEFAULT_AFFINITY_MAX_POOL_SIZE = 8;
/**
 * Once a session has waited this long for a connection, a lane must give its connection back if lanes hold more than
 * 1/`LANE_SHARE_DIVISOR` of the pool.
 */
const LANE_YIELD_AFTER_MS = 250;
const LANE_SHARE_DIVISOR = 8;
/**
 * After the server refuses a connection (too many connections, or a revoked login), the pool opens no new connection
 * for this long.
 */
const OPEN_REFUSED_BACKOFF_MS = 500;
/**
 * After closing a connection to make room, the pool waits this long before it opens another, because the closed
 * connection counts against the server's limits until its backend has exited.
 */
const BACKEND_EXIT_WAIT_MS = 20;
/**
 * If a client's role can no longer log in, no new connection can be opened for that client. The client then waits this
 * long for an existing connection. The wait is limited because the sessions that hold those connections may never
 * return them.
 */
const REVOKED_LOGIN_WAIT_MS = 1_000;
const TOO_MANY_CONNECTIONS = '53300';
/**
 * SQLSTATEs for: wrong password, role or address not allowed to log in, database not accepting connections, and no
 * CONNECT privilege.
 */
const LOGIN_REVOKED_CODES: ReadonlySet<string | null> = new Set(['28P01', '28000', '55000', '42501']);

const acceptAny = (): boolean => true;
const hasNoSequenceOwner = ({ leftovers: { sequenceOwner } }: BackendConnection): boolean =>
  sequenceOwner === null || sequenceOwner.hasEnded;

/**
 * The connections of one user to one database on one server. Sessions check them out for a request or transaction, and
 * waiters are served in FIFO order.
 */
export class BackendPool implements BackendConnectionPool {
  readonly key: PoolKey;
  /** All open connections, idle or checked out. */
  readonly connections: Set<BackendConnection> = new Set();
  readonly #options: RouterOptions;
  readonly #budget: ServerConnectionBudget;
  readonly #waitForReplay: WaitForReplicaReplay;
  /** Idle connections, the most recently used last. */
  readonly #idle: BackendConnection[] = [];
  readonly #waiters = new Deque<PoolWaiter>();
  readonly #pendingOpens = new Set<AbortController>();
  /**
   * The connections opened since the last {@link invalidateConnections}. Any other connection is closed when it is
   * released.
   */
  #reusableConnections = new WeakSet<BackendConnection>();
  #size = 0;
  #closed = false;
  /** Guards against reentrancy: closing a connection calls `serveWaiters` again. */
  #isServingWaiters = false;
  #openBackoffUntilMs = 0;
  #laneCount = 0;
  /** True once a client of this pool has run a request that may call currval() or lastval(). */
  #hasSequenceAffinity = false;
  readonly #reservedSlots = new ReservedConnectionSlots(() => this.serveWaiters());

  constructor(
    key: PoolKey,
    options: RouterOptions,
    budget: ServerConnectionBudget,
    waitForReplay: WaitForReplicaReplay,
  ) {
    this.key = key;
    this.#options = options;
    this.#budget = budget;
    this.#waitForReplay = waitForReplay;
    budget.pools.add(this);
  }

  /** Number of connections that are open or being opened. */
  get size(): number {
    return this.#size;
  }

  get idleCount(): number {
    return this.#idle.length;
  }

  /** Number of checked-out connections. */
  get busyCount(): number {
    return this.#size - this.#idle.length - this.#pendingOpens.size;
  }

  get waitingCount(): number {
    return this.#waiters.size;
  }

  /**
   * True if a lane must give its connection back to the pool for the sake of waiting sessions. This is the case if:
   * - lanes hold more than half of the pool, or
   * - lanes hold more than 1/`LANE_SHARE_DIVISOR` of the pool, and a session has waited for
   *   `LANE_YIELD_AFTER_MS`.
   *
   * Otherwise lanes keep their connections: a short queue clears quickly, and closing a lane would add all of its reads
   * to the queue.
   */
  get lanesMustReleaseConnection(): boolean {
    const firstWaiter = this.#waiters.peek();
    if (firstWaiter === undefined) return false;
    if (this.#laneCount * 2 > this.#size) return true;
    return (
      this.#laneCount * LANE_SHARE_DIVISOR > this.#size &&
      performance.now() - firstWaiter.queuedAtMs > LANE_YIELD_AFTER_MS
    );
  }

  adjustLaneCount(change: 1 | -1): void {
    this.#laneCount += change;
  }

  /**
   * True if clients are waiting in this pool. Also true if the server's connection limit is reached and clients are
   * waiting in another pool of that server.
   */
  get isExhausted(): boolean {
    if (this.#waiters.size > 0) return true;
    if (this.#budget.connectionCount < this.#options.maxServerConnections) return false;
    for (const pool of this.#budget.pools) if (pool.waitingCount > 0) return true;
    return false;
  }

  get isUnused(): boolean {
    return this.#size === 0 && this.#waiters.size === 0;
  }

  /**
   * True if a connection can be given to a lane without starving sessions that need a connection of their own. Even if
   * sessions are waiting, a small share of the pool may go to lanes, because each lane takes many reads out of the
   * queue.
   */
  get canSpareForLane(): boolean {
    if (this.#waiters.size > 0) return (this.#laneCount + 1) * LANE_SHARE_DIVISOR <= this.#size;
    return this.#idle.length > 0 || this.#size < this.#options.poolSize / 2;
  }

  /**
   * Checks out an idle connection without waiting. Prefers a connection that satisfies `isSuitable` and already has
   * these settings, then one that only satisfies `isSuitable`, then any idle connection. Returns null if the caller
   * must queue.
   */
  tryAcquire(
    settings: SettingValueMap,
    isSuitable: (connection: BackendConnection) => boolean = acceptAny,
  ): BackendConnection | null {
    if (this.#waiters.size > 0) return null;
    return (
      this.#takeIdle('tcp', settings, isSuitable) ??
      this.#takeIdle('tcp', null, isSuitable) ??
      this.#takeIdle('tcp', null)
    );
  }

  /**
   * Like {@link tryAcquire}, for a session that uses sequences. The values of currval() and lastval() are stored per
   * backend, so the first choice is the session's previous connection. The second choice is a connection that holds no
   * such values for any session that is still connected. If there is neither and the pool is small, returns null even
   * if there are idle connections, so that a new one is opened.
   */
  tryAcquireWithAffinity(
    session: SessionIdentity,
    settings: SettingValueMap,
    isSuitable: (connection: BackendConnection) => boolean,
  ): BackendConnection | null {
    if (this.#waiters.size > 0) return null;
    const wasLastUsedBySession = (connection: BackendConnection): boolean =>
      connection.leftovers.sequenceOwner === session && isSuitable(connection);
    const found =
      this.#takeIdle('tcp', null, wasLastUsedBySession) ??
      this.#takeIdle('tcp', settings, connection => hasNoSequenceOwner(connection) && isSuitable(connection)) ??
      this.#takeIdle('tcp', null, hasNoSequenceOwner);
    if (found !== null || this.#size < this.#affinityMaxPoolSize) return found;
    // Every suitable idle connection holds another session's currval() and lastval(), which this session could
    // overwrite. Sessions call those functions soon after a write. If clients of this pool use them, the connection
    // that has been idle the longest is therefore the safest to take.
    const index = this.#hasSequenceAffinity ? this.#idle.findIndex(({ address }) => address.socket === undefined) : -1;
    return index < 0 ? this.tryAcquire(settings, isSuitable) : (this.#idle.splice(index, 1)[0] ?? null);
  }

  /** Up to this pool size, each connection is reserved for the session that last wrote on it. */
  get #affinityMaxPoolSize(): number {
    const { poolSize, maxServerConnections } = this.#options;
    const halfOfLimit = Math.floor(Math.min(poolSize, maxServerConnections) / 2);
    return this.#hasSequenceAffinity ? halfOfLimit : Math.min(halfOfLimit, DEFAULT_AFFINITY_MAX_POOL_SIZE);
  }

  recordCurrvalUse(): void {
    this.#hasSequenceAffinity = true;
  }

  get keepsSequenceCaches(): boolean {
    return this.key.user.defaults.hasCachedSequences && !this.#hasSequenceAffinity;
  }

  /** Removes and returns the most recently used idle connection that matches, or null. */
  #takeIdle(
    mode: CheckoutMode,
    settings: SettingValueMap | null,
    isSuitable: (connection: BackendConnection) => boolean = acceptAny,
  ): BackendConnection | null {
    const matches = (connection: BackendConnection): boolean =>
      (connection.address.socket === undefined || mode === 'unix-socket') &&
      (settings === null || connection.appliedSettings === settings) &&
      isSuitable(connection);
    const index = this.#idle.findLastIndex(matches);
    return index < 0 ? null : (this.#idle.splice(index, 1)[0] ?? null);
  }

  /**
   * Queues for a connection. The promise rejects with RouterFailure (queue full or timeout), LoginRefused,
   * CheckoutSuperseded or a connection error.
   */
  acquire(mode: CheckoutMode = 'tcp'): PendingCheckout {
    if (this.#closed) return { connection: Promise.reject(new CheckoutSuperseded()), cancel: () => undefined };
    if (this.#waiters.size >= this.#options.maxWaiting)
      return { connection: Promise.reject(poolQueueFullError()), cancel: () => undefined };
    const waiter = new PoolWaiter(mode, this.#options.queueTimeoutMs, () => this.#size);
    this.#waiters.push(waiter);
    this.serveWaiters();
    return { connection: waiter.connection, cancel: () => waiter.fail(new CheckoutSuperseded()) };
  }

  /** Checks out `count` connections and releases each at once, so that they are open before clients need them. */
  openInAdvance(count: number): void {
    for (let i = 0; i < count; i++) {
      this.acquire().connection.then(
        connection => this.release(connection),
        () => undefined,
      );
    }
  }

  /** Returns a connection to the pool, or closes it if it cannot be reused. */
  release(connection: BackendConnection): void {
    connection.checkIn();
    if (connection.isLost) return;
    if (connection.pendingCancels.size > 0) {
      // A cancel request in flight must not hit the next client's statement.
      void Promise.all(connection.pendingCancels).then(() => this.release(connection));
      return;
    }
    if (this.key.user.connectionSharing === 'dedicated') {
      // No other client may use a dedicated connection, and its own client does not check it out again, so close it.
      connection.end();
      return;
    }
    // A replica connection is closed rather than reset if it ran code that may have changed its settings. Few
    // connections are closed for this reason, because the router normally sends such code to the primary.
    const isUnusable =
      !this.#reusableConnections.has(connection) ||
      !connection.isIdle ||
      (connection.role === 'replica' && connection.leftovers.mayHaveUntrackedSettings);
    // The pool is over its limits if it uses reserved slots or a limit was lowered. Surplus connections are closed as
    // soon as they are released.
    const isOverLimit =
      this.#size > this.#options.poolSize || this.#budget.connectionCount > this.#options.maxServerConnections;
    if (this.#closed || isUnusable || isOverLimit) {
      connection.destroy(new Error('the connection cannot be used again'));
      return;
    }
    if (this.#isExpired(connection) || !this.#mayKeepIdle(this.#idle.length + 1)) {
      connection.end();
      return;
    }
    connection.socket.resume();
    this.#idle.push(connection);
    this.serveWaiters();
  }

  /** Hands idle connections to waiters, and opens new ones if the limits allow. */
  serveWaiters(): void {
    if (this.#isServingWaiters) return;
    this.#isServingWaiters = true;
    while (this.#serveFirstWaiter());
    this.#isServingWaiters = false;
  }

  /** Tries to serve the first waiter. Returns true if the caller should continue with the next waiter. */
  #serveFirstWaiter(): boolean {
    const waiter = this.#waiters.peek();
    if (waiter === undefined) return false;
    if (waiter.isDone) {
      this.#waiters.shift();
      return true;
    }
    const isServerFull = this.#budget.connectionCount >= this.#options.maxServerConnections;
    if (waiter.mode === 'prefer-new' && (isServerFull || !this.#tryMakeRoomForOpen())) waiter.mode = 'tcp';
    const idleConnection = this.#takeIdleForMode(waiter.mode);
    if (
      idleConnection === null &&
      (this.#pendingOpens.size >= MAX_CONCURRENT_OPENS ||
        !(this.#tryMakeRoomForOpen() || this.#evictOwnIdleToMakeRoom()))
    )
      return false;
    this.#waiters.shift();
    if (idleConnection === null) void this.#open(waiter);
    else waiter.fulfill(idleConnection);
    return true;
  }

  /**
   * Takes an idle connection of the requested kind, or returns null. `unix-socket` falls back to TCP only if the server
   * has no Unix socket.
   */
  #takeIdleForMode(mode: CheckoutMode): BackendConnection | null {
    if (mode === 'new' || mode === 'prefer-new') return null;
    if (mode === 'tcp' || this.key.server.socket === undefined) return this.#takeIdle(mode, null);
    const index = this.#idle.findLastIndex(({ address }) => address.socket !== undefined);
    return index < 0 ? null : (this.#idle.splice(index, 1)[0] ?? null);
  }

  /**
   * Closes an idle connection to make room for a new one. Called when no idle connection is of the kind that the first
   * waiter needs. Returns true if there is room now.
   */
  #evictOwnIdleToMakeRoom(): boolean {
    return (
      !this.#closed &&
      performance.now() >= this.#openBackoffUntilMs &&
      this.closeOldestIdleConnection() &&
      this.#tryMakeRoomForOpen()
    );
  }

  /** Applies changed options, which may raise or lower the limits. */
  onOptionsChanged(): void {
    for (let surplus = this.#size - this.#options.poolSize; surplus > 0 && this.#idle.length > 0; surplus--)
      this.#idle.shift()?.end();
    this.serveWaiters();
  }

  /**
   * True if the pool may keep `count` idle connections. After a newer pool has replaced this one for new logins
   * (`isCurrent` is false, for example after ALTER ROLE … SET), this pool keeps at most one idle connection per
   * remaining client.
   */
  #mayKeepIdle(count: number): boolean {
    const { isCurrent, clientCount } = this.key.user;
    return isCurrent || count <= clientCount;
  }

  /** Closes idle connections that no client can use. Those that hold a client's sequence values are closed last. */
  closeSurplusIdle(): void {
    while (this.#idle.length > 0 && !this.#mayKeepIdle(this.#idle.length)) {
      const index = Math.max(0, this.#idle.findIndex(hasNoSequenceOwner));
      this.#idle.splice(index, 1)[0]?.end();
    }
  }

  /**
   * True if the connection has exceeded its lifetime. After a newer pool has replaced this one for new logins
   * (`isCurrent` is false), connections never expire. A new connection would start with the changed role or database
   * defaults, which the remaining clients did not log in with.
   */
  #isExpired({ openedAtMs }: BackendConnection): boolean {
    return this.key.user.isCurrent && performance.now() - openedAtMs > this.#options.serverLifetimeMs;
  }

  /**
   * Closes the idle connections that have been idle since before `idleCutoffMs`, have exceeded their lifetime, or are
   * more than the remaining clients can use.
   */
  closeStaleIdleConnections(idleCutoffMs: number): void {
    for (const connection of this.#idle.filter(idle => this.#isExpired(idle))) connection.end();
    this.closeSurplusIdle();
    while (this.#idle.length > 0 && (this.#idle[0] as BackendConnection).idleSinceMs < idleCutoffMs)
      this.#idle.shift()?.end();
  }

  /** Closes the oldest idle connection to make room on the server. Returns false if there is none. */
  closeOldestIdleConnection(): boolean {
    const oldest = this.#idle.shift();
    oldest?.end();
    return oldest !== undefined;
  }

  /** Closes the pool and fails all waiters, typically because the server was promoted or demoted. */
  close(): void {
    this.#closed = true;
    for (const abort of this.#pendingOpens) abort.abort();
    for (const connection of this.#idle.splice(0)) connection.end();
    for (const waiter of this.#waiters.clear()) waiter.fail(new CheckoutSuperseded());
    this.#budget.pools.delete(this);
  }

  /**
   * Returns true if the limits and the backoff allow opening another connection. If the server's limit is reached,
   * first closes idle connections of other pools that have no waiters.
   */
  #tryMakeRoomForOpen(): boolean {
    const { poolSize, maxServerConnections } = this.#options;
    if (this.#closed || performance.now() < this.#openBackoffUntilMs) return false;
    const isAtLimit = this.#size >= poolSize || this.#budget.connectionCount >= maxServerConnections;
    const firstWaiter = this.#waiters.peek();
    const reservedSlots =
      isAtLimit && firstWaiter !== undefined
        ? this.#reservedSlots.availableSlots(firstWaiter.queuedAtMs, this.key.user.profile.reservedSlots)
        : 0;
    if (this.#size >= poolSize + reservedSlots) return false;
    for (const other of this.#budget.pools) {
      if (other === this || other.waitingCount > 0) continue;
      while (this.#budget.connectionCount >= maxServerConnections && other.closeOldestIdleConnection());
    }
    return this.#budget.connectionCount < maxServerConnections + reservedSlots;
  }

  /**
   * Closes an idle connection of another pool with the same role or database, because such connections count against
   * PostgreSQL's per-role and per-database connection limits. Returns false if there is none.
   */
  #evictFromRelatedPool(): boolean {
    const { identity, database } = this.key.user;
    for (const other of this.#budget.pools) {
      const { user } = other.key;
      const isRelated = user.identity.user === identity.user || user.database === database;
      if (other !== this && isRelated && other.closeOldestIdleConnection()) return true;
    }
    return false;
  }

  async #open(waiter: PoolWaiter): Promise<void> {
    const abort = new AbortController();
    this.#pendingOpens.add(abort);
    this.#adjustSize(1);
    try {
      const mode = waiter.mode === 'unix-socket' ? 'unix-socket' : 'tcp';
      const connection = await openPooledConnection(this.key, mode, this.#options, this.#waitForReplay, abort.signal);
      connection.joinPool(this);
      this.connections.add(connection);
      this.#reusableConnections.add(connection);
      if (waiter.isDone || this.#closed) this.release(connection);
      else waiter.fulfill(connection);
    } catch (error) {
      this.#adjustSize(-1);
      this.#onOpenFailed(waiter, error as Error);
    } finally {
      this.#pendingOpens.delete(abort);
      this.serveWaiters();
    }
  }

  /**
   * Handles a failure to open a connection. The waiter is queued again if an existing connection may serve it later, or
   * if closing another pool's connection has made room. Otherwise the waiter fails with the error.
   */
  #onOpenFailed(waiter: PoolWaiter, error: Error): void {
    if (waiter.mode === 'prefer-new' && !this.#closed && this.#size > this.#laneCount) {
      waiter.mode = 'tcp';
      this.#waiters.unshiftAll([waiter]);
      return this.serveWaiters();
    }
    const code = error instanceof LoginRefused ? error.fields.code : null;
    // As in PostgreSQL, clients stay logged in when their password or privileges are revoked. No new connection can be
    // opened for them, so they wait for one of the existing connections.
    const waitsForExisting =
      LOGIN_REVOKED_CODES.has(code) &&
      this.#size > this.#laneCount &&
      performance.now() - waiter.queuedAtMs < REVOKED_LOGIN_WAIT_MS;
    const mustWaitForRoom = code === TOO_MANY_CONNECTIONS || waitsForExisting;
    const hasMadeRoom = mustWaitForRoom && !this.#closed && this.#evictFromRelatedPool();
    if (this.#closed) waiter.fail(new CheckoutSuperseded());
    else if (mustWaitForRoom && (hasMadeRoom || this.#size > 0)) {
      const pauseMs = hasMadeRoom ? BACKEND_EXIT_WAIT_MS : OPEN_REFUSED_BACKOFF_MS;
      this.#openBackoffUntilMs = performance.now() + pauseMs;
      // Add a millisecond, because a timer can fire that much early. The backoff would then still apply when the timer
      // fires, and no later event would serve the waiters.
      setTimeout(() => this.serveWaiters(), pauseMs + 1).unref();
      this.#waiters.unshiftAll([waiter]);
    } else waiter.fail(error);
    this.serveWaiters();
  }

  /**
   * Ensures that no currently open connection is handed out again. Used, among other cases, when a connection closes
   * unexpectedly: the backends of a dying server exit one by one, so a request sent to one that is still running would
   * be lost too. Only a new connection proves that the server is alive.
   */
  invalidateConnections(): void {
    this.#reusableConnections = new WeakSet();
    this.closeStaleIdleConnections(Number.POSITIVE_INFINITY);
  }

  onConnectionClosed(connection: BackendConnection, isUnexpected: boolean): void {
    this.connections.delete(connection);
    const index = this.#idle.indexOf(connection);
    if (index >= 0) this.#idle.splice(index, 1);
    else if (isUnexpected) for (const pool of this.#budget.pools) pool.invalidateConnections();
    this.#adjustSize(-1);
    // Waiters in any pool of this server may have been blocked by the server's connection limit.
    for (const pool of this.#budget.pools) pool.serveWaiters();
  }

  #adjustSize(change: 1 | -1): void {
    this.#size += change;
    this.#budget.connectionCount += change;
  }
}
