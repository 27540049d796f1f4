import type { ReadNeed } from '@understudy/core/routing';
import type { ClientKeys } from '@understudy/wire';
import { LoginDefaults } from './login-defaults.ts';
import type { LoginFacts } from './login-facts.ts';

/** Who a client has proved to be, and with what the proxy logs in to the servers for it. */
export interface Identity {
  readonly user: string;
  readonly keys: ClientKeys;
}

/** A role with the keys that were proved last: passwords change, and whoever is logged in stays so. */
interface RoleIdentity {
  readonly user: string;
  keys: ClientKeys;
}

/** Who wants a backend: what pools differ in, besides the server. Clients that have logged in alike share one. */
export interface PoolUser {
  readonly identity: Identity;
  readonly database: string;
  readonly fixed: ReadonlyMap<string, string>;
  /** Made of the above and of what the servers give at a login; equal for clients that may share backends. */
  readonly signature: string;
  /** `own`: what a login does is known to no one but the server, so that the client keeps the connection that was logged in for it. */
  readonly logins: 'shared' | 'own';
  /** A replica that has not replayed this may still log clients in as it was before a change. Null: it is not looked at. */
  readonly since: ReadNeed | null;
  /** As the last login found them. */
  facts: LoginFacts;
  readonly defaults: LoginDefaults;
  /** False once a login of the same kind has led to another session: only those who are there still want its connections. */
  isCurrent: boolean;
  /** Sessions that are there. */
  clients: number;
}

/** The same user, with pools of its own whose connections have these settings as their defaults. All else is read from `user`, as it is at the time. */
export function withSettingsAtLogin(user: PoolUser, settings: ReadonlyMap<string, string>): PoolUser {
  const own: Partial<PoolUser> = {
    fixed: new Map([...settings, ...user.fixed]),
    signature: `${user.signature} ${JSON.stringify([...settings])}`,
    defaults: new LoginDefaults(user.defaults),
  };
  return Object.assign(Object.create(user) as PoolUser, own);
}

/** Beyond it the oldest is forgotten: who logs in like that again gets another one, which costs memory and nothing else. */
const MAX_KNOWN = 10_000;

/** Users by what they have in common, so that ten thousand clients of one application keep its keys once. */
export class PoolUsers {
  readonly #known = new Map<string, PoolUser>();
  /** Of those that differ only in what the servers give, the one that was found last. */
  readonly #current = new Map<string, PoolUser>();
  readonly #roles = new Map<string, RoleIdentity>();
  readonly #changeSeen: () => ReadNeed | null;
  #made = 0;

  /** `changeSeen` is told of logins that differ from all before: what has made them so may not be on the replicas yet. Returns what they must have replayed. */
  constructor(changeSeen: () => ReadNeed | null) {
    this.#changeSeen = changeSeen;
  }

  /** Somebody has just proved to be this. */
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
    // A change that was taken back leads to the same signature, but connections from in between are none for a client from after it.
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
    // One that was dropped and made again is another, whose password is of no use to clients of the first.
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
