// Looks up the SCRAM verifiers against which the proxy authenticates clients, like PgBouncer's auth_query.

import { createHmac, randomUUID } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { IS_PRIVILEGED_ROLE_SQL, ROUTER_ROLE } from '@understudy/core/cluster';
import { getServerKey } from '@understudy/core/routing';
import type { BackendConnection, ClientIdentity, LookupServer, LookupServers, ServerAddress } from '@understudy/router';
import {
  buildLoginProfileQuery,
  connectAsRouterRole,
  getRoleAttributes,
  IS_USER_SECRET_TRUSTED_SQL,
  isLoginRevoked,
  type LoginProfile,
  OBJECT_SETTINGS,
  PreparedInternalQuery,
  parseLoginProfile,
  parseStartupSettings,
  querySettingChecks,
  ReplicasBehindError,
  StatementRefused,
  selectSettingsToCheck,
  UNKNOWN_LOGIN_PROFILE,
} from '@understudy/router';
import { isMd5Hash, parseScramVerifier, type ScramSecret, type ScramVerifier } from '@understudy/wire';
import { LRUCache } from 'lru-cache';
import type { ProxyOptions } from '../options.ts';
import { deriveVerifierWithServerSalt, isPasswordRejected } from './derive-verifier.ts';
import { type RoleFact, SeenRoles, toRoleFact } from './seen-roles.ts';

/**
 * Builds the query for the verifier of the role `$1`, and its profile in the database `$2`. All names are
 * schema-qualified, so that objects planted in another schema are never called. An expired password is returned as
 * null. NOLOGIN is left for the server to report. As in PostgreSQL, CONNECTION LIMIT does not apply to superusers.
 */
const verifierQuery = (verifier: string, validUntil: string, roles: string): PreparedInternalQuery =>
  new PreparedInternalQuery(
    buildLoginProfileQuery(
      `CASE WHEN ${validUntil} IS NULL OR ${validUntil} OPERATOR(pg_catalog.>) pg_catalog.now() THEN ${verifier}::pg_catalog.text END,
       CASE WHEN r.rolsuper THEN -1 ELSE r.rolconnlimit END`,
      roles,
    ),
  );

const QUERIES = {
  /** Calls a SECURITY DEFINER function that has a fixed search_path. */
  function: verifierQuery(
    's.verifier',
    's.valid_until',
    'understudy.user_secret($1::pg_catalog.name) AS s, pg_catalog.pg_roles',
  ),
  /** On an external server, the role may have been granted only these columns. */
  catalog: verifierQuery(
    's.rolpassword',
    's.rolvaliduntil',
    `(SELECT rolpassword, rolvaliduntil FROM pg_catalog.pg_authid
      WHERE rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name) AS s, pg_catalog.pg_roles`,
  ),
  member: verifierQuery('r.rolpassword', 'r.rolvaliduntil', 'pg_catalog.pg_authid'),
  isFunctionTrusted: new PreparedInternalQuery(IS_USER_SECRET_TRUSTED_SQL),
  profile: new PreparedInternalQuery(buildLoginProfileQuery()),
  groups: new PreparedInternalQuery(`WITH RECURSIVE g(oid) AS (
      SELECT oid FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name
      UNION SELECT m.roleid FROM pg_catalog.pg_auth_members AS m, g WHERE m.member OPERATOR(pg_catalog.=) g.oid)
    SELECT r.rolname, ${IS_PRIVILEGED_ROLE_SQL} FROM g, pg_catalog.pg_roles AS r WHERE r.oid OPERATOR(pg_catalog.=) g.oid`),
  inheritedRoles: new PreparedInternalQuery(`SELECT g.rolname FROM pg_catalog.pg_roles AS r, pg_catalog.pg_roles AS g
    WHERE r.rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name AND pg_catalog.pg_has_role(r.oid, g.oid, 'USAGE')
      AND (NOT r.rolsuper OR g.rolname OPERATOR(pg_catalog.=) 'pg_read_all_stats')`),
  storedSetting: new PreparedInternalQuery(`SELECT c FROM pg_catalog.pg_roles AS r, pg_catalog.pg_database AS d,
      pg_catalog.pg_db_role_setting AS s, pg_catalog.unnest(s.setconfig) AS c
    WHERE r.rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name AND d.datname OPERATOR(pg_catalog.=) $2::pg_catalog.name
      AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid])
      AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid])
      AND pg_catalog.starts_with(c, $3)
    ORDER BY s.setrole DESC, s.setdatabase DESC`),
} as const;

