// Compares the IP addresses of clients with networks.

import { BlockList, isIP, SocketAddress } from 'node:net';

/** The pattern for IPv6 is slow, and `isIP` tries IPv4 first. */
const isIPv6 = (address: string): boolean => isIP(address) === 6;

/** Returns one spelling for each address. An IPv4 client of an IPv6 socket gets its IPv4 address. */
export function normalizeAddress(address: string): string {
  return isIPv6(address)
    ? new SocketAddress({ address, family: 'ipv6' }).address.replace(/^::ffff:(?=\d+\.)/, '')
    : address;
}

/**
 * True if a normalized address is in `network`, which is an address or in CIDR notation. As in PostgreSQL, an IPv6
 * network contains no IPv4 address.
 */
export function isInNetwork(address: string, network: string): boolean {
  const [base = '', bits] = network.split('/');
  if (isIPv6(base) !== isIPv6(address)) return false;
  const [family, allBits] = isIPv6(base) ? (['ipv6', 128] as const) : (['ipv4', 32] as const);
  const list = new BlockList();
  list.addSubnet(base, Number(bits ?? allBits), family);
  return list.check(address, family);
}

/** Returns an IPv4 address itself, and the /64 prefix of an IPv6 address, which one customer usually owns. */
export function toCustomerNetwork(address: string): string {
  const normalized = normalizeAddress(address);
  if (!isIPv6(normalized)) return normalized;
  const [head = [], tail = []] = normalized.split('::').map(part => (part === '' ? [] : part.split(':')));
  return [...head, ...Array<string>(8 - head.length - tail.length).fill('0'), ...tail].slice(0, 4).join(':');
}
