// Process-wide cluster definitions. They let a pool or client that is configured with a single host find the other
// servers of its cluster.

import { formatAddress, parseAddress } from '@understudy/core/routing';
import type { RoutingConfig } from './options.ts';

/** The servers of one cluster and the routing options to use with them. */
export interface ClusterDefinition extends RoutingConfig {
  /**
   * Each entry is `host`, `host:port` or a connection string. Only the host and port of a connection string are used.
   */
  readonly servers: readonly string[];
  /**
   * `host:port` addresses of an Understudy cluster's HTTP API. If set, the client gets the topology from the API. When
   * a server is lost during a COMMIT, the client also uses data from the API to find out whether the transaction
   * committed.
   */
  readonly api?: readonly string[];
}

interface RegisteredCluster {
  readonly serverAddresses: ReadonlySet<string>;
  readonly config: ClusterDefinition;
}

const registeredClusters: RegisteredCluster[] = [];

/**
 * Registers a cluster for the whole process. Every pool or client whose `host` and `port` match one of the servers, and
 * that has no `servers` option, then uses all of them.
 *
 * Use this with libraries that create their own clients and do not pass extra options through. The environment variable
 * `UNDERSTUDY_SERVERS` (a comma-separated list) does the same without code.
 *
 * @example
 * defineCluster({ servers: ['db1', 'db2', 'db3:5433'] });
 * const pool = new Pool({ host: 'db1' }); // uses all three servers
 */
export function defineCluster(config: ClusterDefinition): void {
  registeredClusters.unshift(toRegisteredCluster(config));
}

/**
 * Returns the definition of the cluster that contains the server at `address` (`host:port`), or null if there is none.
 */
export function findClusterDefinition(address: string): ClusterDefinition | null {
  const found =
    registeredClusters.find(({ serverAddresses }) => serverAddresses.has(address)) ?? clusterFromEnvironment();
  return found?.serverAddresses.has(address) ? found.config : null;
}

function clusterFromEnvironment(): RegisteredCluster | null {
  const list = process.env['UNDERSTUDY_SERVERS'];
  return list ? toRegisteredCluster({ servers: list.split(',').map(text => text.trim()) }) : null;
}

function toRegisteredCluster(config: ClusterDefinition): RegisteredCluster {
  return { config, serverAddresses: new Set(config.servers.map(text => formatAddress(parseAddress(text)))) };
}
