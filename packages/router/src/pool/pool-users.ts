// Groups clients into pool users. Clients whose logins produce equivalent sessions get the same `PoolUser`, and so
// share backend connections.

import type { ReadBarrier } from '@understudy/core/routing';
import type { BackendCredential } from '../backend/login.ts';
import { createStringCache } from '../backend/string-cache.ts';
import { LoginDefaults } from './login-defaults.ts';
import type { LoginProfile } from './login-profile.ts';

/** An authenticated role, and the credential with which the proxy logs in to the servers on its behalf. */
export interface ClientIdentity {
  readonly user: string;
  readonly credential: BackendCredential;
}

/**
 * The role, database and startup parameters with which a pool's connections log in. A pool is identified by a
 * `PoolUser` and a server. Clients with equivalent logins share one `PoolUser`.
 */
export interface PoolUser {
  /** Only this user and those derived from it have this object. `RevokedLogins.onTerminated` owns `recheck`. */
  readonly identity: ClientIdentity & { recheck?: (() => Promise<void>) | null };
  readonly database: string;
  /** Parameters, besides user and database, that every connection of the pool sends in its startup message. */
  readonly startupParameters: ReadonlyMap<string, string>;
  /** Derived from the fields above and the login profile. Clients with the same signature may share backends. */
  readonly signature: string;
  /**
   * `dedicated` if a login event trigger may make every session different. The client then keeps the connection that
   * was opened for it, and no other client uses it.
   */
  readonly connectionSharing: 'shared' | 'dedicated';
  /**
   * Marks the primary's WAL position at the time when the router first saw this login. A replica that has not replayed
   * that far may still apply outdated role settings at login.
   */
  readonly loginBarrier: ReadBarrier;
  /**
   * The server-side properties of the role and database, such as their default settings, as of the most recent login.
   */
  profile: LoginProfile;
  /** Tracks whether the default settings of this user's connections have changed since the first one was opened. */
  readonly defaults: LoginDefaults;
  /**
   * False once new clients with the same login get a different `PoolUser`, after ALTER ROLE … SET or a new password.
   * From then on, this instance serves only the clients that were already connected.
   */
  isCurrent: boolean;
  /** Number of connected sessions. */
  clientCount: number;
}

/**
 * Returns a copy of `user` whose connections also send `settings` at login, which makes them the session defaults. The
 * copy gets pools of its own. It inherits its other fields from `user` through the prototype, so it sees later changes
 * to them.
 */
export function derivePoolUserWithSettings(user: PoolUser, settings: ReadonlyMap<string, string>): PoolUser {
  const overrides: Partial<PoolUser> = {
    startupParameters: new Map([...settings, ...user.startupParameters]),
    signature: `${user.signature} ${JSON.stringify([...settings])}`,
    defaults: new LoginDefaults(user.defaults),
  };
  return Object.assign(Object.create(user) as PoolUser, overrides);
}

/**
 * Maximum size of each map in the registry. Beyond it, the oldest entry is evicted. An evicted login gets a new
 * `PoolUser` the next time, which only costs memory.
 */
const MAX_BYTES = 8 * 1024 * 1024;

/** Interns pool users, so that thousands of clients of one application share one instance and one copy of its keys. */
export class PoolUserRegistry {
  readonly #bySignature = createStringCache<PoolUser>(MAX_BYTES);
  /** The most recent user for each combination of role, database and startup parameters. */
  readonly #latestByLogin = createStringCache<PoolUser>(MAX_BYTES);
  readonly #createLoginBarrier: () => ReadBarrier;
  #lastId = 0;

  /**
   * @param createLoginBarrier Returns the WAL position that a replica must reach before it serves a new `PoolUser`. The
   *   position is needed because the role may just have been changed on the primary.
   */
  constructor(createLoginBarrier: () => ReadBarrier) {
    this.#createLoginBarrier = createLoginBarrier;
  }

  /** Returns the pool user for a client that has just authenticated. */
  resolve(
    identity: ClientIdentity,
    database: string,
    startupParameters: ReadonlyMap<string, string>,
    profile: LoginProfile,
  ): PoolUser {
    const loginKey = JSON.stringify([
      identity.user,
      identity.credential.kind === 'none',
      database,
      ...startupParameters,
    ]);
    const createUser = (signature: string, connectionSharing: PoolUser['connectionSharing']): PoolUser => ({
      identity: { ...identity },
      database,
      startupParameters,
      signature: `${++this.#lastId} ${signature}`,
      connectionSharing,
      loginBarrier: this.#createLoginBarrier(),
      profile,
      defaults: new LoginDefaults(),
      isCurrent: true,
      clientCount: 0,
    });
    if (profile.hasLoginTrigger) return createUser(loginKey, 'dedicated');
    const signature = `${profile.signature} ${loginKey}`;
    // A client must never use a connection that logged in with a password which that client has not proved.
    const key = `${getCredentialKey(identity.credential)} ${signature}`;
    let user = this.#bySignature.get(key);
    // Also create a new pool user if the defaults have changed. This covers a role change that was later reverted: the
    // signature is the same as before, but connections opened in between have the changed defaults and must not serve
    // new clients.
    if (user === undefined || user.defaults.haveChanged)
      this.#bySignature.set(key, (user = createUser(signature, 'shared')));
    const previous = this.#latestByLogin.get(loginKey);
    if (previous !== user) {
      if (previous !== undefined) previous.isCurrent = false;
      user.isCurrent = true;
      this.#latestByLogin.set(loginKey, user);
    }
    user.profile = profile;
    return user;
  }

  /** Gives the next logins to the database new backends, if one of their settings may name an object in it. */
  onSettingObjectsChanged(database: string): void {
    const users = [...this.#bySignature.entries()].filter(([, user]) => user.database === database);
    for (const [key, { profile }] of users) if (profile.hasObjectSetting) this.#bySignature.delete(key);
  }
}

function getCredentialKey(credential: BackendCredential): string {
  if (credential.kind !== 'keys') return JSON.stringify(credential);
  return `${credential.keys.clientKey.toString('base64')}:${credential.keys.serverKey?.toString('base64')}`;
}