type Rows = (string | null)[][];
type Lookup = (connection: BackendConnection) => Promise<Rows>;

interface Answer {
  readonly rows: Rows;
  readonly from: LookupServer;
}

/** A role's verifier and login properties, as stored on the servers. */
interface RoleRecord {
  /** At most one of `verifier` and `md5Hash` is set. */
  readonly verifier: ScramVerifier | null;
  readonly md5Hash: string | null;
  /** The role's connection limit, or -1 for none. */
  readonly connectionLimit: number;
  readonly login: LoginProfile;
}

/** A verifier that was derived from a password in the users file. It is null if the servers rejected the password. */
interface DerivedVerifier {
  readonly password: string;
  /** Concurrent logins share the derivation, because it takes a server connection. */
  readonly verifier: Promise<ScramVerifier | null>;
  readonly atMs: number;
}

/** The attempts to connect that were begun under one primary. */
interface Term {
  readonly number: number;
  readonly end: AbortController;
  /** By address. Concurrent logins share one attempt. */
  readonly connects: Map<string, Promise<BackendConnection>>;
}

const beginTerm = (number: number): Term => ({ number, end: new AbortController(), connects: new Map() });

/** How long a server's verdict on a password of the users file stands. Each new verdict costs a login. */
const PASSWORD_CHECK_TTL_MS = 2_000;
/** The keys contain names from the startup message, which may have thousands of bytes. */
const KEY_SIZE_LIMIT = { maxSize: 4 * 1024 * 1024, sizeCalculation: (_: unknown, key: string): number => key.length };
const MAX_MD5_WARNINGS = 20;
const SERVER_POLL_MS = 50;
/** A login yields the facts of its role and of the role in its database, and perhaps of its groups and settings. */
const FACTS_PER_LOGIN = 4;

/** The secret that a client is authenticated against, with the role's connection limit and login properties. */
export interface RoleLookupResult extends Omit<RoleRecord, 'verifier'> {
  readonly exists: boolean;
  readonly secret: ScramSecret;
  /** If true, an MD5 hash needs no `md5` rule, because the operator has listed it. */
  readonly isFromUsersFile: boolean;
}

export interface RoleMembership {
  readonly groups: readonly string[];
  /** See `IS_PRIVILEGED_ROLE_SQL`. */
  readonly isPrivileged: boolean;
}

/** Fetches role verifiers from the servers. It caches none, because it would not learn of a new password. */
export class ScramVerifierStore {
  readonly #options: ProxyOptions;
  /** A proxy replaces its router, and with it this object, when the servers are replaced. */
  readonly #servers: () => LookupServers;
  readonly seenRoles: SeenRoles;
  /** The last lookup of each role and database, until it has ended. */
  readonly #lastLookups = new Map<string, { readonly result: Promise<RoleRecord | null>; hasBegun: boolean }>();
  /** By role. The users file limits the size. */
  readonly #derivedVerifiers = new Map<string, DerivedVerifier>();
  readonly #rejections: LRUCache<string, Promise<boolean>>;
  readonly #md5RolesWarnedAbout = new Set<string>();
  readonly #onWarning: (message: string) => void;
  /** By address. Those to replicas are closed when the primary has answered. */
  readonly #connections = new Map<string, BackendConnection>();
  #term = beginTerm(0);
  #hasEnded = false;

