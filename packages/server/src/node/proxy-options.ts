// Maps the cluster's settings to the options of the proxy.

import { ROUTER_ROLE, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { AGENT_DATABASE } from '@understudy/postgres/client';
import type { ClientTlsOptions } from '@understudy/proxy';
import { DEFAULT_PROXY_OPTIONS, type ProxyOptions } from '@understudy/proxy/options';
import type { BackendTlsCredentials } from '@understudy/router';
import { hasOverlappingAuthority } from '../cluster-dir/tls.ts';

/** How the router logs in to the servers. For external servers, also what the startup checks have decided. */
export type ServerAccess = Pick<ProxyOptions, 'router' | 'serverTls'> &
  Partial<Pick<ProxyOptions, 'secrets' | 'maxServerConnections'>>;

/** The first of `generations` is the current one. During a rotation, a server may expect any of them. */
export function buildClusterAccess(
  generations: readonly { readonly router: string }[],
  serverTls: BackendTlsCredentials | null,
): ServerAccess {
  const [password = '', ...otherPasswords] = generations.map(({ router }) => router);
  const databases = { database: AGENT_DATABASE, otherDatabases: ['postgres'] };
  return { router: { user: ROUTER_ROLE, password, otherPasswords, ...databases }, serverTls };
}

/** Builds the proxy's options. Without `tls`, the connections of clients are not encrypted. Throws `bad-config`. */
export function buildProxyOptions(
  settings: Settings,
  tls: ClientTlsOptions | null,
  access: ServerAccess,
): ProxyOptions {
  const { serverTls } = access;
  // Members admit a machine's certificate without a password where an access rule has the method `cert`.
  if (tls?.clientCa && serverTls && 'ca' in serverTls && hasOverlappingAuthority(tls.clientCa, serverTls.ca))
    throw new UnderstudyError('bad-config', {
      path: 'of the router',
      why: 'tls.clientCa must be independent of the authority in machineTls, because the members would accept the certificate of a client as that of a router',
    });
  return {
    ...DEFAULT_PROXY_OPTIONS,
    host: settings.host,
    port: settings.port,
    socketDirectory: settings.socketDir,
    tls,
    consistency: settings.consistency,
    maxLagMs: settings.routing.maxLagMs,
    freshWaitMs: settings.routing.freshWaitMs,
    onStale: settings.routing.onStale,
    continuity: settings.routing.continuity,
    strongScope: settings.routing.strongScope,
    readsOnPrimary: settings.routing.readsOnPrimary,
    readsInTransactions: settings.routing.readsInTransactions,
    replicaMaxLagMs: settings.routing.replicaMaxLagMs,
    replicaMaxLagBytes: settings.routing.replicaMaxLagBytes,
    zone: settings.routing.zone,
    functions: {
      allow: settings.routing.allowFunctions,
      deny: settings.routing.denyFunctions,
      extensions: settings.routing.extensionFunctions,
    },
    roleReplicas: settings.routing.roleReplicas,
    levels: { roles: settings.routing.roleConsistency, databases: settings.routing.databaseConsistency },
    workers: settings.proxy.workers,
    maxHeld: settings.proxy.maxHeld,
    holdTimeoutMs: settings.proxy.holdTimeoutMs,
    maxClients: settings.proxy.maxClients,
    poolMode: settings.proxy.poolMode,
    poolSize: settings.proxy.poolSize,
    maxServerConnections: settings.proxy.maxServerConnections,
    queueTimeoutMs: settings.proxy.queueTimeoutMs,
    roleConnections: settings.proxy.roleConnections,
    databaseConnections: settings.proxy.databaseConnections,
    roleQueueTimeoutMs: settings.proxy.roleQueueTimeoutMs,
    databaseQueueTimeoutMs: settings.proxy.databaseQueueTimeoutMs,
    lanes: settings.proxy.lanes,
    serverIdleMs: settings.proxy.serverIdleMs,
    serverLifetimeMs: settings.proxy.serverLifetimeMs,
    trustedProxies: settings.proxy.trustedProxies,
    peers: settings.proxy.peers,
    loginTimeoutMs: settings.proxy.loginTimeoutMs,
    idleTimeoutMs: settings.proxy.idleTimeoutMs,
    idleInTransactionTimeoutMs: settings.proxy.idleInTransactionTimeoutMs,
    queryTimeoutMs: settings.proxy.queryTimeoutMs,
    ...access,
  };
}
