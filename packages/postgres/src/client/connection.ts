// Administrative connections to a PostgreSQL server, used by agents and commands. They have hard timeouts, try fallback
// logins and databases, ignore user-defined session defaults, and translate driver errors into PostgresError codes.

import { Socket } from 'node:net';
import {
  getInternalSessionSettings,
  PostgresError,
  type PostgresErrorCode,
  type SourceTlsSettings,
} from '@understudy/core/cluster';
import { errnoOf, monotonicMs, raceTimeout } from '@understudy/os';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import pg from 'pg';
import { formatSessionOptions } from './conninfo.ts';
import { AGENT_DATABASE, DEFAULT_SUPERUSER, type RoleCredentials } from './credentials.ts';
import type { TlsFilePaths } from './tls-files.ts';
import { loadTlsOptions, type TlsOptions } from './tls-options.ts';

/** The address and login for an administrative connection to a server. */
export interface Endpoint {
  readonly host: string;
  readonly port: number;
  readonly password: string;
  /** Defaults to `postgres`. */
  readonly user?: string;
  /** The database to connect to. If absent, `AGENT_DATABASE` is tried first, then `postgres` and `template1`. */
  readonly database?: string;
  /** Other logins or addresses, tried in order if the server rejects this one. */
  readonly fallbacks?: readonly (RoleCredentials & Partial<Pick<Endpoint, 'host'>>)[];
  /** True if the role is a superuser, so that the session can also override superuser-only settings. */
  readonly isSuperuser?: boolean;
  /** True to keep the defaults that other connections override (`SESSION_SETTINGS`), in order to read them. */
  readonly keepsSessionDefaults?: boolean;
  /**
   * Restricts the connection to SQL or to replication commands, for which a server may have different HBA rules. If
   * absent, the connection accepts both.
   */
  readonly protocol?: 'sql' | 'replication';
  /**
   * The TLS settings for a server on another machine: `TlsFilePaths` for a member of this cluster, or
   * `SourceTlsSettings` for a connection that follows a libpq sslmode. Null means no encryption.
   */
  readonly tls?: TlsFilePaths | SourceTlsSettings | null;
}

export type { ReusableConnection };

export interface ConnectionLogin extends RoleCredentials {
  readonly database: string;
}

/** A row's values as text. The caller vouches that a `NotNull` column has a value in each statement that selects it. */
export type QueryRow<NotNull extends string = never> = Readonly<Record<string, string | null>> &
  ([NotNull] extends [never] ? unknown : Readonly<Record<NotNull, string>>);

/** Returns the row of a query that always has one, such as a SELECT without FROM. Throws an Error otherwise. */
export function getFirstRow<Row extends QueryRow>([row]: readonly Row[] = []): Row {
  if (row === undefined) throw new Error('a query that must return a row has returned none');
  return row;
}

/** The methods of the driver's connection for COPY FROM STDIN, which its type declarations omit. */
export interface CopyInConnection {
  sendCopyFromChunk(chunk: Buffer): void;
  endCopyFrom(): void;
  sendCopyFail(message: string): void;
}

/**
 * A connection to one server. By default it is a walsender connection to the agent database, for two reasons.
 * Walsenders have their own connection limit (max_wal_senders), which ordinary clients cannot exhaust. Walsenders also
 * accept both SQL and replication commands. All values arrive as text.
 */
export interface Connection {
  /** The role and database that the login succeeded with. */
  readonly login: ConnectionLogin;
  /** Runs one or more statements with the simple query protocol, and returns the rows of each. */
  query<NotNull extends string = never>(text: string): Promise<readonly (readonly QueryRow<NotNull>[])[]>;
  /** Runs one statement and returns its rows. */
  queryRows<NotNull extends string = never>(text: string): Promise<readonly QueryRow<NotNull>[]>;
  /** Runs one statement and returns its first row. Throws an Error if there is none. */
  queryRow<NotNull extends string = never>(text: string): Promise<QueryRow<NotNull>>;
  readonly client: pg.Client;
  readonly socket: Socket;
  /** The stream that carries the protocol: the socket itself, or the TLS layer on top of it. */
  readonly stream: Socket;
}