  constructor(
    options: ProxyOptions,
    servers: () => LookupServers,
    onWarning: (message: string) => void = () => undefined,
    announce: (fact: RoleFact) => void = () => undefined,
  ) {
    this.seenRoles = new SeenRoles(FACTS_PER_LOGIN * options.maxSecrets, () => servers().mark(), announce);
    this.#onWarning = onWarning;
    this.#options = options;
    this.#rejections = new LRUCache<string, Promise<boolean>>({
      max: options.maxSecrets,
      ttl: PASSWORD_CHECK_TTL_MS,
      ...KEY_SIZE_LIMIT,
    });
    this.#servers = servers;
  }

  /**
   * Returns the secret to authenticate `user` against, or a mock secret if there is no such role. A secret that is
   * stored on the servers is fetched on every login, so that new roles and passwords work immediately. If no server
   * answers, waits for one for up to `holdTimeoutMs`, and then rejects.
   */
  async lookup(user: string, database: string): Promise<RoleLookupResult> {
    const role = await this.#retryWhileNoServer(() => this.#lookupCoalesced(user, database));
    const { verifier = null, md5Hash = null, connectionLimit = -1, login = UNKNOWN_LOGIN_PROFILE } = role ?? {};
    const secret: ScramSecret = verifier
      ? { kind: 'verifier', verifier }
      : { kind: 'mock', salt: this.#mockSalt(user) };
    const isFromUsersFile = this.#options.secrets.kind === 'users';
    return { exists: role !== null, secret, md5Hash, connectionLimit, login, isFromUsersFile };
  }

  /**
   * Completes the profile from {@link lookup} with the facts on which the login's settings depend; see
   * setting-checks.ts. `parameters` are those of the startup message. Waits and rejects as {@link lookup} does.
   */
  async addSettingChecks(
    login: LoginProfile,
    names: readonly [user: string, database: string],
    parameters: ReadonlyMap<string, string>,
  ): Promise<LoginProfile> {
    const { settings, startupOnly } = parseStartupSettings(parameters);
    const hasObjectSetting = login.hasObjectSetting || OBJECT_SETTINGS.some(name => settings.values.has(name));
    const extend = (facts: string): LoginProfile => ({
      ...login,
      hasObjectSetting,
      signature: login.signature + facts,
    });
    // Only the server knows the settings among these options, so the client gets backends of its own.
    if (startupOnly.get('options')?.includes('=')) return extend(randomUUID());
    const fromClient = selectSettingsToCheck(new Map([...settings.values, ...startupOnly]));
    if (!hasObjectSetting && fromClient[0] === '') return login;
    const subject = [...names, ...fromClient] as const;
    const fetch = async (): Promise<string> => {
      const { rows, from } = await this.#run(connection => querySettingChecks(connection, subject));
      const value = rows
        .map(([fact]) => `, ${fact}`)
        .sort()
        .join('');
      this.#requireNotOutdated([toRoleFact(['settings', ...subject], value)], from);
      return value;
    };
    return extend(await this.#retryWhileNoServer(fetch));
  }

  /**
   * Returns true if the client has matched a verifier or hash of the users file that the servers no longer accept.
   * Unlike a password, it is tried only with the keys from a client's login.
   */
  async isOutdated(identity: ClientIdentity, database: string): Promise<boolean> {
    const { secrets } = this.#options;
    const stored = (secrets.kind === 'users' && secrets.passwords[identity.user]) || '';
    if (!parseScramVerifier(stored) && !isMd5Hash(stored)) return false;
    const key = JSON.stringify([identity, database]);
    const { usesPrimary, addresses } = this.#servers();
    // A replica may still accept a password that the primary has rejected.
    if (!usesPrimary && (await this.#rejections.peek(key, { allowStale: true }))) return true;
    let isRejected = this.#rejections.get(key);
    if (isRejected === undefined)
      this.#rejections.set(key, (isRejected = isPasswordRejected(addresses, identity, this.#options, database)));
    return await isRejected;
  }

  get #areServersExternal(): boolean {
    return this.#servers().addresses.some(({ identity }) => identity !== undefined);
  }

  /**
   * Like a real salt, a mock salt must be the same on every worker and proxy. The generated password of Understudy's
   * own role is such a shared secret. A password that a person chose is not used, because the salt would help to guess
   * it.
   */
  #mockSalt(user: string): Buffer {
    const { router, mockSaltSecret } = this.#options;
    const secret = router.user === ROUTER_ROLE ? router.password : mockSaltSecret;
    return createHmac('sha256', secret).update(`mock salt ${user}`).digest().subarray(0, 16);
  }

  /** Tells the operator, once per role, why its logins fail. The client must not learn how a password is stored. */
  warnAboutMd5Role(user: string): void {
    const warned = this.#md5RolesWarnedAbout;
    if (warned.has(user) || warned.size >= MAX_MD5_WARNINGS) return;
    warned.add(user);
    this.#onWarning(
      `The role ${user} cannot log in, because its password is stored as MD5. Set the password again, or admit the role with the method md5 (\`understudy config access set\`).`,
    );
  }

  /**
   * Returns `role` and the roles of which it is a direct or indirect member. As in pg_hba.conf, being a superuser does
   * not count. Rejects if no server is reachable.
   */
  async lookupGroups(role: string): Promise<RoleMembership> {
    const { rows, from } = await this.#retryWhileNoServer(() => this.#query(QUERIES.groups, role));
    const groups = rows.map(([name]) => name ?? '');
    const isPrivileged = rows.some(row => row[1] === 't');
    this.#requireNotOutdated([toRoleFact(['groups', role], [String(isPrivileged), ...groups.toSorted()])], from);
    return { groups, isPrivileged };
  }

  /**
   * Returns the roles whose privileges `role` has now. For a superuser, returns only pg_read_all_stats instead of every
   * role. Rejects if no server is reachable.
   */
  async lookupInheritedRoles(role: string): Promise<readonly string[]> {
    const { rows } = await this.#query(QUERIES.inheritedRoles, role);
    return rows.map(([name]) => name ?? '');
  }

  /**
   * Returns the value that ALTER ROLE or ALTER DATABASE … SET gives a setting at this login, or null if there is none.
   * Rejects if no server is reachable.
   */
  async lookupStoredSetting(role: string, database: string, name: string): Promise<string | null> {
    const { rows } = await this.#query(QUERIES.storedSetting, role, database, `${name}=`);
    return rows[0]?.[0]?.slice(name.length + 1) ?? null;
  }

  /**
   * Drops the connections when a new term begins (a new primary was elected), so that a query stuck on a hung server is
   * retried on another server.
   */
  onTermChange(term: number): void {
    if (term === this.#term.number) return;
    this.#term.end.abort();
    this.#term = beginTerm(term);
    for (const connection of this.#connections.values()) connection.destroy(new Error('the primary has changed'));
  }

  forgetRoles(): void {
    for (const cache of [this.#derivedVerifiers, this.#rejections, this.seenRoles]) cache.clear();
  }

  end(): void {
    this.#hasEnded = true;
    this.#term.end.abort();
    for (const connection of this.#connections.values()) connection.end();
  }

  /**
   * During a failover or a restart, no server may answer. A login then waits like a statement, for up to
   * `holdTimeoutMs`.
   */
  async #retryWhileNoServer<T>(attempt: () => Promise<T>): Promise<T> {
    const deadlineMs = performance.now() + this.#options.holdTimeoutMs;
    for (;;) {
      try {
        return await attempt();
      } catch (error) {
        if (!this.#mayPass(error) || performance.now() > deadlineMs) throw error;
        await sleep(SERVER_POLL_MS);
        if (this.#hasEnded) throw error;
      }
    }
  }

  #mayPass(failure: unknown): boolean {
    if (failure instanceof ReplicasBehindError || isCausedByName(failure)) return false;
    // Only on a member does an agent repair the router's password and rights.
    return !(this.#areServersExternal && (isLoginRevoked(failure) || failure instanceof StatementRefused));
  }

  /** Repeats a failed attempt with the servers of a term that has begun meanwhile. */
  async #retryInNewTerm<T>(attempt: (term: Term) => Promise<T>): Promise<T> {
    const term = this.#term;
    return await attempt(term).catch(error =>
      term === this.#term ? Promise.reject(error) : this.#retryInNewTerm(attempt),
    );
  }

  /**
   * Lets the logins of one role and database share a lookup that has not begun. One that has begun could miss a new
   * password. A lookup begins when the previous one has ended.
   */
  #lookupCoalesced(user: string, database: string): Promise<RoleRecord | null> {
    const key = `${user}\0${database}`;
    const previous = this.#lastLookups.get(key);
    if (previous?.hasBegun === false) return previous.result;
    const run = async (): Promise<RoleRecord | null> => {
      await previous?.result.catch(() => undefined);
      lookup.hasBegun = true;
      try {
        return await this.#fetch(user, database);
      } finally {
        if (this.#lastLookups.get(key) === lookup) this.#lastLookups.delete(key);
      }
    };
    const lookup = { result: run(), hasBegun: false };
    this.#lastLookups.set(key, lookup);
    return lookup.result;
  }

  async #fetch(user: string, database: string): Promise<RoleRecord | null> {
    const { secrets } = this.#options;
    const found =
      secrets.kind === 'users'
        ? await this.#fetchFromUsersFile(user, database, secrets.passwords)
        : await this.#queryRole(secrets.kind, user, database).then(answer => ({
            answer,
            role: parseRoleRecord(answer.rows),
          }));
    if (found === null) return null;
    const { role, answer } = found;
    this.#requireNotOutdated(listRoleFacts(user, database, answer.rows, role), answer.from);
    return role;
  }

  #requireNotOutdated(facts: readonly RoleFact[], from: LookupServer): void {
    if (!this.seenRoles.accept(facts, from))
      throw new ReplicasBehindError(`${from.server.id} has not replayed the latest changes of roles`);
  }

  async #queryRole(kind: 'function' | 'catalog', ...names: [user: string, database: string]): Promise<Answer> {
    if (kind === 'catalog') return await this.#query(QUERIES.catalog, ...names);
    if (!this.#areServersExternal) return await this.#query(QUERIES.member, ...names);
    if ((await this.#query(QUERIES.isFunctionTrusted)).rows[0]?.[0] === 't')
      return await this.#query(QUERIES.function, ...names);
    const message = 'understudy.user_secret is missing, or it or its schema belongs to a less privileged role';
    throw new StatementRefused({ severity: 'ERROR', code: '42501', message });
  }

  /**
   * Looks up a role in the users file. The verifier is derived with the servers' salt, so that the keys from the
   * client's login also work on the servers. A connection limit above 0 is left to the servers to enforce.
   */
  async #fetchFromUsersFile(
    user: string,
    database: string,
    passwords: Readonly<Record<string, string>>,
  ): Promise<{ readonly role: RoleRecord; readonly answer: Answer } | null> {
    const password = Object.hasOwn(passwords, user) ? passwords[user] : undefined;
    if (password === undefined) return null;
    const md5Hash = isMd5Hash(password) ? password : null;
    const verifier = md5Hash === null ? await this.#deriveVerifier(user, password) : null;
    if (verifier === null && md5Hash === null) return null;
    const answer = await this.#query(QUERIES.profile, user, database);
    return { answer, role: { verifier, md5Hash, connectionLimit: -1, login: parseLoginProfile(answer.rows[0]) } };
  }

  async #deriveVerifier(user: string, password: string): Promise<ScramVerifier | null> {
    const atMs = performance.now();
    const cached = this.#derivedVerifiers.get(user);
    if (cached?.password === password && atMs - cached.atMs <= PASSWORD_CHECK_TTL_MS) return cached.verifier;
    // A replica may still accept a password that the primary has rejected.
    if (cached?.password === password && !this.#servers().usesPrimary && (await cached.verifier) === null) return null;
    const verifier = Promise.resolve(
      parseScramVerifier(password) ??
        this.#retryInNewTerm(() =>
          deriveVerifierWithServerSalt(this.#servers().addresses, user, password, this.#mockSalt(user), this.#options),
        ),
    );
    verifier.catch(() => this.#derivedVerifiers.delete(user));
    this.#derivedVerifiers.set(user, { password, verifier, atMs });
    return verifier;
  }

  #query(query: PreparedInternalQuery, ...parameters: string[]): Promise<Answer> {
    return this.#run(connection => query.run(connection, parameters));
  }

  #run(lookup: Lookup): Promise<Answer> {
    return this.#retryInNewTerm(term => this.#queryFirstReachableServer(lookup, term));
  }

  async #queryFirstReachableServer(lookup: Lookup, term: Term): Promise<Answer> {
    const servers = this.#servers();
    let failure: Error = new Error('no server is known');
    for await (const from of servers.list()) {
      try {
        return { from, rows: await servers.unlessAvoided(from.server, this.#queryServer(from.server, lookup, term)) };
      } catch (error) {
        if (isCausedByName(error) || term !== this.#term) throw error;
        failure = error as Error;
      }
    }
    throw failure;
  }

  /** Tries a new connection if the existing one fails. */
  async #queryServer(address: ServerAddress, lookup: Lookup, term: Term): Promise<Rows> {
    const existing = this.#connections.get(getServerKey(address));
    if (this.#connections.size > 1 && this.#servers().usesPrimary)
      for (const other of this.#connections.values()) if (other !== existing && other.isIdle) other.end();
    if (existing?.isLost === false) {
      try {
        return await this.#queryWithTimeout(existing, lookup);
      } catch (error) {
        if (isCausedByName(error) || term !== this.#term) throw error;
        existing.destroy(new Error('the lookup of a role failed'));
      }
    }
    return await this.#queryWithTimeout(await this.#open(address), lookup);
  }

  async #queryWithTimeout(connection: BackendConnection, lookup: Lookup): Promise<Rows> {
    const timer = setTimeout(
      () => connection.destroy(new Error('the server did not answer in time')),
      this.#options.connectTimeoutMs,
    );
    try {
      return await lookup(connection);
    } finally {
      clearTimeout(timer);
    }
  }

  #open(address: ServerAddress): Promise<BackendConnection> {
    if (this.#hasEnded) throw new Error('the proxy is stopping');
    const key = getServerKey(address);
    const { connects, end } = this.#term;
    const connection = connects.get(key) ?? this.#connect(address, end.signal).finally(() => connects.delete(key));
    connects.set(key, connection);
    return connection;
  }

  async #connect(address: ServerAddress, signal: AbortSignal): Promise<BackendConnection> {
    const connection = await connectAsRouterRole(address, this.#options, { signal });
    const key = getServerKey(address);
    this.#connections.get(key)?.end();
    this.#connections.set(key, connection);
    connection.socket.once('close', () => {
      if (this.#connections.get(key) === connection) this.#connections.delete(key);
    });
    return connection;
  }
}

function parseRoleRecord([row]: Rows): RoleRecord | null {
  if (row === undefined) return null;
  const secret = row[0] ?? '';
  return {
    verifier: parseScramVerifier(secret),
    md5Hash: isMd5Hash(secret) ? secret : null,
    connectionLimit: Number(row[1] ?? -1),
    login: parseLoginProfile(row),
  };
}

/** The role's password and attributes are a fact of their own, so that they also hold for logins to other databases. */
const listRoleFacts = (user: string, database: string, [row]: Rows, role: RoleRecord | null): readonly RoleFact[] => [
  toRoleFact(['role', user], [row?.[0], role && getRoleAttributes(role.login)]),
  toRoleFact(['login', user, database], [role?.login.signature, role?.login.closedBy]),
];

/** True if the database's encoding cannot hold a client's text. That must not cost other logins their connection. */
const isCausedByName = (error: unknown): boolean =>
  error instanceof StatementRefused && /^(?:22|0A)/.test(error.fields.code);
