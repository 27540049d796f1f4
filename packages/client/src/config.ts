// Turns the options of a pool or client, including multi-host and `understudy://` connection strings, into the router's
// configuration and pg's connection options.

import { EXTENSION_FUNCTION_KEY, type ExtensionFunctions, FUNCTION_BEHAVIORS } from '@understudy/core/cluster';
import {
  type Address,
  CONNECTION_URL_PATTERN,
  type ConnectionParameters,
  DEFAULT_PORT,
  formatAddress,
  parseAddress,
  type ReadPolicy,
  readTlsParameters,
  requiresChannelBinding,
} from '@understudy/core/routing';
import type { ConsistencyLevelName } from '@understudy/core/sql';
import type { ServerDiscoveryConfig } from '@understudy/router';
import { DEFAULT_ROUTER_OPTIONS } from '@understudy/router';
import pg from 'pg';
import { parse as parseConnectionString } from 'pg-connection-string';
import { findClusterDefinition } from './clusters.ts';
import type { PoolConfig, RoutingConfig } from './options.ts';
import type { ApiTransport } from './topology/http.ts';

/** Specifies how the topology is discovered. */
export type TopologySourceConfig =
  | ServerDiscoveryConfig
  | { readonly kind: 'understudy'; readonly apis: readonly Address[]; readonly transport: ApiTransport };

/**
 * The complete configuration of an in-process router, with defaults applied. The routing fields are documented in
 * `RoutingConfig`.
 */
export interface ResolvedClientConfig {
  readonly source: TopologySourceConfig;
  /** pg's connection options, without host and port. */
  readonly pgOptions: pg.ClientConfig;
  /** The TLS parameters of the URL if libpq's rules apply, or null if pg's `ssl` option does. */
  readonly libpqTls: ConnectionParameters | null;
  readonly requiresChannelBinding: boolean;
  readonly consistency: ConsistencyLevelName;
  readonly strongScope: 'everybody' | 'this-router';
  readonly maxLagMs: number;
  readonly freshWaitMs: number;
  readonly onStale: ReadPolicy['onStale'];
  readonly readsOnPrimary: 'never' | 'fallback';
  readonly readsInTransactions: 'replicas' | 'primary' | 'all';
  readonly holdTimeoutMs: number;
  readonly maxHeld: number;
  readonly idleTimeoutMs: number;
  readonly lanes: boolean;
  /** The value of `RoutingConfig.functions.allow`: volatile functions that are safe on a replica. */
  readonly allow: readonly string[];
  /** The value of `RoutingConfig.functions.deny`: functions that must run on the primary. */
  readonly deny: readonly string[];
  readonly extensions: ExtensionFunctions;
}

const ROUTING_KEYS: ReadonlySet<string> = new Set<keyof RoutingConfig>([
  'servers',
  'consistency',
  'strongScope',
  'maxLagMs',
  'freshWaitMs',
  'onStale',
  'readsOnPrimary',
  'readsInTransactions',
  'holdTimeoutMs',
  'lanes',
  'maxHeld',
  'functions',
]);
/**
 * Options that apply only to a pool. They are left out of `pgOptions`. Of these options, only `idleTimeoutMillis`
 * reaches the router, as `idleTimeoutMs`.
 */
const POOL_KEYS: ReadonlySet<string> = new Set([
  'max',
  'min',
  'poolSize',
  'maxUses',
  'idleTimeoutMillis',
  'allowExitOnIdle',
  'maxLifetimeSeconds',
  'log',
  'verify',
  'onConnect',
  'Promise',
  'Client',
]);
const DEFAULT_API_PORT = 8008;

