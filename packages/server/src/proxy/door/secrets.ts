// Looks up the SCRAM verifiers against which the proxy authenticates clients, like PgBouncer's auth_query.

import { createHash, randomBytes } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import { parseVerifier, type ScramSecret, type ScramVerifier } from '@understudy/wire';
import type { ProxyOptions } from '../options.ts';
import { saltedAsOn } from './salted.ts';
import { LOGIN_FACTS, type LoginFacts, readLoginFacts, UNKNOWN_LOGIN } from '@understudy/router/servers/login-facts';
import { openAsRouter } from '@understudy/router/servers/router-connection';
import type { ServerAddress } from '@understudy/router/servers/dial';
import type { ServerConnection } from '@understudy/router/servers/server-connection';

/** The verifier comes either from a SECURITY DEFINER function with a fixed search_path, which is created with the cluster, or directly from pg_authid. */
const STORED: Readonly<Record<'function' | 'catalog', (user: string) => string>> = {
  function: user => `understudy.user_secret(${user})`,
  catalog: user =>
    `(SELECT rolpassword AS verifier, rolvaliduntil AS valid_until, rolcanlogin AS can_login
        FROM pg_catalog.pg_authid WHERE rolname OPERATOR(pg_catalog.=) ${user}::pg_catalog.name)`,
};

const rolesAndDatabase = (user: string, database: string): string =>
  `pg_catalog.pg_roles AS r LEFT JOIN pg_catalog.pg_database AS d ON d.datname OPERATOR(pg_catalog.=) ${quote(database)}::pg_catalog.name
    WHERE r.rolname OPERATOR(pg_catalog.=) ${quote(user)}::pg_catalog.name`;

/** Builds the query for a role's verifier. All names are schema-qualified, so that objects planted in another schema are never called. A role whose password has expired returns no row. NOLOGIN is left for the server to report. As in PostgreSQL, CONNECTION LIMIT does not apply to superusers. */
const secretQuery = (user: string, database: string, kind: 'function' | 'catalog'): string =>
  `SELECT s.verifier, CASE WHEN r.rolsuper THEN -1 ELSE r.rolconnlimit END, ${LOGIN_FACTS}
     FROM ${STORED[kind](quote(user))} AS s, ${rolesAndDatabase(user, database)}
      AND (s.valid_until IS NULL OR s.valid_until OPERATOR(pg_catalog.>) pg_catalog.now())`;

const factsQuery = (user: string, database: string): string => `SELECT ${LOGIN_FACTS} FROM ${rolesAndDatabase(user, database)}`;

/** Quotes untrusted text with every character as a Unicode escape, so that none can have a special meaning. */
function quote(text: string): string {
  return `U&'${[...text].map(c => `\\+${(c.codePointAt(0) as number).toString(16).padStart(6, '0')}`).join('')}'`;
}

/** A role's verifier and login properties, as stored on the servers. */
interface Role {
  readonly verifier: ScramVerifier;
  readonly connectionLimit: number;
  readonly login: LoginFacts;
}

interface Known {
  readonly role: Role | null;
  /** The password from the users file from which the verifier was derived. */
  readonly password?: string;
  readonly atMs: number;
}

/** The data that a login is checked against. */
export interface RoleSecret {
  readonly secret: ScramSecret;
  /** The role's connection limit, or -1 for none. */
  readonly connectionLimit: number;
  readonly login: LoginFacts;
}

/** Fetches role verifiers from the servers, and caches them for use while no server is reachable. */
export class Secrets {
  readonly #options: ProxyOptions;
  /** Returns the servers to query, in order of preference. */
  readonly #servers: () => readonly ServerAddress[];
  readonly #known = new Map<string, Known>();
  readonly #asking = new Map<string, { readonly answer: Promise<Role | null>; next: Promise<Role | null> | null }>();
  /** Seeds the mock salt of nonexistent roles, so that it is the same on every attempt, like a real one. */
  readonly #mockSecret: Buffer = randomBytes(32);
  #connection: ServerConnection | null = null;
  readonly #opening = new Set<AbortController>();
  #term = 0;

  constructor(options: ProxyOptions, servers: () => readonly ServerAddress[]) {
    this.#options = options;
    this.#servers = servers;
  }

