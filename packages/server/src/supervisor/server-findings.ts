// Words what the startup checks of a proxy have found out about external servers.

import type { ExternalClusterStatus } from '@understudy/core/routing';
import type { ProxyOptions } from '@understudy/proxy/options';
import type { ConnectedServer, ProxyReadiness } from './server-check.ts';

export interface Findings {
  readonly servers: readonly ConnectedServer[];
  readonly cluster: ExternalClusterStatus;
  readonly secrets: Extract<ProxyReadiness, { kind: 'ready' }>['secrets'];
  readonly options: Pick<ProxyOptions, 'router' | 'maxServerConnections'>;
}

/** Returns one line for each address, then lines about passwords, functions, connections and whatever is amiss. */
export function describeFindings({ servers, cluster, secrets, options }: Findings): readonly string[] {
  const { router, maxServerConnections } = options;
  const replicas = cluster.servers.filter(({ role }) => role === 'replica');
  const withoutFeedback = replicas.filter(({ hasFeedback }) => !hasFeedback).map(({ id }) => id);
  const refused = [...new Set(servers.flatMap(({ report }) => report.refusedFunctions))];
  const crowded = servers.filter(({ connections }) => connections.inUse + maxServerConnections > connections.allowed);
  const passwords = {
    function: 'Passwords are checked with understudy.user_secret, so every role can log in.',
    catalog: 'Passwords are checked against pg_authid, so every role can log in.',
    users: 'Passwords are checked against the file of --users, so only its roles can log in.',
    'own-role': `Only the role ${router.user} can log in, because it may not read the passwords of others. To admit more roles, list them all with --users.`,
  };
  const lines = [
    ...servers.map(
      ({ server, version, tls }) => `${server}: ${describeRoles(cluster, server)}, PostgreSQL ${version}, ${tls}.`,
    ),
    passwords[secrets],
    refused.length === 0
      ? 'The servers refuse none of the functions that the proxy uses.'
      : `The servers refuse these functions to ${router.user}: ${refused.join(', ')}.`,
    replicas.length === 0 && 'No replica was found, so all reads run on the primary.',
    replicas.length > 0 &&
      (withoutFeedback.length === 0
        ? 'hot_standby_feedback is on.'
        : `hot_standby_feedback is off on ${withoutFeedback.join(', ')}, so exports run on the primary, where VACUUM cannot cancel them. Turn it on to move them to the replicas.`),
    servers.some(({ report }) => report.role === 'replica' && !report.isTimelineExact) &&
      `${router.user} cannot see which timeline the replicas stream, so after a failover reads may stay on the primary until the next write. To avoid that: GRANT pg_read_all_stats TO ${router.user}.`,
    `The proxy uses at most ${maxServerConnections} connections on each server (proxy.maxServerConnections), of ${Math.min(...servers.map(({ connections }) => connections.allowed))} that the smallest allows.`,
    ...crowded.map(
      ({ server, connections }) =>
        `${server} may run out of connections: others use ${connections.inUse} of ${connections.allowed}. Lower proxy.maxServerConnections, or move those clients to the proxy.`,
    ),
    ...cluster.alarms.map(({ message }) => message),
  ];
  return lines.filter(line => line !== false);
}

function describeRoles({ servers }: ExternalClusterStatus, address: string): string {
  const words = { primary: 'the primary', replica: 'a replica', none: 'a writable server that is not used' };
  const roles = servers.filter(({ addresses }) => addresses.includes(address)).map(({ role }) => words[role]);
  return roles.length > 1 ? `balances over ${roles.length} servers (${roles.join(', ')})` : (roles[0] ?? 'no answer');
}
