// A transaction-mode connection pool for one user and database on one server. It queues waiting sessions, enforces the per-pool and per-server limits, and closes connections that cannot be reused.

import { performance } from 'node:perf_hooks';
import { Deque } from './deque.ts';
import { queueFull } from '../errors.ts';
import type { RouterOptions } from '../options.ts';
import { openPooled, type PoolKey, type ReplayCheck, Superseded } from './open-pooled.ts';
import { ReservedPlaces } from './reserved-places.ts';
import type { ConnectionHome, SequenceUser, ServerConnection } from './server-connection.ts';
import { LoginRefused } from './server-login.ts';
import type { SettingsSet } from './settings-set.ts';
import { type Reach, Waiter } from './waiter.ts';

/** A pending checkout of a connection. */
export interface Acquisition {
  readonly connection: Promise<ServerConnection>;
  /** Leaves the queue. A connection that is being opened for this checkout goes to the pool. */
  readonly cancel: () => void;
}

/** Counts the connections of all pools of one server, which share the `maxServerConnections` limit. */
export interface ServerBudget {
  used: number;
  readonly pools: Set<Pool>;
}

/** Maximum number of connections being opened at once. Each costs the server a new process, and the first few usually clear a burst of waiters. If more are needed, they are still opened as fast as the server can start them. */
const MAX_OPENING = 4;
/** Up to this pool size, each writing session keeps to its own connection, so that an application with few clients can use currval() and lastval() as on a plain server. */
const FEW_CONNECTIONS = 8;
/** Lanes give up a connection when a session has waited this long and they hold more than one in `CONNECTIONS_PER_LANE` connections. */
const LANE_PATIENCE_MS = 250;
const FEW_LANES = 8;
/** After a server reports too many connections, no new one is opened for this long. */
const REFUSED_PAUSE_MS = 500;
/** A closed connection counts against the server's limits until its backend has exited. */
const CLOSING_MS = 20;
/** How long a client that can no longer log in waits for an existing connection. The wait is limited because the holders may never release theirs. */
const SHARE_PATIENCE_MS = 1_000;
const TOO_MANY_CONNECTIONS = '53300';
/** SQLSTATEs for: wrong password, role or address not allowed to log in, database not accepting connections, and no CONNECT privilege. */
const NOT_ANY_MORE: ReadonlySet<string | null> = new Set(['28P01', '28000', '55000', '42501']);

const any = (): boolean => true;

/** The connections of one user to one database on one server. Sessions check them out for a request or transaction, and waiters are served in FIFO order. */
export class Pool implements ConnectionHome {
  readonly key: PoolKey;
  /** All open connections, idle or checked out. */
  readonly connections: Set<ServerConnection> = new Set();
  readonly #options: RouterOptions;
  readonly #budget: ServerBudget;
  readonly #hasReplayed: ReplayCheck;
  /** Idle connections, the most recently used last. */
  readonly #idle: ServerConnection[] = [];
  readonly #waiting = new Deque<Waiter>();
  readonly #opening = new Set<AbortController>();
  /** Connections opened since the last {@link invalidateConnections}. */
  #trusted = new WeakSet<ServerConnection>();
  #size = 0;
  #closed = false;
  /** Guards against reentrancy: closing a connection calls `serve` again. */
  #serving = false;
  #refusedUntilMs = 0;
  #lanes = 0;
  #sequencesAreAsked = false;
  readonly #reserved = new ReservedPlaces(() => this.serve());

  constructor(key: PoolKey, options: RouterOptions, budget: ServerBudget, hasReplayed: ReplayCheck) {
    this.key = key;
    this.#options = options;
    this.#budget = budget;
    this.#hasReplayed = hasReplayed;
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
    return this.#size - this.#idle.length - this.#opening.size;
  }

  get waitingCount(): number {
    return this.#waiting.size;
  }

