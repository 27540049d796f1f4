// Startup checks for a proxy in front of external servers, which Understudy does not manage. The checks determine
// whether the router's role can log in, whether the servers belong to one cluster, and how client passwords can be
// verified.

import { UnderstudyError } from '@understudy/core/cluster';
import { type Address, formatAddress, SYSTEM_IDENTIFIER_QUERY } from '@understudy/core/routing';
import type { ProxyOptions, VerifierSource } from '@understudy/proxy/options';
import type { BackendConnection } from '@understudy/router';
import { connectAsRouterRole, LoginRefused, StatementRefused } from '@understudy/router';
import { ProtocolError } from '@understudy/wire';

const MIN_MAJOR_VERSION = 14;
/** SQLSTATEs of a server that is starting, stopping or out of resources, and may accept the login soon. */
const TRANSIENT_SQLSTATE = /^(?:57P0\d|53\w{3})$/;

/** Checks whether the role may call understudy.user_secret, and whether it may read pg_authid. */
const SECRET_PRIVILEGES_SQL = `SELECT
  (SELECT bool_or(pg_catalog.has_function_privilege(p.oid, 'EXECUTE') AND pg_catalog.has_schema_privilege(n.oid, 'USAGE'))
     FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace WHERE n.nspname = 'understudy' AND p.proname = 'user_secret'),
  pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'SELECT')`;

/**
 * The result of connecting to one server as the router's role: no response, a rejected login, or the server's details.
 */
export type ExternalServerCheckResult =
  | { readonly server: string; readonly kind: 'unreachable'; readonly reason: string }
  | { readonly server: string; readonly kind: 'rejected'; readonly reason: string }
  | {
      readonly server: string;
      readonly kind: 'connected';
      readonly version: string;
      /** The server's system identifier, or null if the server refused the query for it. */
      readonly systemIdentifier: string | null;
      /**
       * How the role can look up password verifiers: by calling understudy.user_secret (`function`) or by reading
       * pg_authid (`catalog`). Null if it can do neither.
       */
      readonly verifierSource: 'function' | 'catalog' | null;
    };

/** Connects to one server as the router's role and checks it. Never rejects. */
export async function checkExternalServer(
  address: Address,
  { router, serverTls, connectTimeoutMs }: Pick<ProxyOptions, 'router' | 'serverTls' | 'connectTimeoutMs'>,
): Promise<ExternalServerCheckResult> {
  const server = formatAddress(address);
  try {
    const connection = await connectAsRouterRole(address, { router, serverTls, connectTimeoutMs }, { member: server });
    const timer = setTimeout(() => connection.destroy(new Error('it did not answer in time')), connectTimeoutMs);
    try {
      const [privileges] = await connection.query(SECRET_PRIVILEGES_SQL);
      return {
        server,
        kind: 'connected',
        version: connection.parameters.get('server_version') ?? '',
        systemIdentifier: await querySystemIdentifier(connection),
        verifierSource: privileges?.[0] === 't' ? 'function' : privileges?.[1] === 't' ? 'catalog' : null,
      };
    } finally {
      clearTimeout(timer);
      connection.end();
    }
  } catch (error) {
    const refused =
      error instanceof ProtocolError || (error instanceof LoginRefused && !TRANSIENT_SQLSTATE.test(error.fields.code));
    return {
      server,
      kind: refused ? 'rejected' : 'unreachable',
      reason: (error as Error).message || String((error as NodeJS.ErrnoException).code),
    };
  }
}

async function querySystemIdentifier(connection: BackendConnection): Promise<string | null> {
  try {
    return (await connection.query(SYSTEM_IDENTIFIER_QUERY))[0]?.[0] ?? null;
  } catch (error) {
    if (error instanceof StatementRefused) return null;
    throw error;
  }
}

/**
 * Whether the proxy can start or must wait. `secrets` is the source of password verifiers, and `unreachable` has one
 * message for each server that did not respond.
 */
export type ProxyReadiness =
  | { readonly kind: 'ready'; readonly secrets: VerifierSource; readonly unreachable: readonly string[] }
  | { readonly kind: 'wait'; readonly reason: string };

/**
 * Decides from the checks whether the proxy can start. One responding server is enough, provided that no server
 * rejected the login. `passwords` is the content of the --users file, or null. Throws `router-refused`,
 * `no-user-secrets`, `different-clusters` or `server-too-old`.
 */
export function decideProxyReadiness(
  checks: readonly ExternalServerCheckResult[],
  role: string,
  passwords: Readonly<Record<string, string>> | null,
): ProxyReadiness {
  const describeFailures = (kind: 'unreachable' | 'rejected'): string[] =>
    checks.flatMap(check => (check.kind === kind ? [`${check.server}: ${check.reason}`] : []));
  const responding = checks.filter(check => check.kind === 'connected');
  const refusals = describeFailures('rejected');
  if (refusals.length > 0) throw new UnderstudyError('router-refused', { role, why: refusals.join('; ') });
  if (responding.length === 0) return { kind: 'wait', reason: describeFailures('unreachable').join('; ') };
  for (const { server, version } of responding) {
    if (Number.parseInt(version, 10) < MIN_MAJOR_VERSION)
      throw new UnderstudyError('server-too-old', { server, version });
  }
  const identified = responding.filter(({ systemIdentifier }) => systemIdentifier !== null);
  if (new Set(identified.map(({ systemIdentifier }) => systemIdentifier)).size > 1) {
    throw new UnderstudyError('different-clusters', {
      servers: identified.map(check => `${check.server} ${check.systemIdentifier}`).join(', '),
    });
  }
  const unreachable = describeFailures('unreachable');
  if (passwords !== null) return { kind: 'ready', secrets: { kind: 'users', passwords }, unreachable };
  const verifierSources = responding.map(({ verifierSource }) => verifierSource);
  // It is enough that one server has understudy.user_secret, because the replicas will soon replay the creation of that
  // function.
  const kind =
    verifierSources.find(secrets => secrets === 'function') ?? verifierSources.find(secrets => secrets === 'catalog');
  if (!kind) throw new UnderstudyError('no-user-secrets', { role });
  return { kind: 'ready', secrets: { kind }, unreachable };
}
