// Opens the in-process router's backend connections. pg performs the connection and authentication, and the router then
// takes over the socket.

import type { EventEmitter } from 'node:events';
import { Socket } from 'node:net';
import { SERVER_RUN_QUERY } from '@understudy/core/routing';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import type { BackendConnector } from '@understudy/router';
import {
  ATTEMPTS_PER_SERVER,
  LoginRefused,
  loadLibpqTls,
  noChannelBindingError,
  type ServerAddress,
  toNodeTlsOptions,
  tryBothTransports,
  WrongServerError,
} from '@understudy/router';
import { type ErrorFields, SCRAM_SHA_256_PLUS } from '@understudy/wire';
import pg from 'pg';
import type { ResolvedClientConfig } from '../config.ts';

/** Members of a pg client that its type definitions omit. All of them exist since pg 8.0. */
interface PgClientInternals {
  readonly connection: EventEmitter & { readonly stream: Socket };
  readonly processID: number;
  readonly secretKey: number;
}

/** Parameters that pg sends in the startup message. The connector sets all other parameters after the login. */
const PARAMETERS_SET_BY_PG: ReadonlySet<string> = new Set(['user', 'database', 'application_name', 'client_encoding']);

/**
 * Router settings (`understudy.*`) that were configured with ALTER ROLE … SET or ALTER DATABASE … SET. A value is
 * undefined until the first login, and null if the setting is not configured.
 */
export interface RoleLevelRouterSettings {
  continuity: string | null | undefined;
}

/** Default connect timeout, so that a server that is permanently down cannot block a connection attempt forever. */
export const CONNECT_TIMEOUT_MS = 5_000;

const CONTINUITY_SETTING_SQL = "SELECT pg_catalog.current_setting('understudy.continuity', true) AS continuity";

/**
 * Returns a connector that logs in through pg. The connector therefore supports all of pg's connection features: every
 * password method, password callbacks, TLS, Unix sockets and environment variables.
 *
 * @param sockets The set of open sockets. The connector adds each new socket, and removes the socket once it has
 *   closed.
 * @param roleSettings Output parameter. The connector fills it in at the first login.
 */
export function createPgConnector(
  config: ConnectionConfig,
  sockets: Set<Socket>,
  roleSettings: RoleLevelRouterSettings,
): BackendConnector {
  const logIn = async (
    target: pg.ClientConfig,
    { parameters, signal }: Parameters<BackendConnector>[0],
  ): ReturnType<BackendConnector> => {
    const applicationName = parameters.get('application_name');
    const client = createPgClient({ ...target, ...(applicationName ? { application_name: applicationName } : {}) });
    const { connection } = client as unknown as PgClientInternals;
    // Values are stored as latin1 (one character per byte), as on connections that the router opens itself.
    const reportedParameters = new Map<string, string>();
    connection.on('parameterStatus', ({ parameterName, parameterValue }: Record<string, string>) =>
      reportedParameters.set(parameterName as string, Buffer.from(parameterValue as string).toString('latin1')),
    );
    // The router handles connection errors itself. This listener only prevents an unhandled `error` event.
    client.on('error', () => undefined);
    const abort = (): void => void connection.stream.destroy(new Error('Connection terminated'));
    signal?.addEventListener('abort', abort);
    try {
      await connectPgClient(client, config);
      if (roleSettings.continuity === undefined)
        roleSettings.continuity =
          (await client.query<RoleLevelRouterSettings>(CONTINUITY_SETTING_SQL)).rows[0]?.continuity ?? null;
      const settings = [...parameters].filter(([parameter]) => !PARAMETERS_SET_BY_PG.has(parameter));
      for (const setting of settings) await client.query('SELECT pg_catalog.set_config($1, $2, false)', setting);
    } catch (error) {
      connection.stream.destroy();
      throw toLoginError(error as Error);
    } finally {
      signal?.removeEventListener('abort', abort);
    }
    const { stream } = connection;
    stream.removeAllListeners('data');
    // Backend connections must not keep the process alive. Only the application's clients do.
    stream.unref();
    sockets.add(stream);
    stream.once('close', () => sockets.delete(stream));
    const { processID, secretKey } = client as unknown as PgClientInternals;
    const secret = Buffer.alloc(4);
    secret.writeInt32BE(secretKey);
    return { socket: stream, parameters: reportedParameters, key: { processId: processID, secret } };
  };
  return request => withPgConfig(config, request.address, request.timeoutMs, target => logIn(target, request));
}

function createPgClient(config: pg.ClientConfig): pg.Client {
  // pg's own option would replace the keepalive's delay.
  const client = new pg.Client({ ...config, keepAlive: false });
  const { stream } = (client as unknown as PgClientInternals).connection;
  if (stream instanceof Socket) closeIfPeerIsLost(stream);
  return client;
}

