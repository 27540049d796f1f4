// Parses and formats the `host:port` addresses of servers and APIs.

/** The host and port on which a server or an API listens. */
export interface Address {
  readonly host: string;
  readonly port: number;
}

/** PostgreSQL's default port. */
export const DEFAULT_PORT = 5432;
/** Splits a connection URL into scheme, credentials, host list and remainder. Unlike `URL`, it accepts several hosts. */
export const URL_PARTS: RegExp = /^([a-z]+(?:\+[a-z]+)?):\/\/(?:([^@/?#]*)@)?([^/?#]*)(.*)$/s;

const MAX_PORT = 65_535;

/**
 * Parses `host`, `host:port`, `[address]:port`, or a connection string that names one server.
 * @throws TypeError for any other text.
 */
export function readAddress(text: string, defaultPort: number = DEFAULT_PORT): Address {
  const inside = URL_PARTS.exec(text)?.[3] ?? text;
  const [, bracketed, plain, digits] = /^(?:\[([^\]]+)\]|([^:,\s]+))(?::(\d+))?$/.exec(inside) ?? [];
  const host = bracketed ?? plain;
  const port = digits === undefined ? defaultPort : Number(digits);
  if (host === undefined || port < 1 || port > MAX_PORT) throw new TypeError(`"${text}" is not host, host:port or a connection string`);
  return { host, port };
}

/**
 * Parses a comma-separated list of addresses and removes duplicates.
 * @throws TypeError if an entry is invalid or the list is empty.
 */
export function readAddresses(text: string, defaultPort: number = DEFAULT_PORT): readonly Address[] {
  const addresses = text.split(',').map(one => readAddress(one.trim(), defaultPort));
  return [...new Map(addresses.map(address => [addressName(address), address])).values()];
}

/** Formats an address in the form that {@link parseAddress} accepts. The result also serves as the ID of a server that has no member name. */
export function addressName({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}
