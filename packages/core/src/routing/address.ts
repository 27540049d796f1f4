// Parses and formats the `host:port` addresses of servers and APIs.

/** The host and port on which a server or an API listens. */
export interface Address {
  readonly host: string;
  readonly port: number;
}

/** Says which server an address of an externally managed cluster is meant to reach. */
export interface ServerIdentity {
  /** The result of `SERVER_RUN_QUERY`. Each new connection is checked against it. */
  readonly run: string;
  /** The IP address at which the server was found, or null for a Unix socket. The name may have moved since. */
  readonly ip: string | null;
  /** The number of servers over which the address balances connections. */
  readonly serversAtAddress: number;
}

/** An address with the server that it must reach. The members of an Understudy cluster need no identity. */
export interface IdentifiedAddress extends Address {
  readonly identity?: ServerIdentity;
}

/** Returns a text that is equal for two addresses of the same server. */
export const getServerKey = ({ host, port, identity }: IdentifiedAddress): string => identity?.run ?? `${host} ${port}`;

/** Returns a text that is equal for two addresses if they reach the same server in the same way. */
export const getRouteKey = ({ host, port, identity }: IdentifiedAddress): string =>
  identity ? `${host} ${port} ${identity.run} ${identity.ip} ${identity.serversAtAddress}` : `${host} ${port}`;

export const isSameRoute = (a: IdentifiedAddress, b: IdentifiedAddress): boolean => getRouteKey(a) === getRouteKey(b);

/** PostgreSQL's default port. */
export const DEFAULT_PORT = 5432;
/**
 * Splits a connection URL into scheme, credentials, host list and remainder. Unlike `URL`, it accepts several hosts.
 */
export const CONNECTION_URL_PATTERN: RegExp = /^([a-z]+(?:\+[a-z]+)?):\/\/(?:([^@/?#]*)@)?([^/?#]*)(.*)$/s;

const MAX_PORT = 65_535;

/**
 * Parses `host`, `host:port`, `[address]:port`, or a connection string that names one server.
 * @throws TypeError for any other text.
 */
export function parseAddress(text: string, defaultPort: number = DEFAULT_PORT): Address {
  const hostAndPort = CONNECTION_URL_PATTERN.exec(text)?.[3] ?? text;
  const [, bracketed, plain, digits] = /^(?:\[([^\]]+)\]|([^:,\s]+))(?::(\d+))?$/.exec(hostAndPort) ?? [];
  const host = bracketed ?? plain;
  const port = digits === undefined ? defaultPort : Number(digits);
  if (host === undefined || port < 1 || port > MAX_PORT)
    throw new TypeError(`"${text}" is not host, host:port or a connection string`);
  return { host, port };
}

/**
 * Parses a comma-separated list of addresses and removes duplicates.
 * @throws TypeError if an entry is invalid or the list is empty.
 */
export function parseAddresses(text: string, defaultPort: number = DEFAULT_PORT): readonly Address[] {
  const addresses = text.split(',').map(entry => parseAddress(entry.trim(), defaultPort));
  return [...new Map(addresses.map(address => [formatAddress(address), address])).values()];
}

/**
 * Formats an address in the form that {@link parseAddress} accepts. The result also serves as the ID of a server that
 * has no member name.
 */
export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Returns true if only this machine can connect to the host name or IP address. */
export const isLoopback = (host: string): boolean => /^(localhost|127\.\d+\.\d+\.\d+|::1)$/.test(host);