export interface ConnectionOptions {
  /**
   * Limits the whole operation, from the TCP connect to the last response. With null only the login has a timeout,
   * and `signal` or the loss of the peer ends the operation.
   */
  readonly timeoutMs: number | null;
  readonly applicationName?: string;
  readonly signal?: AbortSignal | undefined;
}

/** The default application_name of administrative connections. */
export const ADMIN_APPLICATION_NAME = 'understudy_observer';

/** Disables type parsing. Callers parse LSNs, 64-bit numbers and times themselves. */
const RAW_TEXT_TYPES: pg.CustomTypesConfig = { getTypeParser: () => (value: unknown) => value };

/**
 * Opens a new connection, runs `use`, and closes the connection. At the timeout the socket is destroyed, whatever the
 * server is doing. search_path contains only pg_catalog, because any user may have defined functions and operators in
 * `public`. Throws `server-unresponsive`, `connection-refused`, `server-not-accepting`, `authentication-failed` or
 * `query-failed`.
 */
export async function withConnection<T>(
  endpoint: Endpoint,
  options: ConnectionOptions,
  use: (connection: Connection) => Promise<T>,
): Promise<T> {
  const deadlineAtMs = options.timeoutMs === null ? null : monotonicMs() + options.timeoutMs;
  const connection = await openConnection(endpoint, options);
  try {
    return await connection.runWithTimeout(
      { ...options, timeoutMs: deadlineAtMs === null ? null : Math.max(1, deadlineAtMs - monotonicMs()) },
      () => use(connection),
    );
  } finally {
    connection.close();
  }
}

/** Runs one or more statements on a connection of their own, and returns the rows of each. See withConnection. */
export function queryOnce<NotNull extends string = never>(
  endpoint: Endpoint,
  options: ConnectionOptions,
  text: string,
): Promise<readonly (readonly QueryRow<NotNull>[])[]> {
  return withConnection(endpoint, options, connection => connection.query<NotNull>(text));
}

/**
 * Databases to try, in order, so that the agent can still connect if one of them is dropped or disallows connections.
 */
const LOGIN_DATABASES: readonly string[] = [AGENT_DATABASE, 'postgres', 'template1'];
/** Limits the login of an operation that has no timeout of its own. */
const LOGIN_TIMEOUT_MS = 60_000;
/** No client waits for these connections, and a copy that has run for hours should outlast a short interruption. */
const KEEPALIVE_IDLE_MS = 30_000;

/**
 * Connects with the first login and database that the server accepts. Throws the same errors as withConnection. If the
 * server rejects all attempts, throws the error of the first attempt, which used the preferred login.
 */
export async function openConnection(endpoint: Endpoint, options: ConnectionOptions): Promise<ReusableConnection> {
  const deadlineAtMs = options.timeoutMs === null ? null : monotonicMs() + options.timeoutMs;
  const tlsTimeoutMs = options.timeoutMs ?? LOGIN_TIMEOUT_MS;
  let firstError: unknown = null;
  const { fallbacks = [], ...preferred } = endpoint;
  const databases = endpoint.database === undefined ? LOGIN_DATABASES : [endpoint.database];
  for (const candidate of [preferred, ...fallbacks.map(other => ({ ...preferred, isSuperuser: false, ...other }))]) {
    const ssl = candidate.tls ? await raceTimeout(loadTlsOptions(candidate.tls), tlsTimeoutMs) : false;
    if (ssl === null)
      throw new PostgresError('server-unresponsive', `the TLS files could not be read within ${tlsTimeoutMs} ms`);
    for (const database of databases) {
      const connection = new ReusableConnection(candidate, ssl, database, options.applicationName);
      const timeoutMs = deadlineAtMs === null ? LOGIN_TIMEOUT_MS : Math.max(1, deadlineAtMs - monotonicMs());
      try {
        await connection.runWithTimeout({ ...options, timeoutMs }, () => connection.connect());
        return connection;
      } catch (error) {
        connection.close();
        // Skip a Unix socket that cannot be reached. It may not exist if Understudy did not start the server.
        if (isMissingSocket(candidate, error)) break;
        firstError ??= error;
        if (!(error instanceof PostgresError)) throw error;
        // Another database does not help if the role cannot authenticate at all.
        if (error.code === 'authentication-failed') break;
        if (error.code !== 'query-failed') throw error;
      }
    }
  }
  throw firstError ?? new PostgresError('connection-refused', `${endpoint.host}:${endpoint.port}: nobody listens`);
}

