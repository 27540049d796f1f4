// Checks backend connections out of the pools for one session, and returns them, cleaned if necessary, when the session
// no longer needs them.

import { type OwnerField, type RoutableServer } from '@understudy/core/routing';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import { CLEANUP_TIMEOUT_MS, resetConnection } from '../backend/reset-connection.ts';
import type { SettingValueMap } from '../backend/settings-set.ts';
import type { ServerRole } from '../pool/open-connection.ts';
import { BackendPool, type CheckoutCriteria, type PendingCheckout } from '../pool/pool.ts';
import { derivePoolUserWithSettings, type PoolUser } from '../pool/pool-users.ts';
import { getDefinitionCheck } from '../requests/definition-check.ts';
import type { SessionState } from '../state/session-state.ts';
import type { SessionContext } from './session-context.ts';

/** Number of requests that a session may run on one checkout while other clients wait for a connection. */
const FAIR_SHARE_REQUESTS = 64;

/** All connections that a session has to itself. Lanes and snapshot holders are shared, and belong to no session. */
export class SessionBackends {
  readonly #context: SessionContext;
  readonly #owner: BackendConnectionOwner;
  readonly user: PoolUser;
  /**
   * The credentials and login settings with which the session's connections log in. The same as `user` until {@link
   * switchLoginSettings} is called.
   */
  #loginUser: PoolUser;
  /**
   * The settings that the session's connections pass to the server at login, taken from the client's startup message.
   * Null if the session uses the ordinary shared connections, which log in without client settings.
   */
  #loginSettings: SettingValueMap | null = null;
  primary: BackendConnection | null = null;
  replica: BackendConnection | null = null;
  /** The connection on which `EarlyBegin` has begun the transaction, until a request needs the primary. */
  reserved: BackendConnection | null = null;
  #pendingCheckout: PendingCheckout | null = null;
  #pendingRole: ServerRole = 'primary';
  /** Number of requests sent since the last checkout. */
  #requestsSinceCheckout = 0;
  hasEnded = false;
  /** The connections that have run a text or a definition which the router has not analyzed. */
  #retired: WeakSet<BackendConnection> | null = null;
  /**
   * The server role (primary or replica) for which the next checkout must open a new connection, because state that
   * other clients left on pooled connections would affect this session. Null if any connection will do.
   */
  #roleNeedingNewConnection: ServerRole | null = null;
  /** For each field, the connections that the session has had since {@link disownLeftovers}. */
  #disowned: Map<OwnerField, WeakSet<BackendConnection>> | null = null;

  constructor(context: SessionContext, owner: BackendConnectionOwner, user: PoolUser) {
    this.#context = context;
    this.#owner = owner;
    this.user = user;
    this.#loginUser = user;
    user.clientCount += 1;
  }

  /**
   * Returns true if the session's connections log in with exactly these settings. The session's startup settings can
   * come to differ from those used at login, because the router adds the old value to them when a role or database
   * default changes on the server.
   */
  usesLoginSettings(settings: SettingValueMap): boolean {
    return this.#loginSettings?.equals(settings) === true;
  }

  /**
   * Switches to connections that log in with these settings. The current connections go back to their pools, so the
   * caller must ensure that they hold no session state.
   */
  switchLoginSettings(settings: SettingValueMap): void {
    this.forEach(connection => this.release(connection));
    this.#loginUser = derivePoolUserWithSettings(this.user, settings.values);
    this.#loginSettings = settings;
  }

  /** Calls `action` for each checked-out connection. */
  forEach(action: (connection: BackendConnection) => void): void {
    if (this.primary !== null) action(this.primary);
    if (this.replica !== null) action(this.replica);
    if (this.reserved !== null) action(this.reserved);
  }

