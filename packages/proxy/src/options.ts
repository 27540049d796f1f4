// The proxy's options and their defaults.

import { randomBytes } from 'node:crypto';
import { hostname } from 'node:os';
import type { Address } from '@understudy/core/routing';
// The supervisor imports this file, and the router's main entry point would make it load the whole router.
import { DEFAULT_ROUTER_OPTIONS, type RouterOptions } from '@understudy/router/options';
import type { ClientTlsOptions } from './auth/client-tls.ts';

/**
 * Where the proxy gets the SCRAM verifiers for client logins. These verifiers must match the ones on the servers,
 * because the proxy logs in to the servers with the keys from the client's login.
 */
export type VerifierSource =
  /** The function understudy.user_secret, which the router's role may call. On members, pg_authid is read instead. */
  | { readonly kind: 'function' }
  /** pg_authid, which the router's role must be allowed to read. */
  | { readonly kind: 'catalog' }
  /** Passwords, or verifiers and hashes in pg_authid's format, by role name. No other role may log in. */
  | { readonly kind: 'users'; readonly passwords: Readonly<Record<string, string>> };

export interface PeerAddress extends Address {
  /** The proxy that is expected there, if that is known. */
  readonly name?: string;
}

/** The router's options, plus those for accepting clients. Times are in milliseconds and sizes in bytes. */
export interface ProxyOptions extends RouterOptions {
  /** The proxy's name in a cluster on several machines, whose members ask it for its clients as peers do. */
  readonly name: string | null;
  /** The address and port to listen on. Port 0 picks a free one. */
  readonly host: string;
  readonly port: number;
  /** The directory of an additional Unix socket, or null for none. */
  readonly socketDirectory: string | null;
  /** Where the SCRAM verifiers for client logins come from. */
  readonly secrets: VerifierSource;
  /** If null, SSLRequest is declined with 'N'. */
  readonly tls: ClientTlsOptions | null;
  /** The authorities of LDAP servers and OAuth issuers, in PEM. Null stands for those that the system trusts. */
  readonly providerCa: string | null;
  /** The passwords with which the proxy searches LDAP directories, by DN. */
  readonly ldapPasswords: Readonly<Record<string, string>>;
  /** The other proxies that report to the cluster's store. They count like `peers`. */
  readonly discoveredPeers: readonly PeerAddress[];
  /** Seeds the salts that are shown for roles that do not exist. All workers get the same value. */
  readonly mockSaltSecret: string;
  /**
   * How long the response is delayed when a role's login from a client address fails for the first time. See
   * `LoginThrottle`.
   */
  readonly failureDelayMs: number;
  /** The number of logins whose last lookup is remembered; see `SeenRoles`. */
  readonly maxSecrets: number;
}

export const DEFAULT_PROXY_OPTIONS: Omit<ProxyOptions, 'router'> = {
  ...DEFAULT_ROUTER_OPTIONS,
  name: null,
  host: '127.0.0.1',
  port: 5432,
  socketDirectory: null,
  secrets: { kind: 'function' },
  tls: null,
  providerCa: null,
  ldapPasswords: {},
  discoveredPeers: [],
  mockSaltSecret: randomBytes(32).toString('hex'),
  failureDelayMs: 250,
  maxSecrets: 10_000,
};

export const getProxyName = ({ name, port }: ProxyOptions): string => name ?? `${hostname()}:${port}`;

/** Returns the number of workers, which is one unless the process that starts the proxy has chosen another. */
export function resolveWorkerCount({ workers }: Pick<ProxyOptions, 'workers'>): number {
  return workers ?? 1;
}

/**
 * Returns the options for one of several workers. Limits on backend connections and queues are divided among the
 * workers. `maxClients` and `maxServerConnections` are not, because they are enforced on the total of all workers.
 */
export function divideLimitsAmongWorkers(options: ProxyOptions, workers: number): ProxyOptions {
  const perWorker = (total: number): number => Math.ceil(total / workers);
  const eachPerWorker = (totals: Readonly<Record<string, number>>): Record<string, number> =>
    Object.fromEntries(Object.entries(totals).map(([name, total]) => [name, Math.max(1, Math.floor(total / workers))]));
  return {
    ...options,
    poolSize: perWorker(options.poolSize),
    roleConnections: eachPerWorker(options.roleConnections),
    databaseConnections: eachPerWorker(options.databaseConnections),
    maxWaiting: perWorker(options.maxWaiting),
    maxHeld: perWorker(options.maxHeld),
  };
}
