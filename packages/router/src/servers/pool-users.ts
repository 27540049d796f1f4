// Groups clients into pool users. Clients whose logins produce equivalent sessions get the same `PoolUser`, and so share backend connections.

import type { ReadNeed } from '@understudy/core/routing';
import type { ClientKeys } from '@understudy/wire';
import { LoginDefaults } from './login-defaults.ts';
import type { LoginFacts } from './login-facts.ts';

/** An authenticated role, and the SCRAM keys with which the proxy logs in to the servers on its behalf. */
export interface Identity {
  readonly user: string;
  readonly keys: ClientKeys;
}

/** A role with its most recently verified keys. After a password change, clients that are already logged in use the new keys. */
interface RoleIdentity {
  readonly user: string;
  keys: ClientKeys;
}

/** The part of a pool's key other than the server. Clients with equivalent logins share one instance. */
export interface PoolUser {
  readonly identity: Identity;
  readonly database: string;
  readonly fixed: ReadonlyMap<string, string>;
  /** Derived from the fields above and the login profile. Clients with the same signature may share backends. */
  readonly signature: string;
  /** `own` if the effect of a login is unpredictable (a login trigger). The client then keeps the connection that was opened for it. */
  readonly logins: 'shared' | 'own';
  /** A replica that has not reached this barrier may still apply outdated role settings at login. Null disables the check. */
  readonly since: ReadNeed | null;
  /** The profile seen by the most recent login. */
  facts: LoginFacts;
  readonly defaults: LoginDefaults;
  /** False once the same login produces a different session. Only clients that are already connected then use this user's connections. */
  isCurrent: boolean;
  /** Number of connected sessions. */
  clients: number;
}

/** Returns a derived user with separate pools, whose connections log in with `settings` as their defaults. All other fields are live views of `user`. */
export function withSettingsAtLogin(user: PoolUser, settings: ReadonlyMap<string, string>): PoolUser {
  const own: Partial<PoolUser> = {
    fixed: new Map([...settings, ...user.fixed]),
    signature: `${user.signature} ${JSON.stringify([...settings])}`,
    defaults: new LoginDefaults(user.defaults),
  };
  return Object.assign(Object.create(user) as PoolUser, own);
}

/** Beyond this size the oldest entry is evicted. The same login then gets a new `PoolUser`, which only costs memory. */
const MAX_KNOWN = 10_000;

/** Interns pool users, so that thousands of clients of one application share one instance and one copy of its keys. */
export class PoolUsers {
  readonly #known = new Map<string, PoolUser>();
  /** The most recent user for each combination of role, database and startup parameters. */
  readonly #current = new Map<string, PoolUser>();
  readonly #roles = new Map<string, RoleIdentity>();
  readonly #changeSeen: () => ReadNeed | null;
  #made = 0;

  /** @param onNewLogin Called for a login that differs from all earlier ones. The change behind it may not have reached the replicas yet, so the callback returns the barrier that they must reach. */
  constructor(changeSeen: () => ReadNeed | null) {
    this.#changeSeen = changeSeen;
  }

  /** Returns the pool user for a client that has just authenticated. */
  of(identity: Identity, database: string, fixed: ReadonlyMap<string, string>, facts: LoginFacts): PoolUser {
    const role = this.#roleOf(identity, facts);
    const asked = JSON.stringify([identity.user, database, ...fixed]);
    const made = { identity: role, database, fixed, facts, defaults: new LoginDefaults(), isCurrent: true, clients: 0 };
    if (facts.hasLoginTrigger) {
      this.#made += 1;
      return { ...made, signature: `${this.#made} ${asked}`, logins: 'own', since: this.#changeSeen() };
    }
    const signature = `${facts.signature} ${asked}`;
    let user = this.#known.get(signature);
    // Reverting a change restores the old signature, but connections opened in between must not serve new clients.
    if (user === undefined || user.defaults.haveChanged) {
      this.#made += 1;
      user = { ...made, signature: `${this.#made} ${signature}`, logins: 'shared', since: this.#changeSeen() };
      keep(this.#known, signature, user);
    }
    const before = this.#current.get(asked);
    if (before !== user) {
      if (before !== undefined) before.isCurrent = false;
      user.isCurrent = true;
      keep(this.#current, asked, user);
    }
    user.facts = facts;
    return user;
  }

  #roleOf({ user, keys }: Identity, facts: LoginFacts): Identity {
    // A role that was dropped and recreated has a new OID. Clients of the old role must not use its password.
    const name = `${facts.role} ${user}`;
    let role = this.#roles.get(name);
    if (role === undefined) keep(this.#roles, name, (role = { user, keys }));
    role.keys = keys;
    return role;
  }
}

function keep<T>(known: Map<string, T>, name: string, value: T): void {
  if (known.size >= MAX_KNOWN) known.delete(known.keys().next().value as string);
  known.set(name, value);
}
