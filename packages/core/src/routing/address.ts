// Parses and formats the `host:port` addresses of servers and APIs.

/** The host and port on which a server or an API listens. */
export interface Address {
  readonly host: string;
  readonly port: number;
}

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
