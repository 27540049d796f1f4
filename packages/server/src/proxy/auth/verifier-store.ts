// Looks up the SCRAM verifiers against which the proxy authenticates clients, like PgBouncer's auth_query.

import { createHash, randomBytes } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import type { BackendConnection, ServerAddress } from '@understudy/router';
import {
  connectAsRouterRole,
  LOGIN_PROFILE_COLUMNS,
  type LoginProfile,
  parseLoginProfile,
  UNKNOWN_LOGIN_PROFILE,
} from '@understudy/router';
import { parseScramVerifier, type ScramSecret, type ScramVerifier } from '@understudy/wire';
import type { ProxyOptions } from '../options.ts';
import { deriveVerifierWithServerSalt } from './derive-verifier.ts';
import type { LoginLookup } from './login-lookup.ts';

/**
 * The two FROM items that can supply a role's verifier. `function` calls a SECURITY DEFINER function that is created
 * with the cluster and has a fixed search_path. `catalog` reads pg_authid directly.
 */
const VERIFIER_FROM_ITEMS: Readonly<Record<'function' | 'catalog', (user: string) => string>> = {
  function: user => `understudy.user_secret(${user})`,
  catalog: user =>
    `(SELECT rolpassword AS verifier, rolvaliduntil AS valid_until, rolcanlogin AS can_login
        FROM pg_catalog.pg_authid WHERE rolname OPERATOR(pg_catalog.=) ${user}::pg_catalog.name)`,
};

const roleAndDatabaseFromClause = (user: string, database: string): string =>
  `pg_catalog.pg_roles AS r LEFT JOIN pg_catalog.pg_database AS d ON d.datname OPERATOR(pg_catalog.=) ${quoteUntrusted(database)}::pg_catalog.name
    WHERE r.rolname OPERATOR(pg_catalog.=) ${quoteUntrusted(user)}::pg_catalog.name`;

/**
 * Builds the query for a role's verifier. All names are schema-qualified, so that objects planted in another schema are
 * never called. A role whose password has expired returns no row. NOLOGIN is left for the server to report. As in
 * PostgreSQL, CONNECTION LIMIT does not apply to superusers.
 */
const verifierQuery = (user: string, database: string, kind: 'function' | 'catalog'): string =>
  `SELECT s.verifier, CASE WHEN r.rolsuper THEN -1 ELSE r.rolconnlimit END, ${LOGIN_PROFILE_COLUMNS}
     FROM ${VERIFIER_FROM_ITEMS[kind](quoteUntrusted(user))} AS s, ${roleAndDatabaseFromClause(user, database)}
      AND (s.valid_until IS NULL OR s.valid_until OPERATOR(pg_catalog.>) pg_catalog.now())`;

const loginProfileQuery = (user: string, database: string): string =>
  `SELECT ${LOGIN_PROFILE_COLUMNS} FROM ${roleAndDatabaseFromClause(user, database)}`;

/** Quotes untrusted text with every character as a Unicode escape, so that none can have a special meaning. */
function quoteUntrusted(text: string): string {
  return `U&'${[...text].map(c => `\\+${(c.codePointAt(0) as number).toString(16).padStart(6, '0')}`).join('')}'`;
}

/** A role's verifier and login properties, as stored on the servers. */
interface RoleRecord {
  readonly verifier: ScramVerifier;
  readonly connectionLimit: number;
  readonly login: LoginProfile;
}

interface CacheEntry {
  readonly role: RoleRecord | null;
  /** The password from which the verifier was derived. Set only if passwords come from a users file. */
  readonly password?: string;
  readonly atMs: number;
}

/** The secret that a client is authenticated against, with the role's connection limit and login properties. */
export interface RoleLookupResult {
  readonly secret: ScramSecret;
  /** The role's connection limit, or -1 for none. */
  readonly connectionLimit: number;
  readonly login: LoginProfile;
}

/** Fetches role verifiers from the servers, and caches them for use while no server is reachable. */
export class ScramVerifierStore {
  readonly #options: ProxyOptions;
  /** Returns the servers to query, in order of preference. */
  readonly #servers: () => readonly ServerAddress[];
  readonly #lookup: LoginLookup;
  readonly #cache = new Map<string, CacheEntry>();
  readonly #pendingLookups = new Map<
    string,
    { readonly result: Promise<RoleRecord | null>; next: Promise<RoleRecord | null> | null }
  >();
  /**
   * Seeds the mock salt of nonexistent roles. Like a real salt, a mock salt must be the same on every login attempt.
   */
  readonly #mockSecret: Buffer = randomBytes(32);
  #connection: BackendConnection | null = null;
  readonly #pendingConnects = new Set<AbortController>();
  #term = 0;

