// Opens the unpooled connections on which the router runs its internal queries.

import { getInternalSessionSettings } from '@understudy/core/cluster';
import { BackendConnection } from '../backend/connection.ts';
import { prependQuery } from '../backend/internal-query.ts';
import { type BackendCredential, LoginRefused } from '../backend/login.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { RouterOptions } from '../options.ts';
import type { ClientIdentity } from './pool-users.ts';
import { refuseTransactionPooler } from './transaction-pooler.ts';

/** The role, database and credential to log in with. */
interface LoginTarget {
  readonly user: string;
  readonly database: string;
  readonly credential: BackendCredential;
}

type InternalConnectOptions = Pick<RouterOptions, 'serverTls' | 'connectTimeoutMs'>;

interface ConnectAttempt {
  /** The server ID to record on the connection. */
  readonly member?: string;
  readonly signal?: AbortSignal;
  /** Overrides search_path only after the login, so that pg_settings.reset_val shows the server's value. */
  readonly readsDefaults?: boolean;
  /** Like `readsDefaults`, and sets nothing until the address is known not to be a transaction pooler. */
  readonly mayBePooler?: boolean;
}

/**
 * Opens an internal connection as the router's role, trying each configured database in turn. `search_path` is set to
 * pg_catalog, whatever the role or database specifies. Rejects like {@link BackendConnection.open}.
 */
export async function connectAsRouterRole(
  address: ServerAddress,
  { router, ...options }: Pick<RouterOptions, 'router'> & InternalConnectOptions,
  attempt: ConnectAttempt = {},
): Promise<BackendConnection> {
  const { user, otherDatabases = [] } = router;
  let firstError: unknown = null;
  for (const database of [router.database, ...otherDatabases]) {
    try {
      return await tryEachPassword(router, credential =>
        openInternalConnection(address, { user, database, credential }, options, attempt),
      );
    } catch (error) {
      firstError ??= error;
      if (!(error instanceof LoginRefused && DATABASE_UNAVAILABLE_CODES.has(error.fields.code))) throw error;
    }
  }
  throw firstError;
}

/** Logs in with the first of the role's passwords that the server accepts. */
export async function tryEachPassword(
  { password, otherPasswords = [] }: Pick<RouterOptions['router'], 'password' | 'otherPasswords'>,
  logIn: (credential: BackendCredential) => Promise<BackendConnection>,
): Promise<BackendConnection> {
  try {
    return await logIn({ kind: 'password', password });
  } catch (error) {
    const [next, ...rest] = otherPasswords;
    if (next === undefined || !(error instanceof LoginRefused && error.fields.code === '28P01')) throw error;
    return await tryEachPassword({ password: next, otherPasswords: rest }, logIn);
  }
}

/** SQLSTATEs for: the database does not exist, the role may not connect to it, or it accepts no connections. */
const DATABASE_UNAVAILABLE_CODES: ReadonlySet<string> = new Set(['3D000', '42501', '55000']);

/** Opens an internal connection as a client's role. Used when the router's own role may not connect to the database. */
export function connectAsClientRole(
  address: ServerAddress,
  { user, credential }: ClientIdentity,
  database: string,
  options: InternalConnectOptions,
): Promise<BackendConnection> {
  return openInternalConnection(address, { user, database, credential }, options, {});
}

async function openInternalConnection(
  address: ServerAddress,
  { user, database, credential }: LoginTarget,
  { serverTls, connectTimeoutMs }: InternalConnectOptions,
  { member = '', signal, mayBePooler, readsDefaults = mayBePooler }: ConnectAttempt,
): Promise<BackendConnection> {
  const open = (): Promise<BackendConnection> =>
    BackendConnection.open({
      address,
      member,
      role: 'replica',
      term: 0,
      parameters: new Map([
        ['user', user],
        ['database', database],
        ['application_name', 'understudy router'],
        ['client_encoding', 'UTF8'],
        ...(readsDefaults ? [] : [['search_path', 'pg_catalog'] as const]),
      ]),
      credential,
      tls: serverTls,
      timeoutMs: connectTimeoutMs,
      ...(signal ? { signal } : {}),
    });
  const connection = await open();
  if (mayBePooler) await refuseTransactionPooler(connection, open, connectTimeoutMs);
  // The names depend on the server's version, so they cannot go into the startup message. The caller's first query is
  // pipelined behind these statements, and reports their failure or a lost connection.
  const major = Number.parseInt(connection.parameters.get('server_version') ?? '0', 10);
  // With JIT on, the server would spend seconds compiling the catalog queries, whose cost the planner overestimates.
  const statements = Object.entries({
    ...getInternalSessionSettings(major),
    search_path: 'pg_catalog',
    jit: 'off',
  }).map(([name, value]) => `SET ${name} = '${value}'`);
  prependQuery(connection, statements.join('; '));
  connection.flush();
  return connection;
}
