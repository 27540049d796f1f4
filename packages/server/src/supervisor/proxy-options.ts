// Maps the cluster's settings to the options of the proxy.

import { ROUTER_ROLE, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { AGENT_DATABASE } from '@understudy/postgres/client';
import type { ClientTlsOptions } from '@understudy/proxy';
import { DEFAULT_PROXY_OPTIONS, type ProxyOptions } from '@understudy/proxy/options';
import type { BackendTlsCredentials } from '@understudy/router';
import { toRouterSettings } from '@understudy/router/options';
import { hasOverlappingAuthority } from '../cluster-dir/tls.ts';

/** How the router logs in to the servers. For external servers, also what the startup checks have decided. */
export type ServerAccess = Pick<ProxyOptions, 'router' | 'serverTls'> & Partial<Pick<ProxyOptions, 'secrets'>>;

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
    ...toRouterSettings(settings),
    ...access,
  };
}
