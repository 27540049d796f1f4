// The Patroni configurations that the failover benchmarks compare against.

import { join } from 'node:path';

/** Patroni's ttl, loop_wait, retry_timeout and primary_start_timeout, in seconds. */
export interface PatroniTimeouts {
  readonly ttl: number;
  readonly loopWait: number;
  readonly retryTimeout: number;
  readonly primaryStartTimeout: number;
}

export const PATRONI_DEFAULTS: PatroniTimeouts = { ttl: 30, loopWait: 10, retryTimeout: 10, primaryStartTimeout: 300 };
/**
 * The lowest values that satisfy loop_wait + 2 × retry_timeout ≤ ttl. Patroni's documentation advises against a ttl
 * below 20.
 */
export const PATRONI_FASTEST: PatroniTimeouts = { ttl: 3, loopWait: 1, retryTimeout: 1, primaryStartTimeout: 0 };

/**
 * The lowest values that work when a machine can be unreachable. Members query each other over HTTP before taking the
 * leader lock and wait two seconds for an unresponsive one. With a shorter retry_timeout no leader is ever elected
 * (`DCS is not accessible` is logged repeatedly; seen with 3.0.2).
 */
export const PATRONI_FASTEST_MULTI_MACHINE: PatroniTimeouts = {
  ttl: 7,
  loopWait: 1,
  retryTimeout: 3,
  primaryStartTimeout: 0,
};

export const PATRONI_PASSWORD = 'bench';
const BIN_DIRECTORY = '/usr/lib/postgresql/15/bin';

/** The address and directory of one member. */
export interface PatroniNode {
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly restPort: number;
  readonly directory: string;
}

/**
 * Returns one member's configuration, with synchronous mode and pg_rewind enabled. `etcd` lists the `host:port` of each
 * etcd node.
 */
export function patroniConfig(node: PatroniNode, etcd: readonly string[], times: PatroniTimeouts): object {
  const { name, host, port, restPort, directory } = node;
  const { ttl, loopWait, retryTimeout, primaryStartTimeout } = times;
  return {
    scope: 'bench',
    name,
    restapi: { listen: `${host}:${restPort}`, connect_address: `${host}:${restPort}` },
    etcd3: { hosts: etcd },
    bootstrap: {
      dcs: {
        ttl,
        loop_wait: loopWait,
        retry_timeout: retryTimeout,
        primary_start_timeout: primaryStartTimeout,
        master_start_timeout: primaryStartTimeout,
        synchronous_mode: true,
        postgresql: { use_pg_rewind: true, use_slots: true, parameters: { wal_log_hints: 'on', max_connections: 100 } },
      },
      initdb: [{ encoding: 'UTF8' }, 'data-checksums'],
      pg_hba: ['host replication all all scram-sha-256', 'host all all all scram-sha-256'],
    },
    postgresql: {
      listen: `${host}:${port}`,
      connect_address: `${host}:${port}`,
      data_dir: join(directory, 'data'),
      bin_dir: BIN_DIRECTORY,
      pgpass: join(directory, 'pgpass'),
      authentication: {
        superuser: { username: 'postgres', password: PATRONI_PASSWORD },
        replication: { username: 'replicator', password: PATRONI_PASSWORD },
        rewind: { username: 'rewind', password: PATRONI_PASSWORD },
      },
      parameters: { unix_socket_directories: directory },
    },
  };
}
