// Startup checks for a proxy in front of external servers, which Understudy does not manage. The checks determine
// whether the router's role can log in, whether the servers belong to one cluster, how client passwords can be
// verified, and how many connections the servers have room for.

import { TLSSocket } from 'node:tls';
import { ROUTER_ROLE, UnderstudyError } from '@understudy/core/cluster';
import {
  type Address,
  formatAddress,
  getDefaultConnectionLimit,
  SERVER_RUN_QUERY,
  type ServerRoleReport,
} from '@understudy/core/routing';
import type { ProxyOptions, VerifierSource } from '@understudy/proxy/options';
import {
  type BackendConnection,
  connectAsRouterRole,
  fetchRoleReport,
  getSslMode,
  IS_USER_SECRET_TRUSTED_SQL,
  LoginRefused,
  StatementRefused,
  TlsRefused,
  TransactionPoolerError,
} from '@understudy/router';
import { ProtocolError } from '@understudy/wire';

const MIN_MAJOR_VERSION = 14;
/** SQLSTATEs of a server that is starting, stopping or out of resources, and may accept the login soon. */
const TRANSIENT_SQLSTATE = /^(?:57P0\d|53\w{3})$/;

/** The lookups are tried, because the function may exist although its owner may not read pg_authid either. */
const VERIFIER_LOOKUPS = [
  ['function', 'SELECT count(*) FROM understudy.user_secret(current_user)'],
  ['catalog', 'SELECT count(rolpassword) FROM pg_catalog.pg_authid'],
] as const;

/** Returns the connections that ordinary roles may have, the limits of this role and database, and those in use. */
const CONNECTIONS_SQL = `SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0),
  (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = current_user AND NOT rolsuper),
  (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()),
  (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL
    AND application_name NOT LIKE 'understudy router%')`;

/** The details of a server that has admitted the router's role. */
export interface ConnectedServer {
  readonly server: string;
  readonly kind: 'connected';
  readonly version: string;
  readonly report: ServerRoleReport;
  /** How the connection is secured, in words. */
  readonly tls: string;
  /**
   * How the role can look up password verifiers: by calling understudy.user_secret (`function`) or by reading
   * pg_authid (`catalog`). Null if it can do neither.
   */
  readonly verifierSource: 'function' | 'catalog' | null;
  /** `allowed` is the limit for all ordinary roles, and `forLogin` the lowest that applies to the router's own. */
  readonly connections: { readonly allowed: number; readonly forLogin: number; readonly inUse: number };
}

/**
 * The result of connecting to one address as the router's role: no response, a rejected login, another lasting
 * obstacle, or the server's details. The `reason` of `too-old` is the version.
 */
export type ExternalServerCheckResult =
  | {
      readonly server: string;
      readonly kind: 'unreachable' | 'rejected' | 'unusable' | 'too-old';
      readonly reason: string;
    }
  | ConnectedServer;

/** Connects to one address as the router's role and checks the server there. Never rejects. */
export async function checkExternalServer(
  address: Address,
  { router, serverTls, connectTimeoutMs }: Pick<ProxyOptions, 'router' | 'serverTls' | 'connectTimeoutMs'>,
): Promise<ExternalServerCheckResult> {
  const server = formatAddress(address);
  try {
    (await connectAsRouterRole(address, { router, serverTls, connectTimeoutMs }, { mayBePooler: true })).end();
    const connection = await connectAsRouterRole(address, { router, serverTls, connectTimeoutMs }, { member: server });
    const timer = setTimeout(() => connection.destroy(new Error('it did not answer in time')), connectTimeoutMs);
    try {
      const version = connection.parameters.get('server_version')?.split(' ')[0] ?? '';
      if (Number.parseInt(version, 10) < MIN_MAJOR_VERSION) return { server, kind: 'too-old', reason: version };
      await connection.query(SERVER_RUN_QUERY);
      const [allowed, roleLimit, databaseLimit, inUse] = (await connection.query(CONNECTIONS_SQL))[0]!;
      const forLogin = Math.min(...[allowed, roleLimit, databaseLimit].map(limit => Number(limit ?? allowed)));
      return {
        server,
        kind: 'connected',
        version,
        report: (await fetchRoleReport(connection, null, connectTimeoutMs)).report,
        tls: describeTls(connection, getSslMode(serverTls, address)),
        verifierSource: await findVerifierSource(connection),
        connections: { allowed: Number(allowed), forLogin, inUse: Number(inUse) },
      };
    } finally {
      clearTimeout(timer);
      connection.end();
    }
  } catch (error) {
    const reason = (error as Error).message || String((error as NodeJS.ErrnoException).code);
    return { server, kind: classifyFailure(error), reason };
  }
}

