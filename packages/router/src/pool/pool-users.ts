// Groups clients into pool users. Clients whose logins produce equivalent sessions get the same `PoolUser`, and so
// share backend connections.

import type { ReadBarrier } from '@understudy/core/routing';
import type { ScramClientKeys } from '@understudy/wire';
import { LoginDefaults } from './login-defaults.ts';
import type { LoginProfile } from './login-profile.ts';

/** An authenticated role, and the SCRAM keys with which the proxy logs in to the servers on its behalf. */
export interface ClientIdentity {
  readonly user: string;
  readonly keys: ScramClientKeys;
}

/**
 * A role with its most recently verified keys. After a password change, clients that are already logged in use the new
 * keys.
 */
interface RoleIdentity {
  readonly user: string;
  keys: ScramClientKeys;
}

/** The part of a pool's key other than the server. Clients with equivalent logins share one instance. */
export interface PoolUser {
  readonly identity: ClientIdentity;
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
   * Marks the point in the primary's WAL at which this login was first seen. A replica that has not replayed that far
   * may still apply outdated role settings at login. Null disables the check.
   */
  readonly loginBarrier: ReadBarrier | null;
  /** The profile seen by the most recent login. */
  profile: LoginProfile;
  readonly defaults: LoginDefaults;
  /**
   * False once the same login produces a different session, for example after ALTER ROLE … SET. Only clients that are
   * already connected then use this user's connections.
   */
  isCurrent: boolean;
  /** Number of connected sessions. */
  clientCount: number;
}

/**
 * Returns a derived user with separate pools, whose connections log in with `settings` as their defaults. All other
 * fields are live views of `user`.
 */
export function derivePoolUserWithSettings(user: PoolUser, settings: ReadonlyMap<string, string>): PoolUser {
  const overrides: Partial<PoolUser> = {
    startupParameters: new Map([...settings, ...user.startupParameters]),
    signature: `${user.signature} ${JSON.stringify([...settings])}`,
    defaults: new LoginDefaults(user.defaults),
  };
  return Object.assign(Object.create(user) as PoolUser, overrides);
}

/** Beyond this size the oldest entry is evicted. The same login then gets a new `PoolUser`, which only costs memory. */
const MAX_ENTRIES = 10_000;

/** Interns pool users, so that thousands of clients of one application share one instance and one copy of its keys. */
export class PoolUserRegistry {
  readonly #bySignature = new Map<string, PoolUser>();
  /** The most recent user for each combination of role, database and startup parameters. */
  readonly #latestByLogin = new Map<string, PoolUser>();
  readonly #roles = new Map<string, RoleIdentity>();
  readonly #onNewLogin: () => ReadBarrier | null;
  #lastId = 0;

  /**
   * @param onNewLogin Called for a login that differs from all earlier ones. The cause may be a change to the role that
   *   has not reached the replicas yet, so the callback returns a barrier that a replica must replay up to before it
   *   serves this login.
   */
  constructor(onNewLogin: () => ReadBarrier | null) {
    this.#onNewLogin = onNewLogin;
  }

  /** Returns the pool user for a client that has just authenticated. */
  resolve(
    identity: ClientIdentity,
    database: string,
    startupParameters: ReadonlyMap<string, string>,
    profile: LoginProfile,
  ): PoolUser {
    const role = this.#getRoleIdentity(identity, profile);
    const loginKey = JSON.stringify([identity.user, database, ...startupParameters]);
    const commonFields = {
      identity: role,
      database,
      startupParameters,
      profile,
      defaults: new LoginDefaults(),
      isCurrent: true,
      clientCount: 0,
    };
    if (profile.hasLoginTrigger) {
      this.#lastId += 1;
      return {
        ...commonFields,
        signature: `${this.#lastId} ${loginKey}`,
        connectionSharing: 'dedicated',
        loginBarrier: this.#onNewLogin(),
      };
    }
    const signature = `${profile.signature} ${loginKey}`;
    let user = this.#bySignature.get(signature);
    // If a change to the role is reverted, the signature is the same as before. But connections opened in between have
    // the changed defaults and must not serve new clients, so a new pool user is created in that case too.
    if (user === undefined || user.defaults.haveChanged) {
      this.#lastId += 1;
      user = {
        ...commonFields,
        signature: `${this.#lastId} ${signature}`,
        connectionSharing: 'shared',
        loginBarrier: this.#onNewLogin(),
      };
      setBounded(this.#bySignature, signature, user);
    }
    const previous = this.#latestByLogin.get(loginKey);
    if (previous !== user) {
      if (previous !== undefined) previous.isCurrent = false;
      user.isCurrent = true;
      setBounded(this.#latestByLogin, loginKey, user);
    }
    user.profile = profile;
    return user;
  }

  #getRoleIdentity({ user, keys }: ClientIdentity, profile: LoginProfile): ClientIdentity {
    // A role that was dropped and recreated has a new OID. Clients of the old role must not use its password.
    const roleKey = `${profile.roleOid} ${user}`;
    let role = this.#roles.get(roleKey);
    if (role === undefined) setBounded(this.#roles, roleKey, (role = { user, keys }));
    role.keys = keys;
    return role;
  }
}

function setBounded<T>(map: Map<string, T>, key: string, value: T): void {
  if (map.size >= MAX_ENTRIES) map.delete(map.keys().next().value as string);
  map.set(key, value);
}
