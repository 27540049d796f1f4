// Chooses free TCP ports for the router, the API and the members.

import { randomInt } from 'node:crypto';
import { lookup } from 'node:dns/promises';
import { connect } from 'node:net';
import { UnderstudyError } from '@understudy/core/cluster';

/** How many ports above the requested one are tried. */
const MAX_PORT_SEARCH = 200;
/**
 * The search for port 0 begins at a random port in this range. The range is below the system's ephemeral ports, because
 * an outgoing connection could take one of those before the server listens.
 */
export const ANY_PORT_RANGE = [15_000, 32_000] as const;

/**
 * A requested port. If the user chose the port (`explicit`), it must be free. Otherwise the next free port may be used
 * instead. Port 0 stands for any free port.
 */
export interface PortRequest {
  readonly port: number;
  readonly explicit: boolean;
  /** The flag that sets the port, for error messages. */
  readonly flag: string;
}

/** Formats `host:port` for a URL, with brackets around an IPv6 address. */
export function formatHostPort(host: string, port: number): string {
  return `${host.includes(':') ? `[${host}]` : host}:${port}`;
}

/**
 * Returns true if the port can be bound now. Rejects on any error other than EADDRINUSE.
 *
 * The check binds an outgoing socket. A listening one would tell a script that waits for the port that it is ready.
 */
export async function isPortFree(host: string, port: number): Promise<boolean> {
  const { address } = await lookup(host);
  const probe = connect({ localAddress: address, localPort: port, host: address, port: 0 });
  return await new Promise<boolean>((resolve, reject) => {
    probe.once('error', (error: NodeJS.ErrnoException) => {
      if (error.code === 'EADDRINUSE') resolve(false);
      else if (error.syscall === 'bind') reject(error);
    });
    // Node.js binds before it returns to the event loop.
    setImmediate(resolve, true);
  }).finally(() => probe.destroy());
}

/**
 * Returns the requested port if it is free. Otherwise returns the next free port, unless the user chose the port
 * explicitly. Throws `port-taken`, `no-free-port`, or `bad-option` if the address cannot be bound.
 */
export async function choosePort(
  host: string,
  request: PortRequest,
  reservedPorts: ReadonlySet<number>,
): Promise<number> {
  if (request.port === 0)
    return await choosePort(host, { ...request, port: randomInt(...ANY_PORT_RANGE), explicit: false }, reservedPorts);
  if (request.explicit) {
    if (reservedPorts.has(request.port) || !(await canListen(host, request.port, request.flag))) {
      throw new UnderstudyError('port-taken', { port: request.port, host, flag: request.flag });
    }
    return request.port;
  }
  const last = Math.min(request.port + MAX_PORT_SEARCH, 65_535);
  for (let port = request.port; port <= last; port++) {
    if (!reservedPorts.has(port) && (await canListen(host, port, request.flag))) return port;
  }
  throw new UnderstudyError('no-free-port', { port: request.port, last });
}

async function canListen(host: string, port: number, flag: string): Promise<boolean> {
  try {
    return await isPortFree(host, port);
  } catch (error) {
    const reason = `nothing can listen on ${host}, port ${port} (${(error as NodeJS.ErrnoException).code ?? (error as Error).message})`;
    throw new UnderstudyError('bad-option', { option: flag, why: reason, command: 'up' }, { cause: error });
  }
}

/** Returns a phrase that names the first of the addresses that is in use, or null if all are free. */
export async function describeTakenPort(
  addresses: readonly { readonly host: string; readonly port: number }[],
): Promise<string | null> {
  for (const { host, port } of addresses)
    if (!(await isPortFree(host, port))) return `another program uses ${formatHostPort(host, port)}`;
  return null;
}