function classifyFailure(error: unknown): 'unreachable' | 'rejected' | 'unusable' {
  if (error instanceof TlsRefused || error instanceof TransactionPoolerError) return 'unusable';
  if (error instanceof ProtocolError) return 'rejected';
  if (!(error instanceof LoginRefused || error instanceof StatementRefused)) return 'unreachable';
  if (TRANSIENT_SQLSTATE.test(error.fields.code)) return 'unreachable';
  return error instanceof LoginRefused ? 'rejected' : 'unusable';
}

function describeTls({ socket }: BackendConnection, mode: string): string {
  if (!(socket instanceof TLSSocket)) return `no TLS (sslmode=${mode})`;
  const verified =
    mode === 'verify-full'
      ? 'certificate and name verified'
      : socket.authorized && mode !== 'prefer'
        ? 'certificate verified'
        : 'certificate not verified';
  return `${socket.getProtocol()}, ${verified} (sslmode=${mode})`;
}

async function findVerifierSource(connection: BackendConnection): Promise<ConnectedServer['verifierSource']> {
  for (const [source, sql] of VERIFIER_LOOKUPS) {
    try {
      if (source === 'function' && (await connection.query(IS_USER_SECRET_TRUSTED_SQL))[0]?.[0] !== 't') continue;
      await connection.query(sql);
      return source;
    } catch (error) {
      if (!(error instanceof StatementRefused)) throw error;
    }
  }
  return null;
}

/**
 * Whether the proxy can start or must wait. `secrets` is the source of password verifiers. `own-role` means that only
 * the router's own role can log in, with the password that the proxy has for it.
 */
export type ProxyReadiness =
  | { readonly kind: 'ready'; readonly secrets: VerifierSource['kind'] | 'own-role' }
  | { readonly kind: 'wait'; readonly reason: string };

/**
 * Decides from the checks whether the proxy can start. One responding server is enough, provided that no server
 * rejected the login. Throws `router-refused`, `server-unusable`, `server-too-old`, `no-user-secrets` or
 * `different-clusters`.
 */
export function decideProxyReadiness(
  checks: readonly ExternalServerCheckResult[],
  { user, password }: ProxyOptions['router'],
  hasUsersFile: boolean,
): ProxyReadiness {
  const describeFailures = (kind: 'unreachable' | 'rejected' | 'unusable'): string =>
    checks.flatMap(check => (check.kind === kind ? [`${check.server}: ${check.reason}`] : [])).join('; ');
  const responding = checks.filter(check => check.kind === 'connected');
  for (const check of checks)
    if (check.kind === 'too-old')
      throw new UnderstudyError('server-too-old', { server: check.server, version: check.reason });
  if (describeFailures('unusable')) throw new UnderstudyError('server-unusable', { why: describeFailures('unusable') });
  if (describeFailures('rejected')) {
    const why = describeFailures('rejected') + (password === '' ? '; the proxy was given no password' : '');
    throw new UnderstudyError('router-refused', { role: user, why });
  }
  if (responding.length === 0) return { kind: 'wait', reason: describeFailures('unreachable') };
  const identified = responding.filter(({ report }) => report.systemIdentifier !== null);
  if (new Set(identified.map(({ report }) => report.systemIdentifier)).size > 1) {
    throw new UnderstudyError('different-clusters', {
      servers: identified.map(({ server, report }) => `${server} ${report.systemIdentifier}`).join(', '),
    });
  }
  if (hasUsersFile) return { kind: 'ready', secrets: 'users' };
  // It is enough that one server has understudy.user_secret, because the replicas will soon replay the creation of that
  // function.
  const [source] = VERIFIER_LOOKUPS.find(([kind]) => responding.some(each => each.verifierSource === kind)) ?? [];
  if (source !== undefined) return { kind: 'ready', secrets: source };
  if (user === ROUTER_ROLE || password === '') throw new UnderstudyError('no-user-secrets', { role: user });
  return { kind: 'ready', secrets: 'own-role' };
}

/**
 * Returns the default of `proxy.maxServerConnections` for these servers. The connections in use do not count: proxies
 * share the limit only if they all choose the same.
 */
export function chooseConnectionLimit(servers: readonly ConnectedServer[], isOnlyLogin: boolean): number {
  const limits = servers.map(({ connections }) => (isOnlyLogin ? connections.forLogin : connections.allowed));
  return getDefaultConnectionLimit(Math.min(...limits));
}
