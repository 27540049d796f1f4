// Checks backend connections out of the pools for one session, and returns or cleans them when it is done. Also has the functions that read session state back from a backend.

import type { RoutableServer } from '@understudy/core/routing';
import { audit, readAudit } from './audit.ts';
import type { ServerRole } from '../servers/open-pooled.ts';
import type { Acquisition } from '../servers/pool.ts';
import { type PoolUser, withSettingsAtLogin } from '../servers/pool-users.ts';
import { StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection, ServerConnectionOwner } from '../servers/server-connection.ts';
import type { Findings } from './pins.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionState } from './session-state.ts';
import { readSettings } from './settings.ts';
import { SettingsSet } from '../servers/settings-set.ts';

/** Number of requests that a session may run on one checkout while other clients wait for a connection. */
const FAIR_UNITS = 64;
/** Timeout for cleaning a connection after its client has disconnected. */
const CLEAN_TIMEOUT_MS = 5_000;

/** The connections that a session has checked out: at most one to the primary and one to a replica. */
export class SessionServers {
  readonly #context: SessionContext;
  readonly #owner: ServerConnectionOwner;
  readonly #user: PoolUser;
  /** The pool user with which the session's connections log in. */
  #login: PoolUser;
  /** The client's settings with which its connections log in. Null if it uses the shared connections. */
  #atLogin: SettingsSet | null = null;
  #primary: ServerConnection | null = null;
  #replica: ServerConnection | null = null;
  #acquisition: Acquisition | null = null;
  /** Number of requests sent since the last checkout. */
  #units = 0;
  #ended = false;
  /** The server role for which the session needs a new connection, because state left by other clients is in its way. */
  #wantsNew: ServerRole | null = null;
  /** The idle connections to the primary hold sequence state that other clients may still read, so a new connection is preferred. */
  #spares = false;

  constructor(context: SessionContext, owner: ServerConnectionOwner, user: PoolUser) {
    this.#context = context;
    this.#owner = owner;
    this.#user = user;
    this.#login = user;
    user.clients += 1;
  }

  /** Returns true if the session's connections log in with exactly these settings. The client's startup settings grow when login defaults that it must keep are changed. */
  areLoggedInWith(settings: SettingsSet): boolean {
    return this.#atLogin?.equals(settings) === true;
  }

  /** Switches to connections that log in with these settings. Current connections are released, so they must hold no session state. */
  logInWith(settings: SettingsSet): void {
    this.each(connection => this.release(connection));
    this.#login = withSettingsAtLogin(this.#user, settings.values);
    this.#atLogin = settings;
  }

  get hasEnded(): boolean {
    return this.#ended;
  }

  get user(): PoolUser {
    return this.#user;
  }

  get primary(): ServerConnection | null {
    return this.#primary;
  }

  get replica(): ServerConnection | null {
    return this.#replica;
  }

