// Opens the unpooled connections on which the router runs its internal queries.

import type { ScramCredential } from '@understudy/wire';
import type { RouterOptions } from '../options.ts';
import type { Identity } from './pool-users.ts';
import { LoginRefused } from './server-login.ts';
import type { ServerAddress } from './dial.ts';
import { ServerConnection } from './server-connection.ts';

/** The role, database and credential to log in with. */
interface Asker {
  readonly user: string;
  readonly database: string;
  readonly credential: ScramCredential;
}

type AskOptions = Pick<RouterOptions, 'serverTls' | 'connectTimeoutMs'> & Partial<Pick<RouterOptions, 'connect'>>;

/** Opens an internal connection as the router's role, trying each configured database in turn. `search_path` is set to pg_catalog, whatever the role or database specifies. `member` labels the connection for its owner, and `signal` aborts the attempt. Rejects like {@link BackendConnection.open}. */
export async function openAsRouter(
  address: ServerAddress,
  { router, ...options }: Pick<RouterOptions, 'router'> & AskOptions,
  more: { readonly member?: string; readonly signal?: AbortSignal } = {},
): Promise<ServerConnection> {
  const { user, otherDatabases = [] } = router;
  let refusal: unknown = null;
  for (const database of [router.database, ...otherDatabases]) {
    try {
      return await withAnyPassword(router, credential => open(address, { user, database, credential }, options, more));
    } catch (error) {
      refusal ??= error;
      if (!(error instanceof LoginRefused && NOT_THERE.has(error.fields.code))) throw error;
    }
  }
  throw refusal;
}

/** Logs in with the first of the role's passwords that the server accepts. */
export async function withAnyPassword(
  { password, otherPasswords = [] }: Pick<RouterOptions['router'], 'password' | 'otherPasswords'>,
  logIn: (credential: ScramCredential) => Promise<ServerConnection>,
): Promise<ServerConnection> {
  try {
    return await logIn({ kind: 'password', password });
  } catch (error) {
    const [next, ...rest] = otherPasswords;
    if (next === undefined || !(error instanceof LoginRefused && error.fields.code === '28P01')) throw error;
    return await withAnyPassword({ password: next, otherPasswords: rest }, logIn);
  }
}

/** SQLSTATEs for: the database does not exist, the role may not connect to it, or it accepts no connections. */
const NOT_THERE: ReadonlySet<string> = new Set(['3D000', '42501', '55000']);

/** Opens an internal connection as a client's role, for a database that the router's role may not connect to. */
export function openAsClient(
  address: ServerAddress,
  { user, keys }: Identity,
  database: string,
  options: AskOptions,
): Promise<ServerConnection> {
  return open(address, { user, database, credential: { kind: 'keys', keys } }, options, {});
}

function open(
  address: ServerAddress,
  { user, database, credential }: Asker,
  { serverTls, connect = null, connectTimeoutMs }: AskOptions,
  { member = '', signal }: { readonly member?: string; readonly signal?: AbortSignal },
): Promise<ServerConnection> {
  return ServerConnection.open({
    address,
    member,
    role: 'replica',
    term: 0,
    parameters: new Map([
      ['user', user],
      ['database', database],
      ['application_name', 'understudy router'],
      ['client_encoding', 'UTF8'],
      ['search_path', 'pg_catalog'],
      // The planner overestimates the cost of the catalog queries, and a server with LLVM would spend seconds compiling them.
      ['jit', 'off'],
    ]),
    credential,
    tls: serverTls,
    connect,
    timeoutMs: connectTimeoutMs,
    ...(signal ? { signal } : {}),
  });
}
