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

/** A place in the queue for a connection. */
export interface Acquisition {
  readonly connection: Promise<ServerConnection>;
  /** Gives the place up. A connection that is on its way goes back to the pool. */
  readonly cancel: () => void;
}

/** The backends of one server that all its pools together may have. */
export interface ServerBudget {
  used: number;
  readonly pools: Set<Pool>;
}

/**
 * Connections that are opened at the same time: each costs the server a process, and what a crowd waits for is soon answered by the first few. Who needs
 * all of them gets them as quickly as the server makes them.
 */
const MAX_OPENING = 4;
/** Up to so many connections each session that writes has its own: an application with few clients can use currval() and lastval() as on a server. */
const FEW_CONNECTIONS = 8;
/** Who waits longer than this for a connection gets one that is a lane, where lanes are more than one connection in so many. */
const LANE_PATIENCE_MS = 250;
const FEW_LANES = 8;
/** After a server said that it has too many connections, it is not asked for more for this long. */
const REFUSED_PAUSE_MS = 500;
/** A connection that was closed counts on the server until its process has ended. */
const CLOSING_MS = 20;
/** Who cannot log in any more has so long to get a connection from before: those who have them may never give them back. */
const SHARE_PATIENCE_MS = 1_000;
const TOO_MANY_CONNECTIONS = '53300';
/** A wrong password, a role or an address that may not log in, a database that takes nobody, or not this role. */
const NOT_ANY_MORE: ReadonlySet<string | null> = new Set(['28P01', '28000', '55000', '42501']);

const any = (): boolean => true;

/** Connections of one user to one database on one server, shared by sessions between their units of work. First come, first served. */
export class Pool implements ConnectionHome {
  readonly key: PoolKey;
  /** All that are open, whoever has them. */
  readonly connections: Set<ServerConnection> = new Set();
  readonly #options: RouterOptions;
  readonly #budget: ServerBudget;
  readonly #hasReplayed: ReplayCheck;
  /** Free connections; the last one was used last. */
  readonly #idle: ServerConnection[] = [];
  readonly #waiting = new Deque<Waiter>();
  readonly #opening = new Set<AbortController>();
  /** Connections that were made since the last {@link distrust}. */
  #trusted = new WeakSet<ServerConnection>();
  #size = 0;
  #closed = false;
  /** Closing a connection calls back in here. */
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

  /** Connections that are open or being opened. */
  get size(): number {
    return this.#size;
  }

  get idleCount(): number {
    return this.#idle.length;
  }

  /** Connections on loan. */
  get busyCount(): number {
    return this.#size - this.#idle.length - this.#opening.size;
  }

  get waitingCount(): number {
    return this.#waiting.size;
  }

