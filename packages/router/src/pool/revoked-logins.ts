// Ends the clients whose login has been revoked, for example by a new password, by NOLOGIN, or because the name of
// their database now belongs to another one.
//
// On one server, such a client stays until its backend is terminated. Here it stays while its login has a connection to
// the primary. Connections to replicas do not count, because pg_terminate_backend on the primary does not reach them.
// No connection can be opened after the revocation, so each login that is in use keeps one.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import type { RoutableServer, Topology } from '@understudy/core/routing';
import type { LoginRefused } from '../backend/login.ts';
import { RouterFailure } from '../errors.ts';
import { BackgroundTimer } from '../stats/background-timer.ts';
import { DatabaseReplacedError, DefaultChangedError } from './login-defaults.ts';
import type { PoolKey } from './open-connection.ts';
import type { BackendPool } from './pool.ts';
import type { ClientIdentity, PoolUser } from './pool-users.ts';

const SCAN_INTERVAL_MS = 1_000;
/** A full primary must not stop the reads on replicas. */
const MAX_RECHECK_WAIT_MS = 1_000;
/** A full server may take a connection away again at once, so a login is tried only this often. */
const MIN_CHECK_INTERVAL_MS = 10_000;
/**
 * If a login had no connection to the primary that an operator could terminate, a new password may be a routine
 * rotation or not. Its transactions on replicas then have this long to finish.
 */
const ROTATION_GRACE_MS = 60_000;
const WRONG_PASSWORD = '28P01';
const UNKNOWN_DATABASE = '3D000';

export interface PoolClient {
  readonly user: PoolUser;
  /** A starting session reports a refusal itself. */
  readonly isStarting: boolean;
  /** A pinned session has its connection, and needs no other. */
  readonly pinned: boolean;
  readonly activity: 'active' | 'idle' | 'in-transaction';
  /** When the client logged in or was last active, on the monotonic clock. */
  readonly activeAtMs: number;
  /** True if its next request needs the client's own database to itself. */
  readonly awaitsOwnDatabase: boolean;
  fail(failure: RouterFailure): void;
  terminate(failure: RouterFailure): Promise<void>;
}

type GetPool = (server: RoutableServer, role: 'primary', term: number, user: PoolUser) => BackendPool;

export class RevokedLogins {
  readonly #pools: ReadonlyMap<string, BackendPool>;
  readonly #getPool: GetPool;
  readonly #clients: ReadonlySet<PoolClient>;
  readonly #checkedAtMs = new WeakMap<ClientIdentity, number>();
  readonly #graceEndsAtMs = new WeakMap<ClientIdentity, number>();
  /** Logins whose database was the subject of a command through a router, such as DROP DATABASE. */
  readonly #hadDatabaseCommand = new WeakSet<ClientIdentity>();
  readonly stop: () => void;
  #topology: Topology | null = null;

  constructor(
    pools: ReadonlyMap<string, BackendPool>,
    getPool: GetPool,
    clients: ReadonlySet<PoolClient>,
    timer: BackgroundTimer,
  ) {
    this.stop = timer.repeat(() => this.keepConnectedToPrimary(), SCAN_INTERVAL_MS);
    this.#pools = pools;
    this.#getPool = getPool;
    this.#clients = clients;
  }

  onTopology(topology: Topology): void {
    this.#topology = topology;
  }