/** Resolves the options of a pool or client. Throws TypeError if they are invalid. */
export function resolveClientConfig(config: PoolConfig): ResolvedClientConfig {
  const { scheme, addresses, pgOptions, libpqTls } = parseConnectionOptions(config);
  const requested = readTlsParameters(new URLSearchParams(config.connectionString?.split(/\?(.*)/s)[1]), process.env);
  if (libpqTls === null && (requested.sslcrl || requested.ssl_min_protocol_version))
    throw new TypeError(
      "with pg's TLS rules, write ssl.crl and ssl.minVersion instead of sslcrl and ssl_min_protocol_version",
    );
  const [firstAddress] = addresses;
  const clusterDefinition =
    scheme === 'postgres' && addresses.length === 1 && firstAddress && !config.servers
      ? findClusterDefinition(formatAddress(firstAddress))
      : null;
  const getRoutingOption = <K extends keyof RoutingConfig>(key: K): RoutingConfig[K] | undefined =>
    config[key] ?? clusterDefinition?.[key];
  const extraServers = (getRoutingOption('servers') ?? []).map(text => parseAddress(text));
  return {
    source: clusterDefinition?.api
      ? toTopologySource(
          'understudy',
          clusterDefinition.api.map(text => parseAddress(text)),
          pgOptions,
        )
      : toTopologySource(scheme, [...addresses, ...extraServers], pgOptions),
    pgOptions,
    libpqTls,
    requiresChannelBinding: requiresChannelBinding(requested),
    consistency: getRoutingOption('consistency') ?? 'strong',
    strongScope: getRoutingOption('strongScope') ?? 'everybody',
    maxLagMs: getRoutingOption('maxLagMs') ?? DEFAULT_ROUTER_OPTIONS.maxLagMs,
    freshWaitMs: getRoutingOption('freshWaitMs') ?? DEFAULT_ROUTER_OPTIONS.freshWaitMs,
    onStale: getRoutingOption('onStale') ?? 'wait',
    readsOnPrimary: getRoutingOption('readsOnPrimary') ?? 'fallback',
    readsInTransactions: getRoutingOption('readsInTransactions') ?? 'replicas',
    holdTimeoutMs: getRoutingOption('holdTimeoutMs') ?? DEFAULT_ROUTER_OPTIONS.holdTimeoutMs,
    maxHeld: getRoutingOption('maxHeld') ?? DEFAULT_ROUTER_OPTIONS.maxHeld,
    idleTimeoutMs: config.idleTimeoutMillis ?? 10_000,
    lanes: getRoutingOption('lanes') ?? true,
    allow: getRoutingOption('functions')?.allow ?? [],
    deny: getRoutingOption('functions')?.deny ?? [],
    extensions: checkExtensionFunctions(getRoutingOption('functions')?.extensions ?? {}),
  };
}

function checkExtensionFunctions(functions: ExtensionFunctions): ExtensionFunctions {
  for (const [key, behavior] of Object.entries(functions))
    if (!EXTENSION_FUNCTION_KEY.test(key) || !FUNCTION_BEHAVIORS.includes(behavior))
      throw new TypeError(
        `functions.extensions must map extension/function to one of ${FUNCTION_BEHAVIORS.join(', ')}, not ${key} to ${behavior}`,
      );
  return functions;
}

/** Returns the first configured address, which becomes the `host` and `port` properties of a client. */
export function firstConfiguredAddress(source: TopologySourceConfig): Address {
  const [first] = source.kind === 'addresses' ? source.addresses : source.apis;
  return first ?? { host: 'localhost', port: DEFAULT_PORT };
}

function toTopologySource(
  scheme: Scheme,
  addresses: readonly Address[],
  pgOptions: pg.ClientConfig,
): TopologySourceConfig {
  const unique = [...new Map(addresses.map(address => [formatAddress(address), address])).values()];
  switch (scheme) {
    case 'understudy':
      return { kind: 'understudy', apis: unique, transport: { kind: 'http' } };
    case 'understudy+https':
      return { kind: 'understudy', apis: unique, transport: { kind: 'https', ca: extractCaCertificates(pgOptions) } };
    case 'patroni':
      return { kind: 'patroni', apis: unique };
    case 'postgres':
      return { kind: 'addresses', addresses: unique };
    default:
      return scheme satisfies never;
  }
}

