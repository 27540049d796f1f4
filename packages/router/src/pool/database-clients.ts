// Knows which of a router's clients would keep one server from dropping, renaming, moving or copying their database.
// The server cannot tell, because an idle client may have no backend, and a pooled backend no client.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { terminatedError } from '../errors.ts';
import type { PoolKey } from './open-connection.ts';
import type { BackendPool } from './pool.ts';
import type { ClientIdentity, PoolUser } from './pool-users.ts';
import type { PoolClient, RevokedLogins } from './revoked-logins.ts';

/** Another router waits for a second at most. */
const MAX_LOGIN_WAIT_MS = 500;
/** The terminated backends of a statement have exited within this time. */
const TERMINATION_MS = 5_000;

export class DatabaseClients {
  readonly #pools: ReadonlyMap<string, BackendPool>;
  readonly #clients: ReadonlySet<PoolClient>;
  readonly #logins: RevokedLogins;
  /** When the last backend of each login was terminated on the primary. */
  #terminatedAtMs = new WeakMap<ClientIdentity, number>();
  /** When a client of each login last began to terminate backends. Its own backend stands for no other client. */
  readonly #terminatingAtMs = new WeakMap<ClientIdentity, number>();
  /** The clients that were connected before a command. A later one may belong to a new database of the same name. */
  readonly #earlierClients = new WeakSet<PoolClient>();
  #term = 0;

  constructor(pools: ReadonlyMap<string, BackendPool>, clients: ReadonlySet<PoolClient>, logins: RevokedLogins) {
    this.#pools = pools;
    this.#clients = clients;
    this.#logins = logins;
  }

  /** A primary that is replaced terminates its backends too, but their clients are meant to stay. */
  onTerm(term: number): void {
    if (term !== this.#term) this.#terminatedAtMs = new WeakMap();
    this.#term = term;
  }

  /** Call this before a client terminates the backends that a query finds. */
  expectTerminations({ identity, clientCount }: PoolUser): void {
    if (clientCount > 1) this.#terminatingAtMs.set(identity, performance.now());
  }

  /** Called when the server has terminated a backend of this pool. */
  onTerminated({ role, term, user: { identity } }: PoolKey): void {
    if (role === 'primary' && term === this.#term && !this.#listConnectedLogins().has(identity))
      this.#terminatedAtMs.set(identity, performance.now());
  }

  /** Closes the connections of the database's logins that have no clients, and returns the number of its clients. */
  vacate(database: string): number {
    for (const client of this.#clients) if (client.user.database === database) this.#earlierClients.add(client);
    const users = this.#listUsers(database);
    const inUse = new Set(users.map(({ identity }) => identity));
    for (const pool of this.#pools.values())
      if (pool.key.user.database === database && !inUse.has(pool.key.user.identity)) pool.invalidateConnections();
    return users.length;
  }

  /** Call this when the database is gone. On one server, the clients that remain would have been terminated. */
  endClients(database: string): void {
    for (const client of this.#clients)
      if (client.user.database === database && this.#earlierClients.has(client))
        void client.terminate(terminatedError());
  }

  /** Gives each login with clients a backend on the primary, if there is room. Null stands for all databases. */
  async showClients(database: string | null): Promise<void> {
    const connected = this.#listConnectedLogins();
    const users = new Set(this.#listUsers(database).filter(({ identity }) => !connected.has(identity)));
    const logins = [...users].map(user => this.#logins.logInIfRoom(user));
    await Promise.race([Promise.all(logins), sleep(MAX_LOGIN_WAIT_MS, undefined, { ref: false })]);
  }

  /**
   * Returns the user of each client that counts. One whose backends were all terminated does not, until its next
   * request. Nor does one that sends a command for its own database, because the server sees its backend.
   */
  #listUsers(database: string | null): readonly PoolUser[] {
    return [...this.#clients]
      .filter(({ user }) => user.database === (database ?? user.database))
      .filter(client => client.activeAtMs > (this.#terminatedAtMs.get(client.user.identity) ?? -Infinity))
      .filter(client => !client.awaitsOwnDatabase)
      .map(({ user }) => user);
  }

  #listConnectedLogins(): ReadonlySet<ClientIdentity> {
    const counts = new Map<ClientIdentity, number>();
    for (const { key, openCount } of this.#pools.values())
      if (key.role === 'primary') counts.set(key.user.identity, (counts.get(key.user.identity) ?? 0) + openCount);
    const sinceMs = performance.now() - TERMINATION_MS;
    const isTerminating = (identity: ClientIdentity): boolean =>
      (this.#terminatingAtMs.get(identity) ?? -Infinity) > sinceMs;
    return new Set(counts.keys().filter(identity => counts.get(identity)! > (isTerminating(identity) ? 1 : 0)));
  }
}
