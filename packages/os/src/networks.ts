// Compares IP addresses with networks.

import { BlockList, isIP } from 'node:net';

/**
 * True if a normalized address is in `network`, which is an address or in CIDR notation. As in PostgreSQL, an IPv6
 * network contains no IPv4 address.
 */
export function isInNetwork(address: string, network: string): boolean {
  const [base = '', bits] = network.split('/');
  const version = isIP(base);
  if (version !== isIP(address)) return false;
  const [family, allBits] = version === 6 ? (['ipv6', 128] as const) : (['ipv4', 32] as const);
  const list = new BlockList();
  list.addSubnet(base, Number(bits ?? allBits), family);
  return list.check(address, family);
}