function isMissingSocket({ host }: Endpoint, error: unknown): boolean {
  const errno = errnoOf(error) ?? errnoOf((error as Error).cause);
  return host.startsWith('/') && (errno === 'ENOENT' || errno === 'EACCES' || errno === 'ECONNREFUSED');
}

/**
 * A connection that can serve several operations, each with its own timeout. It is not connected until
 * `connect()` is called.
 */
class ReusableConnection implements Connection {
  readonly login: ConnectionLogin;
  readonly client: pg.Client;
  readonly socket: Socket;
  readonly #endpoint: Endpoint;
  #abortReason: unknown = null;
  #isBroken = false;

  constructor(endpoint: Endpoint, ssl: TlsOptions, database: string, applicationName: string = ADMIN_APPLICATION_NAME) {
    this.#endpoint = endpoint;
    this.login = { user: endpoint.user ?? DEFAULT_SUPERUSER, password: endpoint.password, database };
    this.socket = closeIfPeerIsLost(new Socket(), KEEPALIVE_IDLE_MS);
    this.client = createPgClient(endpoint, ssl, database, applicationName, this.socket);
    // The error needs no further handling here, because the query in progress, if any, rejects with it.
    this.client.on('error', () => {
      this.#isBroken = true;
    });
  }

  /** Logs in, and overrides those session defaults that the startup packet cannot name for every server version. */
  async connect(): Promise<void> {
    let major: number | null = null;
    this.client.connection.on('parameterStatus', (status: { parameterName: string; parameterValue: string }) => {
      if (status.parameterName === 'server_version') major = Number.parseInt(status.parameterValue, 10);
    });
    await this.client.connect();
    // A physical replication connection runs no SQL, and its commands run outside transactions.
    if (this.#endpoint.keepsSessionDefaults || this.#endpoint.protocol === 'replication') return;
    for (const [name, value] of Object.entries(getInternalSessionSettings(major)))
      if (!(name in SESSION_SETTINGS)) await this.client.query(`SET ${name} = '${value}'`);
  }

  /** True if either side has closed the connection. */
  get isClosed(): boolean {
    return this.#isBroken || this.socket.destroyed || this.socket.readableEnded || this.socket.writableEnded;
  }

  /**
   * Runs `use` with a timeout for this call alone. On timeout or abort the connection is destroyed. Throws the same
   * errors as withConnection.
   */
  async runWithTimeout<T>(
    { timeoutMs, signal }: Omit<ConnectionOptions, 'applicationName'>,
    use: () => Promise<T>,
  ): Promise<T> {
    const abort = (reason: unknown): void => {
      this.#abortReason ??= reason;
      this.socket.destroy();
    };
    const onAbort = (): void => abort(signal?.reason);
    const timer =
      timeoutMs === null ? null : setTimeout(() => abort(unresponsiveError(this.#endpoint, timeoutMs)), timeoutMs);
    signal?.addEventListener('abort', onAbort, { once: true });
    try {
      signal?.throwIfAborted();
      return await use();
    } catch (error) {
      throw this.#abortReason ?? translateError(this.#endpoint, error);
    } finally {
      if (timer) clearTimeout(timer);
      signal?.removeEventListener('abort', onAbort);
    }
  }

  get stream(): Socket {
    return this.client.connection.stream as Socket;
  }

  async query<NotNull extends string = never>(text: string): Promise<readonly (readonly QueryRow<NotNull>[])[]> {
    // The driver returns an array if there are several statements.
    return [await this.client.query<QueryRow<NotNull>>(text)].flat().map(({ rows }) => rows);
  }

  async queryRows<NotNull extends string = never>(text: string): Promise<readonly QueryRow<NotNull>[]> {
    return (await this.query<NotNull>(text))[0] ?? [];
  }

  async queryRow<NotNull extends string = never>(text: string): Promise<QueryRow<NotNull>> {
    return getFirstRow(await this.queryRows<NotNull>(text));
  }

  /** Sends Terminate if the server is still connected, and closes the socket without waiting for a response. */
  close(): void {
    this.client.end().catch(() => undefined);
    this.socket.destroySoon();
  }
}

/**
 * Overrides role, database and server defaults that would break monitoring: an isolation level that a replica rejects,
 * another role, a timeout, or a missing library. These settings are sent in the startup packet, which takes precedence
 * over such defaults (GucSource in guc.h).
 */
const SESSION_SETTINGS = {
  ...getInternalSessionSettings(null),
  search_path: 'pg_catalog',
  role: 'none',
  local_preload_libraries: '',
};
/** Settings that only a superuser may change. */
const SUPERUSER_SESSION_SETTINGS = {
  session_preload_libraries: '',
  log_statement: 'none',
  log_min_duration_statement: '-1',
};

function createPgClient(
  endpoint: Endpoint,
  ssl: TlsOptions,
  database: string,
  applicationName: string,
  socket: Socket,
): pg.Client {
  const config: pg.ClientConfig & { replication: string } = {
    host: endpoint.host,
    port: endpoint.port,
    user: endpoint.user ?? DEFAULT_SUPERUSER,
    password: endpoint.password,
    database,
    ssl,
    application_name: applicationName,
    options: formatSessionOptions({
      client_encoding: 'UTF8',
      ...(!endpoint.keepsSessionDefaults && SESSION_SETTINGS),
      ...(endpoint.isSuperuser && SUPERUSER_SESSION_SETTINGS),
    }),
    replication: { sql: '', replication: 'true', both: 'database' }[endpoint.protocol ?? 'both'],
    types: RAW_TEXT_TYPES,
    stream: () => socket,
  };
  return new pg.Client(config);
}

function unresponsiveError({ host, port }: Endpoint, timeoutMs: number): PostgresError {
  return new PostgresError('server-unresponsive', `${host}:${port} did not answer within ${Math.round(timeoutMs)} ms`);
}

const NETWORK_ERRORS: ReadonlySet<string> = new Set([
  'ECONNREFUSED',
  'ECONNRESET',
  'EPIPE',
  'EHOSTUNREACH',
  'ENETUNREACH',
  'ETIMEDOUT',
  'ENOTFOUND',
  'EAI_AGAIN',
]);

function translateError({ host, port }: Endpoint, error: unknown): unknown {
  if (error instanceof PostgresError) return error;
  const message = error instanceof Error ? error.message : String(error);
  const wrap = (code: PostgresErrorCode, text = message, detail?: string): PostgresError =>
    new PostgresError(code, `${host}:${port}: ${text}`, { cause: error, ...(detail && { detail }) });
  if (error instanceof pg.DatabaseError) {
    // cannot_connect_now, admin_shutdown and crash_shutdown: the server is starting, stopping or not yet consistent.
    if (error.code === '57P03' || error.code === '57P01' || error.code === '57P02') return wrap('server-not-accepting');
    if (error.code?.startsWith('28')) return wrap('authentication-failed');
    return wrap('query-failed', message, error.detail);
  }
  // The message that `pg` uses for an empty password.
  if (message.startsWith('SASL') && message.includes('client password must be'))
    return wrap('authentication-failed', 'the server asks for a password, and none was given');
  if (NETWORK_ERRORS.has(errnoOf(error) ?? '')) return wrap('connection-refused');
  // The messages that `pg` uses for a connection that closed during or before a query.
  if (message.startsWith('Connection terminated') || message.includes('is not queryable'))
    return wrap('server-not-accepting');
  return error;
}
