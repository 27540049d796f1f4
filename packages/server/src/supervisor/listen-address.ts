// Chooses the address that a service binds to, given the host name by which other machines reach it.

import { lookup } from 'node:dns/promises';
import { isIP } from 'node:net';
import { hostname, networkInterfaces } from 'node:os';
import { type Address, formatAddress, isLoopback } from '@understudy/core/routing';
import { isWildcardAddress } from '../cluster-dir/tls.ts';

const ALL_INTERFACES = '0.0.0.0';

/** Resolves a host name with this machine's resolver. Returns an empty list for an unknown name. */
export type HostResolver = (name: string) => Promise<readonly string[]>;

const resolveLocally: HostResolver = async name =>
  (await lookup(name, { all: true }).catch(() => [])).map(({ address }) => address);

/**
 * Returns the address to bind for `host`. A machine often resolves its own host name to loopback (Debian writes
 * 127.0.1.1 into /etc/hosts), or cannot resolve the name at all (in a pod that has just started). In both cases the
 * result is 0.0.0.0, so that the service listens on all interfaces.
 */
export async function resolveListenAddress(host: string, resolve: HostResolver = resolveLocally): Promise<string> {
  if (isIP(host) !== 0 || isLoopback(host)) return host;
  const addresses = await resolve(host);
  return addresses.length === 0 || addresses.some(isLoopback) ? ALL_INTERFACES : host;
}

/** Returns a host by which other machines can reach a service that listens on `host`. */
export function findReachableHost(host: string): string {
  if (!isWildcardAddress(host)) return host;
  const addresses = Object.values(networkInterfaces()).flatMap(list => list ?? []);
  return addresses.find(({ family, address }) => family === 'IPv4' && !isLoopback(address))?.address ?? hostname();
}

/** Returns `host:port` for connecting from this machine to a service that listens on the address. */
export const toConnectable = ({ host, port }: Address): string =>
  formatAddress({ host: host === ALL_INTERFACES ? '127.0.0.1' : host === '::' ? '::1' : host, port });