  /** True if lanes (multiplexed connections) should return a connection to waiting sessions. Normally they need not: a short queue clears quickly, and closing a lane would add all its reads to the queue. They must if they hold more than half of the pool, or if they hold a sizable share and a session has waited long. */
  get lanesMustYield(): boolean {
    const first = this.#waiting.peek();
    if (first === undefined) return false;
    if (this.#lanes * 2 > this.#size) return true;
    return this.#lanes * FEW_LANES > this.#size && performance.now() - first.sinceMs > LANE_PATIENCE_MS;
  }

  noteLanes(change: 1 | -1): void {
    this.#lanes += change;
  }

  /** True if clients are waiting in this pool, or in another pool because the server's limit is reached. */
  get isShort(): boolean {
    if (this.#waiting.size > 0) return true;
    if (this.#budget.used < this.#options.maxServerConnections) return false;
    for (const pool of this.#budget.pools) if (pool.waitingCount > 0) return true;
    return false;
  }

  get unused(): boolean {
    return this.#size === 0 && this.#waiting.size === 0;
  }

  /** True if a connection can be given to a lane without starving sessions that need a dedicated one. If sessions are already waiting, a few lanes shorten the queue, so they may join it. */
  get canSpare(): boolean {
    if (this.#waiting.size > 0) return (this.#lanes + 1) * FEW_LANES <= this.#size;
    return this.#idle.length > 0 || this.#size < this.#options.poolSize / 2;
  }

  /** Checks out an idle connection without waiting. Prefers a suitable one that already has these settings, then any suitable one, then any. Returns null if the caller must queue. */
  take(settings: SettingsSet, suits: (connection: ServerConnection) => boolean = any): ServerConnection | null {
    if (this.#waiting.size > 0) return null;
    return this.#pop('address', settings, suits) ?? this.#pop('address', null, suits) ?? this.#pop('address', null);
  }

  /** Like {@link tryAcquire}, for a session that may call currval() or lastval(), or may overwrite these values for others. Prefers the session's previous connection, then one whose sequence state no live session owns. May return null despite idle connections if opening a new one is better. */
  takeFor(session: SequenceUser, settings: SettingsSet, suits: (connection: ServerConnection) => boolean): ServerConnection | null {
    if (this.#waiting.size > 0) return null;
    const isOwn = (connection: ServerConnection): boolean => connection.sequencesOf === session && suits(connection);
    const isFree = ({ sequencesOf }: ServerConnection): boolean => sequencesOf === null || sequencesOf.hasEnded;
    const found =
      this.#pop('address', null, isOwn) ?? this.#pop('address', settings, c => isFree(c) && suits(c)) ?? this.#pop('address', null, isFree);
    if (found !== null || this.#size < this.#ownConnections) return found;
    // Sessions read their sequence values soon after writing, so take the connection that has been idle the longest.
    const at = this.#sequencesAreAsked ? this.#idle.findIndex(({ address }) => address.socket === undefined) : -1;
    return at < 0 ? this.take(settings, suits) : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** Up to this pool size, each connection is reserved for the session that last wrote on it. */
  get #ownConnections(): number {
    const { poolSize, maxServerConnections } = this.#options;
    const share = Math.floor(Math.min(poolSize, maxServerConnections) / 2);
    return this.#sequencesAreAsked ? share : Math.min(share, FEW_CONNECTIONS);
  }

  sequencesAreAsked(): void {
    this.#sequencesAreAsked = true;
  }

  get keepsSequences(): boolean {
    return this.#sequencesAreAsked;
  }

  /** Removes and returns the most recently used idle connection that matches, or null. */
  #pop(reach: Reach, settings: SettingsSet | null, suits: (connection: ServerConnection) => boolean = any): ServerConnection | null {
    const fits = (connection: ServerConnection): boolean =>
      (connection.address.socket === undefined || reach === 'socket') &&
      (settings === null || connection.applied === settings) &&
      suits(connection);
    const at = this.#idle.findLastIndex(fits);
    return at < 0 ? null : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** Queues for a connection. The promise rejects with RouterFailure (queue full or timeout), LoginRefused, CheckoutSuperseded or a connection error. */
  acquire(reach: Reach = 'address'): Acquisition {
    if (this.#closed) return { connection: Promise.reject(new Superseded()), cancel: () => undefined };
    if (this.#waiting.size >= this.#options.maxWaiting) return { connection: Promise.reject(queueFull()), cancel: () => undefined };
    const waiter = new Waiter(reach, this.#options.queueTimeoutMs, () => this.#size);
    this.#waiting.push(waiter);
    this.serve();
    return { connection: waiter.connection, cancel: () => waiter.giveUp(new Superseded()) };
  }

  /** Opens connections in advance. */
  warm(count: number): void {
    for (let i = 0; i < count; i++) {
      this.acquire().connection.then(
        connection => this.release(connection),
        () => undefined,
      );
    }
  }

  /** Returns a connection to the pool, or closes it if it cannot be reused. */
  release(connection: ServerConnection): void {
    connection.owner = this;
    connection.isNew = false;
    if (connection.lost) return;
    if (connection.cancelling > 0) {
      // A cancel request in flight must not hit the next client's statement.
      connection.onQuiet = () => this.release(connection);
      return;
    }
    if (this.key.user.logins === 'own') {
      // No other client may use this connection, and its own client checks out again only after losing it.
      connection.end();
      return;
    }
    // Dirty replica connections are closed rather than cleaned. User code runs on a replica only if a client forces it.
    const unclean = !this.#trusted.has(connection) || !connection.idle || (connection.role === 'replica' && connection.tainted);
    // Connections in reserved slots are closed as soon as they are released.
    const tooMany = this.#size > this.#options.poolSize || this.#budget.used > this.#options.maxServerConnections;
    if (this.#closed || unclean || tooMany) {
      connection.destroy(new Error('the connection cannot be used again'));
      return;
    }
    if (this.#isOld(connection) || !this.#mayRest(this.#idle.length + 1)) {
      connection.end();
      return;
    }
    connection.prepared.hasTemporary = false;
    connection.socket.resume();
    connection.idleSinceMs = performance.now();
    this.#idle.push(connection);
    this.serve();
  }

  /** Hands idle connections to waiters, and opens new ones if the limits allow. */
  serve(): void {
    if (this.#serving) return;
    this.#serving = true;
    while (this.#serveFirst());
    this.#serving = false;
  }

  /** Tries to serve the first waiter. Returns true if the caller should continue with the next. */
  #serveFirst(): boolean {
    const waiter = this.#waiting.peek();
    if (waiter === undefined) return false;
    if (waiter.isDone) {
      this.#waiting.shift();
      return true;
    }
    const isFull = this.#budget.used >= this.#options.maxServerConnections;
    if (waiter.reach === 'rather-new' && (isFull || !this.#hasRoom())) waiter.reach = 'address';
    const free = this.#bestFor(waiter.reach);
    if (free === null && (this.#opening.size >= MAX_OPENING || !(this.#hasRoom() || this.#makeRoom()))) return false;
    this.#waiting.shift();
    if (free === null) void this.#open(waiter);
    else waiter.take(free);
    return true;
  }

  /** If the server has a Unix socket, a lane takes only a socket connection. Otherwise it takes a TCP connection. */
  #bestFor(reach: Reach): ServerConnection | null {
    if (reach === 'new' || reach === 'rather-new') return null;
    if (reach === 'address' || this.key.server.socket === undefined) return this.#pop(reach, null);
    const at = this.#idle.findLastIndex(({ address }) => address.socket !== undefined);
    return at < 0 ? null : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** Closes an idle connection, which is of a kind that the first waiter cannot use. Returns true if that made room. */
  #makeRoom(): boolean {
    return !this.#closed && performance.now() >= this.#refusedUntilMs && this.evictIdle() && this.#hasRoom();
  }

  /** Applies changed options, which may raise or lower the limits. */
  onOptions(): void {
    for (let surplus = this.#size - this.#options.poolSize; surplus > 0 && this.#idle.length > 0; surplus--) this.#idle.shift()?.end();
    this.serve();
  }

  /** Once new logins get a different pool, this one keeps at most one idle connection per remaining client. */
  #mayRest(count: number): boolean {
    const { isCurrent, clients } = this.key.user;
    return isCurrent || count <= clients;
  }

  /** Closes idle connections that no client can use. */
  trim(): void {
    while (this.#idle.length > 0 && !this.#mayRest(this.#idle.length)) this.#idle.shift()?.end();
  }

  /** Connections of an outdated login never expire, because a new connection would not match what its clients logged in to. */
  #isOld({ openedAtMs }: ServerConnection): boolean {
    return this.key.user.isCurrent && performance.now() - openedAtMs > this.#options.serverLifetimeMs;
  }

  /** Closes connections that have been idle since before `beforeMs`, and those that exceed their lifetime. */
  closeIdle(beforeMs: number): void {
    for (const connection of this.#idle.filter(idle => this.#isOld(idle))) connection.end();
    this.trim();
    while (this.#idle.length > 0 && (this.#idle[0] as ServerConnection).idleSinceMs < beforeMs) this.#idle.shift()?.end();
  }

  /** Closes the oldest idle connection to make room on the server. Returns false if there is none. */
  evictIdle(): boolean {
    const oldest = this.#idle.shift();
    oldest?.end();
    return oldest !== undefined;
  }

  /** Closes the pool and fails all waiters, typically because the server's role has changed. */
  close(): void {
    this.#closed = true;
    for (const abort of this.#opening) abort.abort();
    for (const connection of this.#idle.splice(0)) connection.end();
    for (const waiter of this.#waiting.clear()) waiter.giveUp(new Superseded());
    this.#budget.pools.delete(this);
  }

  #hasRoom(): boolean {
    const { poolSize, maxServerConnections } = this.#options;
    if (this.#closed || performance.now() < this.#refusedUntilMs) return false;
    const isShort = this.#size >= poolSize || this.#budget.used >= maxServerConnections;
    const first = this.#waiting.peek();
    const reservedPlaces = isShort && first !== undefined ? this.#reserved.openFor(first.sinceMs, this.key.user.facts.reservedPlaces) : 0;
    if (this.#size >= poolSize + reservedPlaces) return false;
    for (const other of this.#budget.pools) {
      if (other === this || other.waitingCount > 0) continue;
      while (this.#budget.used >= maxServerConnections && other.evictIdle());
    }
    return this.#budget.used < maxServerConnections + reservedPlaces;
  }

  /** Per-role and per-database connection limits also count idle connections of other pools, so close one of those. Returns false if there is none. */
  #evictKin(): boolean {
    const { identity, database } = this.key.user;
    for (const other of this.#budget.pools) {
      const { user } = other.key;
      const isKin = user.identity.user === identity.user || user.database === database;
      if (other !== this && isKin && other.evictIdle()) return true;
    }
    return false;
  }

  async #open(waiter: Waiter): Promise<void> {
    const abort = new AbortController();
    this.#opening.add(abort);
    this.#count(1);
    try {
      const reach = waiter.reach === 'socket' ? 'socket' : 'address';
      const connection = await openPooled(this.key, reach, this.#options, this.#hasReplayed, abort.signal);
      connection.pool = this;
      this.connections.add(connection);
      this.#trusted.add(connection);
      connection.onClosed = () => this.#forget(connection);
      if (waiter.isDone || this.#closed) this.release(connection);
      else waiter.take(connection);
    } catch (error) {
      this.#count(-1);
      this.#refused(waiter, error as Error);
    } finally {
      this.#opening.delete(abort);
      this.serve();
    }
  }

  /** Fails the waiter with the login error, unless the server is merely full, in which case the waiter is queued again. */
  #refused(waiter: Waiter, error: Error): void {
    if (waiter.reach === 'rather-new' && !this.#closed && this.#size > this.#lanes) {
      waiter.reach = 'address';
      this.#waiting.unshiftAll([waiter]);
      return this.serve();
    }
    const code = error instanceof LoginRefused ? error.fields.code : null;
    // Clients stay logged in when their password or privileges are revoked. Existing connections keep serving them until a client logs in after the change.
    const isShared = NOT_ANY_MORE.has(code) && this.#size > this.#lanes && performance.now() - waiter.sinceMs < SHARE_PATIENCE_MS;
    const isFull = code === TOO_MANY_CONNECTIONS || isShared;
    const hasMadeRoom = isFull && !this.#closed && this.#evictKin();
    if (this.#closed) waiter.giveUp(new Superseded());
    else if (isFull && (hasMadeRoom || this.#size > 0)) {
      const pauseMs = hasMadeRoom ? CLOSING_MS : REFUSED_PAUSE_MS;
      this.#refusedUntilMs = performance.now() + pauseMs;
      // A timer can fire up to a millisecond early, which would leave the waiters unserved.
      setTimeout(() => this.serve(), pauseMs + 1).unref();
      this.#waiting.unshiftAll([waiter]);
    } else waiter.giveUp(error);
    this.serve();
  }

  /** Ensures that no currently open connection is handed out again. When a server dies, its backends exit one by one, so a request sent to a surviving backend would be lost too. Only a new connection proves that the server is alive. */
  distrust(): void {
    this.#trusted = new WeakSet();
    this.closeIdle(Number.POSITIVE_INFINITY);
  }

  #forget(connection: ServerConnection): void {
    this.connections.delete(connection);
    const at = this.#idle.indexOf(connection);
    if (at >= 0) this.#idle.splice(at, 1);
    else if (connection.wasCutOff) for (const pool of this.#budget.pools) pool.distrust();
    this.#count(-1);
    // Waiters in any pool of this server may have been blocked by its connection limit.
    for (const pool of this.#budget.pools) pool.serve();
  }

  #count(change: 1 | -1): void {
    this.#size += change;
    this.#budget.used += change;
  }

  // ---- Events of idle connections, which have no session to receive them

  onAnswer(from: ServerConnection): void {
    from.destroy(new Error('an answer that nobody waits for'));
  }
  onAside(): void {}
  onChunkEnd(): void {}
  onDrain(): void {}
  onLost(): void {}
}