  /** Returns the secret to authenticate `user` against, or a mock secret if there is no such role. It is fetched on every login, so that new roles and passwords work immediately. If no server is reachable, a recently cached value is used; without one, the promise rejects. */
  async secretOf(user: string, database: string): Promise<RoleSecret> {
    const role = await this.#ask(user, database).catch((error: unknown) => this.#remembered(user, database, error as Error));
    if (role !== null) {
      const { verifier, connectionLimit, login } = role;
      return { secret: { kind: 'verifier', verifier }, connectionLimit, login };
    }
    const salt = createHash('sha256').update(this.#mockSecret).update(user).digest().subarray(0, 16);
    return { secret: { kind: 'mock', salt }, connectionLimit: -1, login: UNKNOWN_LOGIN };
  }

  /** Drops the connections when a new term begins, so that a query stuck on a hung server is retried on another. */
  onTerm(term: number): void {
    if (term === this.#term) return;
    this.#term = term;
    this.#connection?.destroy(new Error('a new term has begun'));
    this.#connection = null;
    for (const abort of this.#opening) abort.abort();
  }

  end(): void {
    this.#connection?.end();
    this.#connection = null;
  }

  #remembered(user: string, database: string, failure: Error): Role | null {
    const known = this.#known.get(nameOf(user, database));
    if (known === undefined || performance.now() - known.atMs > this.#options.secretTtlMs) throw failure;
    return known.role;
  }

  /** Callers that arrive during a lookup share the next one, because the running one may predate a change that they depend on. */
  #ask(user: string, database: string): Promise<Role | null> {
    const name = nameOf(user, database);
    const asking = this.#asking.get(name);
    if (asking !== undefined) {
      asking.next ??= asking.answer.then(
        () => this.#ask(user, database),
        () => this.#ask(user, database),
      );
      return asking.next;
    }
    const answer = this.#fetch(user, database).finally(() => this.#asking.delete(name));
    this.#asking.set(name, { answer, next: null });
    return answer;
  }

  async #fetch(user: string, database: string): Promise<Role | null> {
    const { secrets } = this.#options;
    const name = nameOf(user, database);
    const role =
      secrets.kind === 'users'
        ? await this.#listed(user, database, secrets.passwords)
        : await this.#stored(secretQuery(user, database, secrets.kind));
    if (this.#known.size >= this.#options.maxSecrets) this.#known.delete(this.#known.keys().next().value as string);
    const password = secrets.kind === 'users' ? secrets.passwords[user] : undefined;
    this.#known.set(name, { role, atMs: performance.now(), ...(password === undefined ? {} : { password }) });
    return role;
  }

  async #stored(question: string): Promise<Role | null> {
    const [row] = await this.#query(question);
    const [text, limit] = row ?? [];
    const verifier = typeof text === 'string' ? parseVerifier(text) : null;
    return verifier === null ? null : { verifier, connectionLimit: Number(limit ?? -1), login: readLoginFacts(row) };
  }

  /** Looks up a role in the users file. Its verifier uses the servers' salt, so that the client's keys work there too. The servers enforce its connection limit. */
  async #listed(user: string, database: string, passwords: Readonly<Record<string, string>>): Promise<Role | null> {
    const password = Object.hasOwn(passwords, user) ? passwords[user] : undefined;
    if (password === undefined) return null;
    const verifier = await this.#salted(user, database, password);
    if (verifier === null) return null;
    const [row] = await this.#query(factsQuery(user, database));
    return { verifier, connectionLimit: -1, login: readLoginFacts(row) };
  }

  async #salted(user: string, database: string, password: string): Promise<ScramVerifier | null> {
    const known = this.#known.get(nameOf(user, database));
    if (known?.password === password && performance.now() - known.atMs <= this.#options.secretTtlMs) return known.role?.verifier ?? null;
    return parseVerifier(password) ?? (await saltedAsOn(this.#servers(), user, password, this.#options));
  }

  async #query(sql: string): Promise<(string | null)[][]> {
    const [best] = this.#servers();
    // Reconnect to the preferred server: a replica that was used while there was no primary may be behind.
    if (this.#connection !== null && best !== undefined && !isAt(this.#connection, best)) {
      this.#connection.end();
      this.#connection = null;
    }
    if (this.#connection !== null) {
      try {
        return await this.#timed(this.#connection, sql);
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
        return await this.#timed(connection, sql);
      } catch (error) {
        failure = error as Error;
      }
    }
    throw failure;
  }

  async #timed(connection: ServerConnection, sql: string): Promise<(string | null)[][]> {
    const timer = setTimeout(() => connection.destroy(new Error('the server did not answer in time')), this.#options.connectTimeoutMs);
    try {
      return await connection.ask(sql);
    } finally {
      clearTimeout(timer);
    }
  }

  async #open(address: ServerAddress): Promise<ServerConnection> {
    const abort = new AbortController();
    this.#opening.add(abort);
    return await openAsRouter(address, this.#options, { signal: abort.signal }).finally(() => this.#opening.delete(abort));
  }
}

const nameOf = (user: string, database: string): string => JSON.stringify([user, database]);

const isAt = ({ address }: ServerConnection, { host, port }: ServerAddress): boolean => address.host === host && address.port === port;