/** pg uses channel binding only if the server offers it, and would send its password to any server that asks. */
async function connectPgClient(client: pg.Client, { requiresChannelBinding }: ConnectionConfig): Promise<unknown> {
  if (!requiresChannelBinding) return await client.connect();
  const { connection } = Object.assign(client, { enableChannelBinding: true }) as unknown as PgClientInternals;
  return await new Promise((resolve, reject) => {
    const refuse = (): void => {
      reject(noChannelBindingError());
      connection.stream.destroy();
    };
    // These listeners run before pg's own, which verify the server's signature.
    connection
      .on('authenticationCleartextPassword', refuse)
      .on('authenticationMD5Password', refuse)
      .on('authenticationSASL', ({ mechanisms }: { mechanisms: string[] }) => {
        if (!mechanisms.includes(SCRAM_SHA_256_PLUS) || !('encrypted' in connection.stream)) refuse();
      })
      .on('readyForQuery', refuse)
      .on('authenticationSASLFinal', () => connection.off('readyForQuery', refuse));
    client.connect().then(resolve, reject);
  });
}

type ConnectionConfig = Pick<ResolvedClientConfig, 'pgOptions' | 'libpqTls' | 'requiresChannelBinding'>;

/** Calls `attempt` with pg's options for one server, and a second time if `sslmode` allows another transport. */
async function withPgConfig<T>(
  { pgOptions, libpqTls }: ConnectionConfig,
  { host, port, identity }: ServerAddress,
  connectionTimeoutMillis: number,
  attempt: (target: pg.ClientConfig) => Promise<T>,
): Promise<T> {
  const route = identity?.ip ? { stream: createSocketFactory(identity.ip) } : {};
  const target = { ...route, ...pgOptions, host, port, connectionTimeoutMillis };
  if (libpqTls === null) return await attempt(target);
  const { tls } = await loadLibpqTls(libpqTls, { cwd: process.cwd() });
  return await tryBothTransports(host.startsWith('/') ? 'disable' : tls.mode, usesTls =>
    attempt({ ...target, ssl: usesTls && toNodeTlsOptions(tls, host) }),
  );
}

/** Opens a dedicated connection to the server, runs one query and closes the connection. */
export async function queryOnNewConnection(
  config: ConnectionConfig,
  address: ServerAddress,
  query: pg.QueryConfig,
): Promise<unknown> {
  const timeoutMs = config.pgOptions.connectionTimeoutMillis || CONNECT_TIMEOUT_MS;
  const connect = async (target: pg.ClientConfig): Promise<pg.Client> => {
    const client = createPgClient(target);
    client.on('error', () => undefined);
    await connectPgClient(client, config).catch((error: Error) => Promise.reject(toLoginError(error)));
    return client;
  };
  const { identity } = address;
  for (let i = 0; i < ATTEMPTS_PER_SERVER * (identity?.serversAtAddress ?? 1); i++) {
    const client = await withPgConfig(config, address, timeoutMs, connect).catch((error: Error) =>
      Promise.reject(error.cause ?? error),
    );
    try {
      // The query names a process ID, which on another server would identify an unrelated backend.
      const results =
        identity &&
        ((await client.query({ text: SERVER_RUN_QUERY, rowMode: 'array' })) as unknown as pg.QueryArrayResult[]);
      if (results?.at(-1)!.rows[0]![0] === identity?.run) return await client.query(query);
    } finally {
      void client.end().catch(() => undefined);
    }
  }
  throw new WrongServerError();
}

/** Makes pg connect to this IP address. pg still uses the host name for TLS and for the password file. */
const createSocketFactory = (ip: string) => (): Socket => {
  const socket = new Socket();
  const connect = socket.connect.bind(socket);
  return Object.assign(socket, { connect: (port: number) => connect(port, ip) });
};

/**
 * Returns network errors and timeouts unchanged, because a retry may fix them. Wraps any other error, from the server
 * or from pg, in LoginRefused with pg's error as its `cause`.
 */
function toLoginError(error: Error & { readonly code?: string }): Error {
  if (/^E[A-Z]+$/.test(error.code ?? '') || /^(?:Connection terminated|timeout)/.test(error.message)) return error;
  return Object.assign(new LoginRefused(toErrorFields(error)), { cause: error });
}

function toErrorFields(error: Error): ErrorFields {
  const { severity = 'FATAL', code = '28000', detail, hint } = error instanceof pg.DatabaseError ? error : {};
  return {
    severity: severity as ErrorFields['severity'],
    code,
    message: error.message,
    ...(detail === undefined ? {} : { detail }),
    ...(hint === undefined ? {} : { hint }),
  };
}