  constructor(options: ProxyOptions, servers: () => readonly ServerAddress[], lookup: LoginLookup) {
    this.#lookup = lookup;
    this.#options = options;
    this.#servers = servers;
  }

  /**
   * Returns the secret to authenticate `user` against, or a mock secret if there is no such role. A secret that is
   * stored on the servers is fetched on every login, so that new roles and passwords work immediately. If no server is
   * reachable, returns a recently cached secret, or rejects if there is none.
   */
  async lookup(user: string, database: string): Promise<RoleLookupResult> {
    const role = await this.#lookupCoalesced(user, database).catch((error: unknown) =>
      this.#getCachedOrThrow(user, database, error as Error),
    );
    if (role !== null) {
      const { verifier, connectionLimit, login } = role;
      return { secret: { kind: 'verifier', verifier }, connectionLimit, login };
    }
    const salt = createHash('sha256').update(this.#mockSecret).update(user).digest().subarray(0, 16);
    return { secret: { kind: 'mock', salt }, connectionLimit: -1, login: UNKNOWN_LOGIN_PROFILE };
  }

  /**
   * Returns the roles whose privileges `role` has now. For a superuser, returns only pg_read_all_stats instead of every
   * role. Rejects if no server is reachable.
   */
  async lookupInheritedRoles(role: string): Promise<readonly string[]> {
    const rows = await this.#query(`SELECT g.rolname FROM pg_catalog.pg_roles AS r, pg_catalog.pg_roles AS g
      WHERE r.rolname OPERATOR(pg_catalog.=) ${quoteUntrusted(role)} AND pg_catalog.pg_has_role(r.oid, g.oid, 'USAGE')
        AND (NOT r.rolsuper OR g.rolname OPERATOR(pg_catalog.=) 'pg_read_all_stats')`);
    return rows.map(([name]) => name ?? '');
  }

  /**
   * Returns the value that ALTER ROLE or ALTER DATABASE … SET gives a setting at this login, or null if there is none.
   * Rejects if no server is reachable.
   */
  async lookupStoredSetting(role: string, database: string, name: string): Promise<string | null> {
    const rows = await this.#query(`SELECT c FROM pg_catalog.pg_roles AS r, pg_catalog.pg_database AS d,
        pg_catalog.pg_db_role_setting AS s, pg_catalog.unnest(s.setconfig) AS c
      WHERE r.rolname OPERATOR(pg_catalog.=) ${quoteUntrusted(role)}
        AND d.datname OPERATOR(pg_catalog.=) ${quoteUntrusted(database)}
        AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid])
        AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid])
        AND pg_catalog.starts_with(c, ${quoteUntrusted(`${name}=`)})
      ORDER BY s.setrole DESC, s.setdatabase DESC`);
    return rows[0]?.[0]?.slice(name.length + 1) ?? null;
  }

  /**
   * Drops the connections when a new term begins (a new primary was elected), so that a query stuck on a hung server is
   * retried on another server.
   */
  onTermChange(term: number): void {
    if (term === this.#term) return;
    this.#term = term;
    this.#connection?.destroy(new Error('a new term has begun'));
    this.#connection = null;
    for (const abort of this.#pendingConnects) abort.abort();
  }

  end(): void {
    this.#lookup.end();
    this.#connection?.end();
    this.#connection = null;
  }

  #getCachedOrThrow(user: string, database: string, failure: Error): RoleRecord | null {
    const cached = this.#cache.get(cacheKey(user, database));
    if (cached === undefined || performance.now() - cached.atMs > this.#options.secretTtlMs) throw failure;
    return cached.role;
  }

  /**
   * Coalesces concurrent lookups of the same role and database. A caller that arrives during a lookup does not share
   * its result, because the password may have changed since that lookup started. All such callers share one further
   * lookup instead.
   */
  #lookupCoalesced(user: string, database: string): Promise<RoleRecord | null> {
    const lookupKey = cacheKey(user, database);
    const pending = this.#pendingLookups.get(lookupKey);
    if (pending !== undefined) {
      pending.next ??= pending.result.then(
        () => this.#lookupCoalesced(user, database),
        () => this.#lookupCoalesced(user, database),
      );
      return pending.next;
    }
    const result = this.#fetch(user, database).finally(() => this.#pendingLookups.delete(lookupKey));
    this.#pendingLookups.set(lookupKey, { result, next: null });
    return result;
  }

  async #fetch(user: string, database: string): Promise<RoleRecord | null> {
    const { secrets } = this.#options;
    const entryKey = cacheKey(user, database);
    const role =
      secrets.kind === 'users'
        ? await this.#fetchFromUsersFile(user, database, secrets.passwords)
        : await this.#fetchFromServer(verifierQuery(user, database, secrets.kind));
    if (this.#cache.size >= this.#options.maxSecrets) this.#cache.delete(this.#cache.keys().next().value as string);
    const password = secrets.kind === 'users' ? secrets.passwords[user] : undefined;
    this.#cache.set(entryKey, { role, atMs: performance.now(), ...(password === undefined ? {} : { password }) });
    return role;
  }

  async #fetchFromServer(sql: string): Promise<RoleRecord | null> {
    const row = await this.#queryLogin(sql);
    const [text, limit] = row;
    const verifier = typeof text === 'string' ? parseScramVerifier(text) : null;
    return verifier === null ? null : { verifier, connectionLimit: Number(limit ?? -1), login: parseLoginProfile(row) };
  }

  /**
   * Looks up a role in the users file. The verifier is derived with the servers' salt, so that the keys from the
   * client's login also work on the servers. The role's connection limit is left to the servers to enforce.
   */
  async #fetchFromUsersFile(
    user: string,
    database: string,
    passwords: Readonly<Record<string, string>>,
  ): Promise<RoleRecord | null> {
    const password = Object.hasOwn(passwords, user) ? passwords[user] : undefined;
    if (password === undefined) return null;
    const verifier = await this.#deriveVerifier(user, database, password);
    if (verifier === null) return null;
    const row = await this.#queryLogin(loginProfileQuery(user, database));
    return { verifier, connectionLimit: -1, login: parseLoginProfile(row) };
  }

  async #deriveVerifier(user: string, database: string, password: string): Promise<ScramVerifier | null> {
    const cached = this.#cache.get(cacheKey(user, database));
    if (cached?.password === password && performance.now() - cached.atMs <= this.#options.secretTtlMs)
      return cached.role?.verifier ?? null;
    return (
      parseScramVerifier(password) ??
      (await deriveVerifierWithServerSalt(this.#servers(), user, password, this.#options))
    );
  }

  #queryLogin(sql: string): Promise<readonly (string | null)[]> {
    return this.#lookup.query(sql, text => this.#query(text));
  }

  async #query(sql: string): Promise<(string | null)[][]> {
    const [preferredServer] = this.#servers();
    // Drop a connection that is not to the preferred server. It may be to a replica that was used while there was no
    // primary, and a replica's copy of the roles may be out of date.
    if (
      this.#connection !== null &&
      preferredServer !== undefined &&
      !isConnectedTo(this.#connection, preferredServer)
    ) {
      this.#connection.end();
      this.#connection = null;
    }
    if (this.#connection !== null) {
      try {
        return await this.#queryWithTimeout(this.#connection, sql);
      } catch {
        this.#connection?.destroy(new Error('asked in vain'));
        this.#connection = null;
      }
    }
    let failure: Error = new Error('no server is known');
    for (const address of this.#servers()) {
      try {
        const connection = await this.#open(address);
        this.#connection = connection;
        connection.socket.once('close', () => {
          if (this.#connection === connection) this.#connection = null;
        });
        return await this.#queryWithTimeout(connection, sql);
      } catch (error) {
        failure = error as Error;
      }
    }
    throw failure;
  }

  async #queryWithTimeout(connection: BackendConnection, sql: string): Promise<(string | null)[][]> {
    const timer = setTimeout(
      () => connection.destroy(new Error('the server did not answer in time')),
      this.#options.connectTimeoutMs,
    );
    try {
      return await connection.query(sql);
    } finally {
      clearTimeout(timer);
    }
  }

  async #open(address: ServerAddress): Promise<BackendConnection> {
    const abort = new AbortController();
    this.#pendingConnects.add(abort);
    return await connectAsRouterRole(address, this.#options, { signal: abort.signal }).finally(() =>
      this.#pendingConnects.delete(abort),
    );
  }
}

const cacheKey = (user: string, database: string): string => JSON.stringify([user, database]);

const isConnectedTo = ({ address }: BackendConnection, { host, port }: ServerAddress): boolean =>
  address.host === host && address.port === port;
