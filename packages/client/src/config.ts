// Turns the options of a pool or client, including multi-host and `understudy://` connection strings, into the router's configuration and pg's connection options.

import { type Address, addressName, DEFAULT_PORT, readAddress, type ReadPolicy, URL_PARTS } from '@understudy/core/routing';
import type { ConsistencyWish } from '@understudy/core/sql';
import type { ServerSource } from '@understudy/router/topology/asked-topology';
import pg from 'pg';
import { parse as parseConnectionString } from 'pg-connection-string';
import type { ApiTransport } from './topology/http.ts';
import { clusterOf } from './clusters.ts';
import type { PoolConfig, RoutingConfig } from './options.ts';

/** Specifies how the topology is discovered. */
export type SourceConfig =
  | ServerSource
  | { readonly kind: 'understudy'; readonly apis: readonly Address[]; readonly transport: ApiTransport };

/** The complete configuration of an in-process router, with defaults applied. */
export interface RouterConfig {
  readonly source: SourceConfig;
  /** pg's connection options, without host and port. */
  readonly base: pg.ClientConfig;
  readonly consistency: ConsistencyWish;
  readonly strongSees: 'everybody' | 'this-router';
  readonly maxLagMs: number;
  readonly freshWaitMs: number;
  readonly onStale: ReadPolicy['onStale'];
  readonly readsOnPrimary: 'never' | 'fallback';
  readonly holdTimeoutMs: number;
  readonly maxHeld: number;
  readonly idleTimeoutMs: number;
  readonly lanes: boolean;
  readonly allow: readonly string[];
  readonly deny: readonly string[];
}

const OWN_KEYS: ReadonlySet<string> = new Set<keyof RoutingConfig>([
  'servers',
  'consistency',
  'strongSees',
  'maxLagMs',
  'freshWaitMs',
  'onStale',
  'readsOnPrimary',
  'holdTimeoutMs',
  'lanes',
  'maxHeld',
  'functions',
]);
/** Options that apply only to a pool. They are left out so that pools that differ only in these share a router. */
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
/** Default connect timeout, so that a server that is permanently down cannot block a connection attempt forever. */
const CONNECT_TIMEOUT_MS = 5_000;
const DEFAULT_API_PORT = 8008;

/** Resolves the options of a pool or client. Throws TypeError if they are invalid. */
export function routerConfig(config: PoolConfig): RouterConfig {
  const { scheme, addresses, base } = readConnection(config);
  const [only] = addresses;
  const known = scheme === 'postgres' && addresses.length === 1 && only && !config.servers ? clusterOf(addressName(only)) : null;
  const given = <K extends keyof RoutingConfig>(key: K): RoutingConfig[K] | undefined => config[key] ?? known?.[key];
  const extra = (given('servers') ?? []).map(text => readAddress(text));
  return {
    source: known?.api
      ? sourceOf(
          'understudy',
          known.api.map(text => readAddress(text)),
          base,
        )
      : sourceOf(scheme, [...addresses, ...extra], base),
    base,
    consistency: given('consistency') ?? 'strong',
    strongSees: given('strongSees') ?? 'everybody',
    maxLagMs: given('maxLagMs') ?? 1_000,
    freshWaitMs: given('freshWaitMs') ?? 20,
    onStale: given('onStale') ?? 'wait',
    readsOnPrimary: given('readsOnPrimary') ?? 'fallback',
    holdTimeoutMs: given('holdTimeoutMs') ?? 30_000,
    maxHeld: given('maxHeld') ?? 10_000,
    idleTimeoutMs: config.idleTimeoutMillis ?? 10_000,
    lanes: given('lanes') ?? true,
    allow: given('functions')?.allow ?? [],
    deny: given('functions')?.deny ?? [],
  };
}

/** Returns the first configured address. A client reports it as its `host` and `port`. */
export function firstAddress(source: SourceConfig): Address {
  const [first] = source.kind === 'addresses' ? source.addresses : source.apis;
  return first ?? { host: 'localhost', port: DEFAULT_PORT };
}

/** Returns plain pg options for connecting to one server. */
export function connectionConfig(base: pg.ClientConfig, { host, port }: Address): pg.ClientConfig {
  return { connectionTimeoutMillis: CONNECT_TIMEOUT_MS, ...base, host, port };
}

function sourceOf(scheme: Scheme, addresses: readonly Address[], base: pg.ClientConfig): SourceConfig {
  const unique = [...new Map(addresses.map(address => [addressName(address), address])).values()];
  switch (scheme) {
    case 'understudy':
      return { kind: 'understudy', apis: unique, transport: { kind: 'http' } };
    case 'understudy+https':
      return { kind: 'understudy', apis: unique, transport: { kind: 'https', ca: authorityOf(base) } };
    case 'patroni':
      return { kind: 'patroni', apis: unique };
    case 'postgres':
      return { kind: 'addresses', addresses: unique };
    default:
      return scheme satisfies never;
  }
}

/** Returns the CA certificates from pg's TLS options, or null. One CA signs the certificates of both a cluster's servers and its API. */
function authorityOf({ ssl }: pg.ClientConfig): string | null {
  const ca = typeof ssl === 'object' ? ssl.ca : undefined;
  return ca === undefined ? null : [ca].flat().map(String).join('\n');
}

type ApiScheme = 'understudy' | 'understudy+https' | 'patroni';
type Scheme = ApiScheme | 'postgres';

const API_SCHEMES: readonly string[] = ['understudy', 'understudy+https', 'patroni'] satisfies ApiScheme[];

function isApiScheme(scheme: string): scheme is ApiScheme {
  return API_SCHEMES.includes(scheme);
}

interface Connection {
  readonly scheme: Scheme;
  readonly addresses: readonly Address[];
  readonly base: pg.ClientConfig;
}

/** Accepts everything that pg does, plus `postgres://user@host1,host2:5433/db`, `understudy://…`, `understudy+https://…` and `patroni://…`. */
function readConnection(config: PoolConfig): Connection {
  const own = Object.fromEntries(Object.entries(config).filter(([key]) => !OWN_KEYS.has(key) && !POOL_KEYS.has(key))) as pg.ClientConfig;
  // pg makes the password non-enumerable in a pool's options.
  if (config.password !== undefined) own.password = config.password;
  const parts = URL_PARTS.exec(config.connectionString ?? '');
  if (!parts?.[3]) return { scheme: 'postgres', ...oneServer(own) };
  const [, scheme = '', login, hosts, rest = ''] = parts;
  const isApi = isApiScheme(scheme);
  const addresses = hosts.split(',').map(text => readAddress(text, isApi ? DEFAULT_API_PORT : DEFAULT_PORT));
  const { connectionString: _text, ...others } = own;
  const single = `postgres://${login === undefined ? '' : `${login}@`}server${rest}`;
  const { host: _host, port: _port, ...parsed } = parseConnectionString(single) as unknown as pg.ClientConfig;
  return { scheme: isApi ? scheme : 'postgres', addresses, base: { ...others, ...parsed } };
}

/** Resolves host and port the way pg does: from the options, then the environment, then pg's defaults. */
function oneServer(own: pg.ClientConfig): Omit<Connection, 'scheme'> {
  const { host, port } = new pg.Client(own);
  const { connectionString, host: _host, port: _port, ...base } = own;
  const parsed = connectionString === undefined ? {} : (parseConnectionString(connectionString) as unknown as pg.ClientConfig);
  const { host: _h, port: _p, ...rest } = parsed;
  return { addresses: [{ host, port }], base: { ...base, ...rest } };
}