/**
 * Returns the CA certificates from pg's TLS options, or null. They are valid for the HTTP API too, because a cluster
 * uses the same CA for its PostgreSQL servers and its API.
 */
function extractCaCertificates({ ssl }: pg.ClientConfig): string | null {
  const ca = typeof ssl === 'object' ? ssl.ca : undefined;
  return ca === undefined ? null : [ca].flat().map(String).join('\n');
}

type ApiScheme = 'understudy' | 'understudy+https' | 'patroni';
type Scheme = ApiScheme | 'postgres';

const API_SCHEMES: readonly string[] = ['understudy', 'understudy+https', 'patroni'] satisfies ApiScheme[];

function isApiScheme(scheme: string): scheme is ApiScheme {
  return API_SCHEMES.includes(scheme);
}

interface ParsedConnection {
  readonly scheme: Scheme;
  readonly addresses: readonly Address[];
  readonly pgOptions: pg.ClientConfig;
  readonly libpqTls: ConnectionParameters | null;
}

/**
 * Accepts everything that pg does, plus `postgres://user@host1,host2:5433/db`, `understudy://…`, `understudy+https://…`
 * and `patroni://…`.
 */
function parseConnectionOptions(config: PoolConfig): ParsedConnection {
  const options = Object.fromEntries(
    Object.entries(config).filter(([key]) => !ROUTING_KEYS.has(key) && !POOL_KEYS.has(key)),
  ) as pg.ClientConfig;
  // pg makes the password non-enumerable in a pool's options, so `Object.entries` above did not copy the password.
  if (config.password !== undefined) options.password = config.password;
  const urlMatch = CONNECTION_URL_PATTERN.exec(config.connectionString ?? '');
  if (!urlMatch?.[3]) return { scheme: 'postgres', ...parseSingleServer(options), libpqTls: null };
  const [, scheme = '', credentials, hosts, rest = ''] = urlMatch;
  const isApi = isApiScheme(scheme);
  const addresses = hosts.split(',').map(text => parseAddress(text, isApi ? DEFAULT_API_PORT : DEFAULT_PORT));
  const { connectionString: _text, ...otherOptions } = options;
  const [path = '', query] = rest.split(/\?(.*)/s);
  const search = new URLSearchParams(query);
  const libpqTls = readTlsParameters(search, process.env);
  // `ssl` and `no-verify` exist only in pg, so pg interprets them.
  const followsLibpq = config.ssl === undefined && !search.has('ssl') && libpqTls.sslmode !== 'no-verify';
  if (followsLibpq) search.delete('sslmode');
  if (followsLibpq && libpqTls.sslrootcert === 'system') search.delete('sslrootcert');
  const singleHostUrl = `postgres://${credentials === undefined ? '' : `${credentials}@`}server${path}?${search}`;
  const { host: _host, port: _port, ...parsed } = parseConnectionString(singleHostUrl) as unknown as pg.ClientConfig;
  return {
    scheme: isApi ? scheme : 'postgres',
    addresses,
    pgOptions: { ...otherOptions, ...parsed },
    libpqTls: followsLibpq ? libpqTls : null,
  };
}

/** Resolves host and port the way pg does: from the options, then the environment, then pg's defaults. */
function parseSingleServer(options: pg.ClientConfig): Omit<ParsedConnection, 'scheme' | 'libpqTls'> {
  const { host, port } = new pg.Client(options);
  const { connectionString, host: _host, port: _port, ...pgOptions } = options;
  const parsed =
    connectionString === undefined ? {} : (parseConnectionString(connectionString) as unknown as pg.ClientConfig);
  const { host: _h, port: _p, ...rest } = parsed;
  return { addresses: [{ host, port }], pgOptions: { ...pgOptions, ...rest } };
}
