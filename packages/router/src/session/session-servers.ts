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

/** Units that a session may run on a connection without giving it back, while others wait for one. */
const FAIR_UNITS = 64;
/** To take the leftovers of a client that is gone off its connection. */
const CLEAN_TIMEOUT_MS = 5_000;

/** The connections that a session has on loan from the pools: at most one to the primary and one to a replica. */
export class SessionServers {
  readonly #context: SessionContext;
  readonly #owner: ServerConnectionOwner;
  readonly #user: PoolUser;
  /** As whom its connections are logged in. */
  #login: PoolUser;
  /** The client's settings that they are logged in with; null: they are anybody's. */
  #atLogin: SettingsSet | null = null;
  #primary: ServerConnection | null = null;
  #replica: ServerConnection | null = null;
  #acquisition: Acquisition | null = null;
  /** Units sent since the connection was taken. */
  #units = 0;
  #ended = false;
  /** What others have left on the connections to the primary, or to replicas, is in this session's way. */
  #wantsNew: ServerRole | null = null;
  /** On the free connections to the primary others may still ask what they drew from sequences. */
  #spares = false;

  constructor(context: SessionContext, owner: ServerConnectionOwner, user: PoolUser) {
    this.#context = context;
    this.#owner = owner;
    this.#user = user;
    this.#login = user;
    user.clients += 1;
  }

  /** Its connections are logged in with these settings of the client's, which grow when defaults that it has to keep are changed. */
  areLoggedInWith(settings: SettingsSet): boolean {
    return this.#atLogin?.equals(settings) === true;
  }

  /** From now on they are. Those on loan go back: nothing of the session may be on them. */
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

  /** Does something with each connection on loan. */
  each(action: (connection: ServerConnection) => void): void {
    if (this.#primary !== null) action(this.#primary);
    if (this.#replica !== null) action(this.#replica);
  }

  /** A free connection at once; null: it takes a wait. */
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

  /**
   * The same at the primary: the connection on which the session may have drawn from sequences, or else one on which nobody did who may ask for it. Where few are open
   * a new one is made rather than somebody's taken.
   */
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

  /** Waits for a connection. Rejects with RouterFailure, LoginRefused, Superseded or what went wrong on the way. */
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

  /** Ends the wait for a connection. */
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

  /** Others have waited long enough for this connection. */
  mustYield(connection: ServerConnection): boolean {
    return this.#units >= FAIR_UNITS && (connection.pool?.waitingCount ?? 0) > 0;
  }

  /** Gives a connection back on which nothing is under way. */
  release(connection: ServerConnection): void {
    this.forget(connection);
    this.#context.pools.release(connection);
  }

  /** Gives the connection back for one that nobody has had. */
  renew(connection: ServerConnection): void {
    this.release(connection);
    this.#wantsNew = connection.role;
  }

  forget(connection: ServerConnection): void {
    if (this.#primary === connection) this.#primary = null;
    if (this.#replica === connection) this.#replica = null;
  }

  /**
   * The client is gone. What carries nothing of it goes back; what is at work for it is cut, as PostgreSQL itself notices a client that is gone; the rest
   * is cleaned first.
   */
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
    // Code whose doings no audit has seen may have made names of settings known, which DISCARD ALL does not take back.
    if (clean || primary.expectations.size > 0 || state.pins.spoilBackend || state.pins.inDoubt) {
      if (clean) this.#context.pools.release(primary);
      else {
        primary.owner = null;
        primary.destroy(new Error('the client is gone'));
      }
    } else void cleanUp(primary, this.#context);
  }
}

/** Makes a connection as it was after its login, and gives it back. */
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

/** Learns from the connection what the settings that were touched are now. */
export async function learnSettings(connection: ServerConnection, { settings }: SessionState): Promise<void> {
  const question = settings.takeQuestion();
  if (question === null) return;
  const [row] = await connection.ask(question.sql);
  connection.applied = settings.learn(readSettings(question.names, row), connection.applied, connection.givenAtLogin);
}

/** Learns from the connection all that the session holds there. `named`: settings of an application's own that code of the database sets. */
export async function auditSession(
  connection: ServerConnection,
  state: SessionState,
  user: PoolUser,
  named: ReadonlySet<string>,
): Promise<void> {
  state.pins.settle(await auditSettings(connection, state, user, named));
}

/** The same, but only the settings are taken for the session's: what else is found is gone with the connection. */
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
  // What was not known there before is the session's own.
  for (const name of findings.custom.keys()) if (!connection.settingNames.has(name)) settingNames.add(name);
  for (const name of findings.custom.keys()) connection.settingNames.add(name);
  connection.applied = settings.learnAll(findings.settings, findings.custom, connection.givenAtLogin);
  if (findings.pins.includes('temporary objects')) connection.prepared.hasTemporary = true;
  // Code can drop them all, but none of them by its name.
  if (!findings.hasStatements) connection.prepared.forgetAll();
  return findings;
}