  /** Calls `action` for each checked-out connection. */
  each(action: (connection: ServerConnection) => void): void {
    if (this.#primary !== null) action(this.#primary);
    if (this.#replica !== null) action(this.#replica);
  }

  /** Checks out an idle connection. Returns null if the caller must wait for one. */
  take(
    server: RoutableServer,
    role: ServerRole,
    term: number,
    settings: SettingsSet,
    suits?: (connection: ServerConnection) => boolean,
  ): ServerConnection | null {
    if (this.#wantsNew === role) return null;
    const connection = this.#context.pools.of(server, role, term, this.#login).take(settings, suits);
    return connection === null ? null : this.#keep(connection);
  }

  /** Like {@link tryAcquire}, for the primary. Prefers the connection that has this session's sequence state, and then one whose sequence state no other client may need. While few connections are open, a new one is preferred to taking another client's. */
  takePrimary(
    server: RoutableServer,
    term: number,
    settings: SettingsSet,
    suits: (connection: ServerConnection) => boolean,
  ): ServerConnection | null {
    if (this.#wantsNew === 'primary' || this.#spares) return null;
    const pool = this.#context.pools.of(server, 'primary', term, this.#login);
    const connection = pool.takeFor(this, settings, suits);
    this.#spares = connection === null && pool.idleCount > 0;
    return connection === null ? null : this.#keep(connection);
  }

  /** Waits for a connection. Rejects with `RouterFailure`, `LoginRefused`, `Superseded` or a connection error. */
  async acquire(server: RoutableServer, role: ServerRole, term: number): Promise<ServerConnection> {
    const reach = this.#wantsNew === role ? 'new' : this.#spares && role === 'primary' ? 'rather-new' : 'address';
    const acquisition = this.#context.pools.of(server, role, term, this.#login).acquire(reach);
    this.#acquisition = acquisition;
    try {
      const connection = await acquisition.connection;
      if (!this.#ended && !connection.lost) return this.#keep(connection);
      this.#context.pools.release(connection);
      throw new Error('the session has ended, or the connection was lost');
    } finally {
      if (this.#acquisition === acquisition) this.#acquisition = null;
    }
  }

  /** Cancels the wait for a connection. */
  cancelAcquisition(): void {
    this.#acquisition?.cancel();
  }

  #keep(connection: ServerConnection): ServerConnection {
    connection.owner = this.#owner;
    connection.isUntried = true;
    connection.isSeenAlive = false;
    this.#units = 0;
    if (this.#wantsNew === connection.role) this.#wantsNew = null;
    if (connection.role === 'primary') this.#spares = false;
    if (connection.role === 'primary') this.#primary = connection;
    else this.#replica = connection;
    return connection;
  }

  sent(): void {
    this.#units += 1;
  }

  /** Returns true if the session has had its share of this connection and other clients are waiting. */
  mustYield(connection: ServerConnection): boolean {
    return this.#units >= FAIR_UNITS && (connection.pool?.waitingCount ?? 0) > 0;
  }

  /** Returns a connection with nothing in flight to its pool. */
  release(connection: ServerConnection): void {
    this.forget(connection);
    this.#context.pools.release(connection);
  }

  /** Releases the connection, and makes the next checkout for its role use one that no client has used. */
  renew(connection: ServerConnection): void {
    this.release(connection);
    this.#wantsNew = connection.role;
  }

  forget(connection: ServerConnection): void {
    if (this.#primary === connection) this.#primary = null;
    if (this.#replica === connection) this.#replica = null;
  }

  /** Disposes of the connections after the client has disconnected. A clean connection goes back to its pool. A busy one is closed, which PostgreSQL handles like any lost client. Others are cleaned first, if that is possible. */
  end(state: SessionState): void {
    if (!this.#ended) this.#user.clients -= 1;
    this.#ended = true;
    this.cancelAcquisition();
    const { primary, replica } = this;
    this.#primary = null;
    this.#replica = null;
    if (replica !== null) this.#context.pools.release(replica);
    if (primary === null) return;
    const clean = primary.idle && !state.pins.holds && !state.pins.inDoubt && !state.settings.hasTouched;
    // Code that was not audited may have defined custom setting names, which DISCARD ALL does not remove.
    if (clean || primary.expectations.size > 0 || state.pins.spoilBackend || state.pins.inDoubt) {
      if (clean) this.#context.pools.release(primary);
      else {
        primary.owner = null;
        primary.destroy(new Error('the client is gone'));
      }
    } else void cleanUp(primary, this.#context);
  }
}

/** Resets a connection to its state after login, and returns it to the pool. */
async function cleanUp(connection: ServerConnection, { pools }: SessionContext): Promise<void> {
  connection.owner = connection.pool;
  const timer = setTimeout(() => connection.destroy(new Error('the connection could not be cleaned in time')), CLEAN_TIMEOUT_MS);
  try {
    if (connection.status !== 'I') await connection.ask('ROLLBACK');
    await connection.ask('DISCARD ALL');
    connection.prepared.forgetAll();
    connection.prepared.transactionIsOver();
    connection.applied = SettingsSet.EMPTY;
    connection.tainted = false;
    pools.release(connection);
  } catch (error) {
    connection.destroy(error as Error);
  } finally {
    clearTimeout(timer);
  }
}

/** Queries the connection for the current values of the settings that the session has touched. */
export async function learnSettings(connection: ServerConnection, { settings }: SessionState): Promise<void> {
  const question = settings.takeQuestion();
  if (question === null) return;
  const [row] = await connection.ask(question.sql);
  connection.applied = settings.learn(readSettings(question.names, row), connection.applied, connection.givenAtLogin);
}

/** Audits the connection, and updates the session's settings and pins. `namesSetByCode` holds the custom settings that the database's functions set. */
export async function auditSession(
  connection: ServerConnection,
  state: SessionState,
  user: PoolUser,
  named: ReadonlySet<string>,
): Promise<void> {
  state.pins.settle(await auditSettings(connection, state, user, named));
}

/** Audits the connection, but updates only the session's settings. Any other state that is found ends with the connection. */
export async function auditSettings(
  connection: ServerConnection,
  { settings, settingNames }: SessionState,
  user: PoolUser,
  named: ReadonlySet<string>,
): Promise<Findings> {
  const customNames = [...new Set([...settings.customNames, ...named])];
  settings.forgetTouched();
  const [row] = await connection.ask(audit(user.identity.user, customNames));
  const findings = readAudit(row);
  if (findings === null)
    throw new StatementRefused({ severity: 'ERROR', code: 'XX000', message: 'the audit of a session was not answered' });
  // A name that the connection did not have before was defined by this session.
  for (const name of findings.custom.keys()) if (!connection.settingNames.has(name)) settingNames.add(name);
  for (const name of findings.custom.keys()) connection.settingNames.add(name);
  connection.applied = settings.learnAll(findings.settings, findings.custom, connection.givenAtLogin);
  if (findings.pins.includes('temporary objects')) connection.prepared.hasTemporary = true;
  // Server-side code can deallocate all prepared statements, but not a single one by name.
  if (!findings.hasStatements) connection.prepared.forgetAll();
  return findings;
}
