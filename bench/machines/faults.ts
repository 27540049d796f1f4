// The machine and network faults of the multi-machine failover benchmark.

import type { Network } from '../../test/machines/network.ts';

/** The faults of the primary's machine, with their descriptions for the results table. */
export const MACHINE_FAULT_DESCRIPTIONS = {
  lost: "the primary's machine fails: its processes die and its packets are dropped",
  'lost-with-store': "the primary's machine fails together with the etcd leader",
  'cut-off': "the primary's machine is cut off from all others",
  'cut-from-replicas': 'the primary is cut off from its replicas only',
  'cannot-send': "packets from the primary's machine are dropped",
  'cannot-hear': "packets to the primary's machine are dropped",
} as const;

export type MachineFault = keyof typeof MACHINE_FAULT_DESCRIPTIONS;

export function isMachineFault(name: string): name is MachineFault {
  return Object.hasOwn(MACHINE_FAULT_DESCRIPTIONS, name);
}

/** The addresses of the machines that a fault can affect. */
export interface FaultTargets {
  readonly primary: string;
  /** The members other than the primary. */
  readonly replicas: readonly string[];
  readonly etcdLeader: string;
}

/** Returns the hosts whose processes the fault kills, which must be restarted afterwards. */
export function getKilledHosts(fault: MachineFault, { primary, etcdLeader }: FaultTargets): readonly string[] {
  if (fault === 'lost') return [primary];
  return fault === 'lost-with-store' ? [primary, etcdLeader] : [];
}

/** Injects a fault. Packets are dropped silently, including those of open connections. */
export function injectMachineFault(network: Network, fault: MachineFault, targets: FaultTargets): void {
  const { primary, replicas } = targets;
  switch (fault) {
    case 'lost':
    case 'lost-with-store':
      for (const host of getKilledHosts(fault, targets)) network.cut(host, 'all');
      for (const host of getKilledHosts(fault, targets)) network.signalAll(host, 'SIGKILL');
      return;
    case 'cut-off':
      return network.cut(primary, 'all');
    case 'cut-from-replicas':
      return network.cut(primary, replicas);
    case 'cannot-send':
      return network.cut(primary, 'all', 'out');
    case 'cannot-hear':
      return network.cut(primary, 'all', 'in');
    default:
      return fault satisfies never;
  }
}
