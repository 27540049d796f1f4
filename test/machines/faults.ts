// The network, machine and clock faults of the multi-machine test, and whether each should cause a failover.

import { setTimeout as pause } from 'node:timers/promises';
import type { Machines } from './machines.ts';

/** The addresses of the primary and the replicas when the fault starts. */
interface FaultTargets {
  readonly primary: string;
  readonly replicas: readonly string[];
}

export interface NetworkFault {
  /**
   * Whether a failover is expected. None is while the primary still has its replicas. With random delays or packet
   * loss, one may happen.
   */
  readonly demotes: 'yes' | 'no' | 'perhaps';
  /** Long enough for every member to notice the fault, and for any wrong reaction to occur. */
  readonly durationMs: number;
  /** The capability that the fault needs besides the network. */
  readonly needs: 'nothing' | 'own-clocks';
  begin(machines: Machines, targets: FaultTargets): void | Promise<void>;
  end(machines: Machines, targets: FaultTargets): void | Promise<void>;
}

const FAULT_DURATION_MS = 12_000;
const HOUR_MS = 3_600_000;
const POSTGRES_PORT = 5433;
const ETCD_PORT = 2379;

type Demotes = NetworkFault['demotes'];

function partitionFault(demotes: Demotes, cut: (machines: Machines, targets: FaultTargets) => void): NetworkFault {
  const end: NetworkFault['end'] = ({ network, etcd, members, proxies }) => {
    for (const address of [...etcd, ...members, ...proxies]) network.heal(address);
  };
  return { demotes, durationMs: FAULT_DURATION_MS, needs: 'nothing', begin: cut, end };
}

const machineLossFault = (
  which: (machines: Machines, targets: FaultTargets) => readonly string[],
  demotes: Demotes,
): NetworkFault => ({
  demotes,
  durationMs: FAULT_DURATION_MS,
  needs: 'nothing',
  begin: (machines, targets) => {
    for (const address of which(machines, targets)) machines.lose(address);
  },
  end: (machines, targets) => {
    for (const address of which(machines, targets)) machines.revive(address);
  },
});

/** Adds delay and packet loss in both directions between the members, and between them and etcd. */
function latencyFault(demotes: Demotes, delayMs: number, lossPercent: number): NetworkFault {
  return {
    demotes,
    durationMs: FAULT_DURATION_MS,
    needs: 'nothing',
    begin: async ({ network, members, etcd }) => {
      for (const member of members) {
        await network.delay(member, [...members, ...etcd], [POSTGRES_PORT, ETCD_PORT], delayMs);
        network.dropPackets(member, lossPercent);
      }
    },
    end: async ({ network, members }) => {
      for (const member of members) {
        await network.removeDelay(member);
        network.heal(member);
      }
    },
  };
}

/** Shifts the clocks of some machines by a number of hours, and resets them at the end. */
function clockFault(
  demotes: Demotes,
  hours: (targets: FaultTargets) => Readonly<Record<string, number>>,
  also: NetworkFault | null = null,
): NetworkFault {
  const set = ({ clocks }: Machines, targets: FaultTargets, share: 0 | 1): void => {
    for (const [address, ahead] of Object.entries(hours(targets))) clocks?.set(address, ahead * share * HOUR_MS);
  };
  return {
    demotes,
    durationMs: FAULT_DURATION_MS,
    needs: 'own-clocks',
    begin: async (machines, targets) => {
      set(machines, targets, 1);
      await also?.begin(machines, targets);
    },
    end: async (machines, targets) => {
      set(machines, targets, 0);
      await also?.end(machines, targets);
    },
  };
}

const PRIMARY_LOST = machineLossFault((_, { primary }) => [primary], 'yes');

const STARVED_MS = 120_000;

/**
 * Stops each machine most of the time, at different rhythms, so that every watch on the store falls behind. The loss of
 * the primary must still be detected afterwards.
 */
function starvationThenLossFault(): NetworkFault {
  let lost = '';
  return {
    demotes: 'yes',
    durationMs: FAULT_DURATION_MS,
    needs: 'nothing',
    begin: async machines => {
      const endMs = performance.now() + STARVED_MS;
      const starve = async (address: string, i: number): Promise<void> => {
        while (performance.now() < endMs) {
          machines.network.signalAll(address, 'SIGSTOP');
          await pause(200 + 150 * i);
          machines.network.signalAll(address, 'SIGCONT');
          await pause(100);
        }
      };
      await Promise.all([...machines.etcd, ...machines.members].map(starve));
      const { primary, term } = await machines.whenHealthy(120_000);
      lost = machines.addressOf(primary!);
      machines.lose(lost);
      await machines.whenStatus('another primary', status => status.term > term && status.primary !== null);
    },
    end: machines => machines.revive(lost),
  };
}

/** All faults, by name. */
export const FAULTS = {
  'primary-lost': PRIMARY_LOST,
  'starved-then-primary-lost': starvationThenLossFault(),
  'primary-cut-off': partitionFault('yes', ({ network }, { primary }) => network.cut(primary, 'all')),
  'primary-cut-from-etcd': partitionFault('no', ({ network, etcd }, { primary }) => network.cut(primary, etcd)),
  // All members still reach the store, and the replicas reach each other.
  'primary-cut-from-replicas': partitionFault('yes', ({ network }, { primary, replicas }) =>
    network.cut(primary, replicas),
  ),
  // No replica is better connected than the primary, so commits wait until the partition ends.
  'members-cut-from-each-other': partitionFault('no', ({ network }, { primary, replicas }) => {
    network.cut(primary, replicas);
    network.cut(replicas[0]!, replicas.slice(1));
  }),
  'primary-cannot-send': partitionFault('yes', ({ network }, { primary }) => network.cut(primary, 'all', 'out')),
  'primary-cannot-hear': partitionFault('yes', ({ network }, { primary }) => network.cut(primary, 'all', 'in')),
  'replica-cut-off': partitionFault('no', ({ network }, { replicas }) => network.cut(replicas[0]!, 'all')),
  'etcd-minority-lost': machineLossFault(({ etcd }) => etcd.slice(0, 1), 'no'),
  'etcd-majority-lost': machineLossFault(({ etcd }) => etcd.slice(0, 2), 'no'),
  'etcd-split': partitionFault('no', ({ network, etcd }) => network.cut(etcd[0]!, etcd.slice(1))),
  'five-percent-lost': partitionFault('perhaps', ({ network, members }) => {
    for (const member of members) network.dropPackets(member, 5);
  }),
  'slow-and-lossy': latencyFault('perhaps', 100, 5),
  'clock-of-primary-forward': clockFault('no', ({ primary }) => ({ [primary]: 1 })),
  'clock-of-primary-back': clockFault('no', ({ primary }) => ({ [primary]: -1 })),
  'clocks-of-replicas-apart': clockFault('no', ({ replicas }) => ({ [replicas[0]!]: 1, [replicas[1]!]: -1 })),
  'primary-lost-as-clocks-go-back': clockFault(
    'yes',
    ({ replicas }) => Object.fromEntries(replicas.map(each => [each, -1])),
    PRIMARY_LOST,
  ),
} as const satisfies Record<string, NetworkFault>;

export type FaultName = keyof typeof FAULTS;

export function isFaultName(name: string): name is FaultName {
  return Object.hasOwn(FAULTS, name);
}

/** True if the number of new terms matches what the fault should cause. */
export function isExpected(fault: FaultName, termsPassed: number): boolean {
  const { demotes }: NetworkFault = FAULTS[fault];
  return demotes === 'perhaps' || (demotes === 'yes') === termsPassed > 0;
}