  /**
   * A few who wait are served by the other connections in a moment; the reads of the many go on in the lanes meanwhile, or all would come here. Not so where
   * lanes are most of what there is, or somebody has waited long and they are more than a few.
   */
  get lanesMustYield(): boolean {
    const first = this.#waiting.peek();
    if (first === undefined) return false;
    if (this.#lanes * 2 > this.#size) return true;
    return this.#lanes * FEW_LANES > this.#size && performance.now() - first.sinceMs > LANE_PATIENCE_MS;
  }

  noteLanes(change: 1 | -1): void {
    this.#lanes += change;
  }

  /** Clients wait here, or in another pool for room on this server. */
  get isShort(): boolean {
    if (this.#waiting.size > 0) return true;
    if (this.#budget.used < this.#options.maxServerConnections) return false;
    for (const pool of this.#budget.pools) if (pool.waitingCount > 0) return true;
    return false;
  }

  get unused(): boolean {
    return this.#size === 0 && this.#waiting.size === 0;
  }

  /**
   * True when a connection can be had for a lane without keeping those who need one of their own from it. Where many wait already, a few lanes are what
   * makes the queue shorter: they take their turn in it.
   */
  get canSpare(): boolean {
    if (this.#waiting.size > 0) return (this.#lanes + 1) * FEW_LANES <= this.#size;
    return this.#idle.length > 0 || this.#size < this.#options.poolSize / 2;
  }

  /** A free connection at once, best one with these settings, or at least one that suits; null: it takes a wait. */
  take(settings: SettingsSet, suits: (connection: ServerConnection) => boolean = any): ServerConnection | null {
    if (this.#waiting.size > 0) return null;
    return this.#pop('address', settings, suits) ?? this.#pop('address', null, suits) ?? this.#pop('address', null);
  }

  /**
   * The same for a session that may ask what it drew from sequences, and may take that away from others: best its own connection, then one that nobody may ask on.
   * Null although there are free ones: it is better to open another.
   */
  takeFor(session: SequenceUser, settings: SettingsSet, suits: (connection: ServerConnection) => boolean): ServerConnection | null {
    if (this.#waiting.size > 0) return null;
    const isOwn = (connection: ServerConnection): boolean => connection.sequencesOf === session && suits(connection);
    const isFree = ({ sequencesOf }: ServerConnection): boolean => sequencesOf === null || sequencesOf.hasEnded;
    const found =
      this.#pop('address', null, isOwn) ?? this.#pop('address', settings, c => isFree(c) && suits(c)) ?? this.#pop('address', null, isFree);
    if (found !== null || this.#size < this.#ownConnections) return found;
    // What somebody asks for, he asks for soon: the connection that has rested longest is the least likely to be missed.
    const at = this.#sequencesAreAsked ? this.#idle.findIndex(({ address }) => address.socket === undefined) : -1;
    return at < 0 ? this.take(settings, suits) : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** So many connections are each left to the session that wrote there last. */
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

  /** A free connection, used last of all that fit. */
  #pop(reach: Reach, settings: SettingsSet | null, suits: (connection: ServerConnection) => boolean = any): ServerConnection | null {
    const fits = (connection: ServerConnection): boolean =>
      (connection.address.socket === undefined || reach === 'socket') &&
      (settings === null || connection.applied === settings) &&
      suits(connection);
    const at = this.#idle.findLastIndex(fits);
    return at < 0 ? null : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** A place in the queue. Rejects with RouterFailure (full, too long), LoginRefused, Superseded or what went wrong while connecting. */
  acquire(reach: Reach = 'address'): Acquisition {
    if (this.#closed) return { connection: Promise.reject(new Superseded()), cancel: () => undefined };
    if (this.#waiting.size >= this.#options.maxWaiting) return { connection: Promise.reject(queueFull()), cancel: () => undefined };
    const waiter = new Waiter(reach, this.#options.queueTimeoutMs, () => this.#size);
    this.#waiting.push(waiter);
    this.serve();
    return { connection: waiter.connection, cancel: () => waiter.giveUp(new Superseded()) };
  }

  /** Connects ahead of those who will ask. */
  warm(count: number): void {
    for (let i = 0; i < count; i++) {
      this.acquire().connection.then(
        connection => this.release(connection),
        () => undefined,
      );
    }
  }

  /** Takes a connection back. Whatever is not clean is closed. */
  release(connection: ServerConnection): void {
    connection.owner = this;
    connection.isNew = false;
    if (connection.lost) return;
    if (connection.cancelling > 0) {
      // A cancel that is on its way must not meet the next client's statement.
      connection.onQuiet = () => this.release(connection);
      return;
    }
    if (this.key.user.logins === 'own') {
      // Nobody else may have it, and its client comes back for it only after a loss.
      connection.end();
      return;
    }
    // What a user's code may have left on a replica is not looked for: such code runs there only when a client insists.
    const unclean = !this.#trusted.has(connection) || !connection.idle || (connection.role === 'replica' && connection.tainted);
    // Reserved places are free again as soon as they are left.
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

  /** Gives free connections and room for new ones to those who wait. */
  serve(): void {
    if (this.#serving) return;
    this.#serving = true;
    while (this.#serveFirst());
    this.#serving = false;
  }

  /** True: look at the next. */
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

  /** A lane gets a connection of the other kind only where there could be none of its own. */
  #bestFor(reach: Reach): ServerConnection | null {
    if (reach === 'new' || reach === 'rather-new') return null;
    if (reach === 'address' || this.key.server.socket === undefined) return this.#pop(reach, null);
    const at = this.#idle.findLastIndex(({ address }) => address.socket !== undefined);
    return at < 0 ? null : (this.#idle.splice(at, 1)[0] ?? null);
  }

  /** What is free here is of the kind that nobody waits for. */
  #makeRoom(): boolean {
    return !this.#closed && performance.now() >= this.#refusedUntilMs && this.evictIdle() && this.#hasRoom();
  }

  /** The options have changed: there may be room for more, or too many. */
  onOptions(): void {
    for (let surplus = this.#size - this.#options.poolSize; surplus > 0 && this.#idle.length > 0; surplus--) this.#idle.shift()?.end();
    this.serve();
  }

  /** Connections with what new clients do not get any more rest only for the clients from before. */
  #mayRest(count: number): boolean {
    const { isCurrent, clients } = this.key.user;
    return isCurrent || count <= clients;
  }

  /** Closes free connections that nobody can want. */
  trim(): void {
    while (this.#idle.length > 0 && !this.#mayRest(this.#idle.length)) this.#idle.shift()?.end();
  }

  /** Where logins have another outcome by now, a new connection would not be what its clients have logged in to: the old ones are kept for them. */
  #isOld({ openedAtMs }: ServerConnection): boolean {
    return this.key.user.isCurrent && performance.now() - openedAtMs > this.#options.serverLifetimeMs;
  }

  /** Closes connections that nobody has used since then, and those that are too old. */
  closeIdle(beforeMs: number): void {
    for (const connection of this.#idle.filter(idle => this.#isOld(idle))) connection.end();
    this.trim();
    while (this.#idle.length > 0 && (this.#idle[0] as ServerConnection).idleSinceMs < beforeMs) this.#idle.shift()?.end();
  }

  /** Makes room on the server for another pool. False: there is no free connection here. */
  evictIdle(): boolean {
    const oldest = this.#idle.shift();
    oldest?.end();
    return oldest !== undefined;
  }

  /** The server is no longer what it was: nobody gets a connection any more. */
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

  /** Roles and databases have limits of their own on the server, which count what rests in other pools. False: nothing does. */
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

  /** One failed login is the answer to one who waits, unless the server is only full: then its turn will come. */
  #refused(waiter: Waiter, error: Error): void {
    if (waiter.reach === 'rather-new' && !this.#closed && this.#size > this.#lanes) {
      waiter.reach = 'address';
      this.#waiting.unshiftAll([waiter]);
      return this.serve();
    }
    const code = error instanceof LoginRefused ? error.fields.code : null;
    // Whoever is logged in stays so when the password or a right is taken away: what is open serves him until a client from after that comes.
    const isShared = NOT_ANY_MORE.has(code) && this.#size > this.#lanes && performance.now() - waiter.sinceMs < SHARE_PATIENCE_MS;
    const isFull = code === TOO_MANY_CONNECTIONS || isShared;
    const hasMadeRoom = isFull && !this.#closed && this.#evictKin();
    if (this.#closed) waiter.giveUp(new Superseded());
    else if (isFull && (hasMadeRoom || this.#size > 0)) {
      const pauseMs = hasMadeRoom ? CLOSING_MS : REFUSED_PAUSE_MS;
      this.#refusedUntilMs = performance.now() + pauseMs;
      // A timer may be early by less than a millisecond: then nobody would be served again.
      setTimeout(() => this.serve(), pauseMs + 1).unref();
      this.#waiting.unshiftAll([waiter]);
    } else waiter.giveUp(error);
    this.serve();
  }

  /**
   * No connection that is open now is handed out again. When a server dies its processes end one after the other: what is given to one that is still there would be lost as
   * well. Only a new connection shows that it lives.
   */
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
    // Whoever waits for room on this server, here or in another pool.
    for (const pool of this.#budget.pools) pool.serve();
  }

  #count(change: 1 | -1): void {
    this.#size += change;
    this.#budget.used += change;
  }

  // ---- what a free connection says: nobody is there to hear it

  onAnswer(from: ServerConnection): void {
    from.destroy(new Error('an answer that nobody waits for'));
  }
  onAside(): void {}
  onChunkEnd(): void {}
  onDrain(): void {}
  onLost(): void {}
}