  /** Checks out an idle connection. Returns null if the caller must wait for one. */
  tryAcquire(
    server: RoutableServer,
    role: ServerRole,
    term: number,
    criteria: CheckoutCriteria,
  ): BackendConnection | null {
    if (this.#roleNeedingNewConnection === role) return null;
    const pool = this.#context.pools.getPool(server, role, term, this.#loginUser);
    if (role === 'replica') this.#context.lanes.releaseLittleUsedLane(pool);
    const connection = pool.tryAcquire(criteria);
    return connection === null ? null : this.attach(connection);
  }

  /**
   * Waits for a connection. Rejects with `RouterFailure`, `LoginRefused`, `CheckoutSuperseded` or a connection error.
   */
  async acquire(
    server: RoutableServer,
    role: ServerRole,
    term: number,
    criteria: CheckoutCriteria = {},
  ): Promise<BackendConnection> {
    const pool = this.#context.pools.getPool(server, role, term, this.#loginUser);
    const checkout = pool.acquire(
      this.#roleNeedingNewConnection === role ? { ...criteria, accepts: () => false } : criteria,
    );
    this.#pendingCheckout = checkout;
    this.#pendingRole = role;
    try {
      const connection = await checkout.connection;
      if (!this.hasEnded && !connection.isLost) return this.attach(connection);
      this.#context.pools.release(connection);
      throw new Error('the session has ended, or the connection was lost');
    } finally {
      if (this.#pendingCheckout === checkout) this.#pendingCheckout = null;
    }
  }

  /** Returns null unless a primary accepts new transactions. */
  getPrimaryPool(): BackendPool | null {
    const { primary, term } = this.#context.topologyTracker.topology;
    return primary.kind === 'open'
      ? this.#context.pools.getPool(primary.server, 'primary', term, this.#loginUser)
      : null;
  }

  get isQueued(): boolean {
    return this.#pendingCheckout !== null;
  }

  get isQueuedForPrimary(): boolean {
    return this.isQueued && this.#pendingRole === 'primary';
  }

  /** Cancels the wait for a connection. */
  cancelCheckout(): void {
    this.#pendingCheckout?.cancel();
  }

  /**
   * Makes the session treat what it has left on any connection like another client's leftovers, which a checkout
   * removes before they can be observed. This defers the primary's part of RESET ALL and DISCARD ALL.
   */
  disownLeftovers(field: OwnerField): void {
    (this.#disowned ??= new Map()).set(field, new WeakSet());
    this.forEach(connection => this.disownOnce(connection));
  }

  /** Applies {@link disownLeftovers} to a connection that has been checked out for the session. */
  disownOnce(connection: BackendConnection): void {
    if (this.#disowned === null) return;
    for (const [field, connections] of this.#disowned) {
      if (!connections.has(connection)) connection.record({ kind: 'disowned', field, session: this });
      connections.add(connection);
    }
  }

  /** Keeps a connection for a later {@link attach}. It has run no request, so its loss needs no retry. */
  reserve(connection: BackendConnection): void {
    this.reserved = connection;
    connection.checkOut({
      onResponse: () => undefined,
      onFatalError: (from, frame) => this.#owner.onFatalError?.(from, frame),
      onLost: () => this.detach(connection),
    });
  }

  /** Makes a checked-out connection the one that runs the session's requests. */
  attach(connection: BackendConnection): BackendConnection {
    this.disownOnce(connection);
    connection.checkOut(this.#owner);
    if (this.reserved === connection) this.reserved = null;
    this.#requestsSinceCheckout = 0;
    if (this.#roleNeedingNewConnection === connection.role) this.#roleNeedingNewConnection = null;
    if (connection.role === 'primary') this.primary = connection;
    else this.replica = connection;
    return connection;
  }

  countRequest(): void {
    this.#requestsSinceCheckout += 1;
  }

  /** Returns true if the session has had its share of this connection and other clients are waiting. */
  mustYieldConnection(connection: BackendConnection): boolean {
    return this.#requestsSinceCheckout >= FAIR_SHARE_REQUESTS && connection.pool?.isExhausted === true;
  }

  /** Has the connection closed when the session gives it up, because no command is known to clean it. */
  retire(connection: BackendConnection): void {
    (this.#retired ??= new WeakSet()).add(connection);
  }

  /** Returns a connection with nothing in flight to its pool. */
  release(connection: BackendConnection): void {
    this.detach(connection);
    if (this.#retired?.has(connection)) connection.discard(new Error('it has run SQL that was not analyzed'));
    else this.#returnToPool(connection);
  }

  /** Requests may still be unchecked, as after a retry, or if the client has gone. Their state is then dropped. */
  #returnToPool(connection: BackendConnection): void {
    const check = getDefinitionCheck(connection);
    if (!check.isDue || connection.isLost) return this.#context.pools.release(connection);
    if (connection.pendingResponses.size > 0) return connection.discard(new Error('its requests cannot be checked'));
    connection.checkIn();
    connection.socket.resume();
    if (connection.status !== 'I') connection.endTransactionInBackground('ROLLBACK');
    void check.finish('serializable', true).then(([verdict]) => {
      if (verdict !== 'same') connection.pool?.retire(connection);
      this.#context.pools.release(connection);
    });
  }

  /**
   * Returns the connection to its pool, and makes the next checkout for the same server role use a connection that no
   * client has used.
   */
  releaseAndRequireNewConnection(connection: BackendConnection): void {
    this.release(connection);
    this.#roleNeedingNewConnection = connection.role;
  }

  /** Removes the connection from the session without returning it to its pool. */
  detach(connection: BackendConnection): void {
    if (this.primary === connection) this.primary = null;
    if (this.replica === connection) this.replica = null;
    if (this.reserved === connection) this.reserved = null;
  }

  /**
   * Disposes of the connections after the client has disconnected. The replica connection is released to its pool. What
   * happens to the primary connection depends on its state:
   *
   * - If it is idle and holds no session state, it is released to its pool.
   * - If it is busy, it is closed, which PostgreSQL handles like any lost client.
   * - Otherwise it is reset and then released, or closed if a reset might leave some state behind.
   *
   * A client that connects for each request usually leaves during `runningAudit`, which may therefore finish first.
   */
  end(state: SessionState, runningAudit: Promise<void> | null): void {
    if (!this.hasEnded) this.user.clientCount -= 1;
    this.hasEnded = true;
    this.cancelCheckout();
    const { primary, replica } = this;
    this.primary = null;
    this.replica = null;
    if (runningAudit === null) return this.#dispose(primary, replica, state);
    const connections = [primary, replica].filter(connection => connection !== null);
    for (const connection of connections) connection.checkIn();
    const close = (): void => connections.forEach(each => void each.discard(new Error('the client is gone')));
    const timer = setTimeout(close, CLEANUP_TIMEOUT_MS).unref();
    void runningAudit.then(() => this.#dispose(primary, replica, state), close).finally(() => clearTimeout(timer));
  }

  #dispose(primary: BackendConnection | null, replica: BackendConnection | null, state: SessionState): void {
    if (replica !== null) this.release(replica);
    if (primary === null) return;
    if (this.#retired?.has(primary)) return primary.discard(new Error('the client is gone'));
    if (state.awaitingCatalog !== null) {
      primary.pool?.retire(primary);
      return this.#context.pools.release(primary);
    }
    const isClean = primary.isIdle && !state.pins.isPinned && !state.pins.needsAudit && !state.settings.needsReadBack;
    // A connection that still needs an audit is also closed: server-side code may have defined custom settings on it,
    // and DISCARD ALL does not remove their names.
    if (isClean || primary.pendingResponses.size > 0 || state.pins.preventsBackendReuse || state.pins.needsAudit) {
      if (isClean) this.#returnToPool(primary);
      else primary.discard(new Error('the client is gone'));
    } else void resetConnection(primary).then(() => this.#returnToPool(primary));
  }
}
