// Drops packets on the loopback device of a network namespace that main.ts has made.

import { execFileSync } from 'node:child_process';

export const OWN_NETWORK_VARIABLE = 'TEST_OWN_NETWORK';

/** Drops the packets from and to a port, until the returned function is called. */
export function cutPort(port: number | string): () => void {
  if (!process.env[OWN_NETWORK_VARIABLE]) throw new Error("a cut would change the machine's own firewall");
  const chain = `type filter hook input priority 0; tcp dport ${port} drop; tcp sport ${port} drop;`;
  execFileSync('nft', [`add table inet cut { chain in { ${chain} }; }`]);
  return () => void execFileSync('nft', ['delete table inet cut']);
}