  /**
   * Called when the server has terminated a backend of this pool. Only a connection to the primary keeps a database
   * from being renamed, so the next strong read must await `recheck`. A login right now would make the rename fail.
   */
  onTerminated({ role, user }: PoolKey): void {
    const { identity } = user;
    this.#graceEndsAtMs.set(identity, 0);
    this.#checkedAtMs.delete(identity);
    let check: Promise<void> | undefined;
    const recheck = async (): Promise<void> => {
      await (check ??= Promise.race([this.#logIn(user), sleep(MAX_RECHECK_WAIT_MS, undefined, { ref: false })]));
      if (identity.recheck === recheck) identity.recheck = null;
    };
    if (role === 'primary') identity.recheck = recheck;
  }

  /** Called when the router closes this pool's connections so that a client can drop, rename or copy the database. */
  onDatabaseCommand({ user }: PoolKey): void {
    this.#hadDatabaseCommand.add(user.identity);
  }

  /** Gives the login an idle connection to the primary, unless that would take another's connection. Never rejects. */
  logInIfRoom(user: PoolUser): Promise<void> {
    return this.#logIn(user, ({ limits }) => limits.every(({ used, max }) => used < max));
  }

  /** Never rejects. The pool reports a refusal to {@link onRefused}. */
  async #logIn(user: PoolUser, mayUse = ({ openCount }: BackendPool): boolean => openCount === 0): Promise<void> {
    if (this.#topology?.primary.kind !== 'open') return;
    const pool = this.#getPool(this.#topology.primary.server, 'primary', this.#topology.term, user);
    const connection = mayUse(pool) && (await pool.acquire().connection.catch(() => null));
    if (connection) pool.release(connection);
  }

  /** Called when the server of this pool no longer admits the pool's login. */
  onRefused(refused: PoolKey, error: LoginRefused): void {
    const { identity } = refused.user;
    // A replica, or a server that is being promoted, may not have replayed a new password yet.
    if (refused.role !== 'primary' || this.#topology?.primary.kind !== 'open') return;
    const pools = [...this.#pools.values()].filter(({ key }) => key.user.identity === identity);
    const isConnected = pools.some(isConnectedToPrimary);
    // After a changed default, a new login succeeds. An application's pool replaces an idle connection without an
    // error, whereas its clients would otherwise share the few server connections that are left.
    if (isConnected && !(error instanceof DefaultChangedError)) return;
    const { fields } = error;
    const nowMs = performance.now();
    const graceEndsAtMs = this.#graceEndsAtMs.get(identity) ?? nowMs + ROTATION_GRACE_MS;
    this.#graceEndsAtMs.set(identity, graceEndsAtMs);
    const mayFinish = isConnected || (fields.code === WRONG_PASSWORD && nowMs < graceEndsAtMs);
    const clients = [...this.#clients].filter(({ user, isStarting }) => user.identity === identity && !isStarting);
    const ending = clients.filter(client => !mayFinish || isIdle(client));
    // A test's reset drops its database and creates it again with the same OID. Idle clients outlast that, and the
    // next strong read checks the login again.
    const isMissing = fields.code === UNKNOWN_DATABASE && !(error instanceof DatabaseReplacedError);
    const keepsIdle = isMissing && this.#hadDatabaseCommand.has(identity);
    if (keepsIdle) this.onTerminated(refused);
    for (const client of ending) if (!(keepsIdle && isIdle(client))) client.fail(new RouterFailure(fields).asFatal());
    if (ending.length === clients.length) for (const pool of pools) pool.invalidateConnections();
  }

  /** Keeps or opens a connection to the primary for each login with an open transaction or a replica connection. */
  keepConnectedToPrimary(): void {
    if (this.#topology?.primary.kind !== 'open') return;
    const { primary, term } = this.#topology;
    const nowMs = performance.now();
    const inUse = new Map<ClientIdentity, PoolUser>();
    for (const { user, activity } of this.#clients) if (activity === 'in-transaction') inUse.set(user.identity, user);
    for (const { key, openCount } of this.#pools.values())
      if (key.role === 'replica' && openCount > 0 && key.user.clientCount > 0) inUse.set(key.user.identity, key.user);
    for (const pool of [...this.#pools.values()].filter(isConnectedToPrimary)) {
      const { identity } = pool.key.user;
      this.#graceEndsAtMs.delete(identity);
      if (inUse.delete(identity)) pool.markOneAsUsed();
    }
    for (const [identity, user] of inUse) {
      if (nowMs - (this.#checkedAtMs.get(identity) ?? -Infinity) < MIN_CHECK_INTERVAL_MS) continue;
      this.#checkedAtMs.set(identity, nowMs);
      const pool = this.#getPool(primary.server, 'primary', term, user);
      if (pool.isUnused) pool.openInAdvance(1);
    }
  }
}

const isIdle = ({ activity, pinned }: PoolClient): boolean => activity === 'idle' && !pinned;
const isConnectedToPrimary = ({ key, openCount }: BackendPool): boolean => key.role === 'primary' && openCount > 0;
