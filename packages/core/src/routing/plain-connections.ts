// Decides where the API's token and the cluster's state may travel without protection: only within one machine.

import { isLoopback } from './address.ts';

/** The parts of a `URL`, which this package does not have. */
export type UrlParts = Readonly<Record<'protocol' | 'hostname' | 'origin', string>>;

/** A connection to a wildcard address also goes to loopback, and `understudy up` prints such URLs. */
function isLocalUrl(url: UrlParts): boolean {
  const host = url.hostname.replace(/^\[(.*)\]$/, '$1');
  return isLoopback(host) || host === '0.0.0.0' || host === '::';
}

/** Returns true if a request to the URL may cross a network without TLS. */
export const isPlainRemoteUrl = (url: UrlParts): boolean => url.protocol === 'http:' && !isLocalUrl(url);

/**
 * Returns true if the peer of an accepted connection is on this machine. The kernel also uses the loopback interface
 * for a connection to one of the machine's own addresses, whose two ends then have the same address.
 */
export function isLocalPeer(socket: {
  readonly remoteAddress?: string | undefined;
  readonly localAddress?: string | undefined;
}): boolean {
  const { remoteAddress, localAddress } = socket;
  if (remoteAddress === undefined) return false;
  return remoteAddress === localAddress || isLoopback(remoteAddress.replace(/^::ffff:/, ''));
}

export interface EtcdAccess {
  readonly endpoints: readonly UrlParts[];
  /** True if the client has a user with a password, or a certificate. */
  readonly hasLogin: boolean;
}

/** Returns why other machines could read or change the cluster's state in etcd, as a clause, or null. */
export function findEtcdExposure({ endpoints, hasLogin }: EtcdAccess): string | null {
  const plain = endpoints.find(isPlainRemoteUrl);
  if (plain !== undefined) return `${plain.origin} has no TLS`;
  const open = hasLogin ? undefined : endpoints.find(url => !isLocalUrl(url));
  return open === undefined ? null : `${open.origin} is used without a password or a client certificate`;
}
