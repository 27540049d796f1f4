// Gives the IP addresses of clients one spelling.

import { isIP, SocketAddress } from 'node:net';

/** The pattern for IPv6 is slow, and `isIP` tries IPv4 first. */
const isIPv6 = (address: string): boolean => isIP(address) === 6;

/** Returns one spelling for each address. An IPv4 client of an IPv6 socket gets its IPv4 address. */
export function normalizeAddress(address: string): string {
  return isIPv6(address)
    ? new SocketAddress({ address, family: 'ipv6' }).address.replace(/^::ffff:(?=\d+\.)/, '')
    : address;
}

/** Returns an IPv4 address itself, and the /64 prefix of an IPv6 address, which one customer usually owns. */
export function toCustomerNetwork(address: string): string {
  const normalized = normalizeAddress(address);
  if (!isIPv6(normalized)) return normalized;
  const [head = [], tail = []] = normalized.split('::').map(part => (part === '' ? [] : part.split(':')));
  return [...head, ...Array<string>(8 - head.length - tail.length).fill('0'), ...tail].slice(0, 4).join(':');
}
