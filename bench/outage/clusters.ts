// The clusters of the outage benchmark, and the ways in which their primaries go away.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import type { MemberStatus, StatusDocument } from '../../packages/server/src/api/types.ts';
import { Machines } from '../../test/machines/machines.ts';
import { TestCluster } from '../../test/support/cluster.ts';
import { freeze } from '../../test/support/freeze.ts';
import { expectSuccess } from '../../test/support/program.ts';
import { isSettled } from '../../test/support/settled.ts';

export interface Outage {
  readonly name: string;
  readonly description: string;
  /** The target for a reader's longest pause, as a share of the writer's. */
  readonly targetShare: number;
  /** Resolves when the fault has ended. */
  inject(primary: MemberStatus): Promise<unknown>;
}

export interface OutageCluster {
  readonly url: string;
  readonly outages: readonly Outage[];
  directLogin(member: MemberStatus): pg.ClientConfig;
  waitUntilSettled(): Promise<StatusDocument>;
  stop(): Promise<void>;
}

/** The failover profile `tolerant` outlasts the short fault, and replaces the primary during the long one. */
const [SHORT_MS, LONG_MS] = [3000, 9000];
const PAUSED_MS = 8000;

const hasFullCohort = (status: StatusDocument): boolean => isSettled(status) && status.durability.cohort.length === 2;

/** Starts `understudy up` with the failover profile that several machines have by default. */
export async function startOneMachine(): Promise<OutageCluster> {
  const cluster = await TestCluster.start({ replicas: 2, failover: { profile: 'tolerant' } });
  const command = async (...args: string[]): Promise<void> => void expectSuccess(await cluster.command(...args));
  const freezeFor = (ms: number) => async (primary: MemberStatus) => {
    const thaw = await freeze(cluster, primary);
    await sleep(ms);
    thaw();
  };
  const killWhilePaused = async ({ postmasterPid }: MemberStatus): Promise<void> => {
    await command('cluster', 'pause');
    process.kill(postmasterPid!, 'SIGKILL');
    await sleep(PAUSED_MS);
    await command('cluster', 'resume');
  };
  return {
    url: cluster.url,
    outages: [
      { name: 'freeze', description: 'freezes for 3 s', targetShare: 0.07, inject: freezeFor(SHORT_MS) },
      { name: 'long-freeze', description: 'freezes for 9 s', targetShare: 0.03, inject: freezeFor(LONG_MS) },
      { name: 'paused', description: 'dies while failover is paused', targetShare: 0.03, inject: killWhilePaused },
      {
        name: 'switchover',
        description: 'is switched over',
        targetShare: 0.5,
        inject: () => command('switchover', '--yes'),
      },
    ],
    directLogin: ({ port }) => ({ connectionString: Object.assign(new URL(cluster.url), { port }).href }),
    waitUntilSettled: () => cluster.waitForStatus('a full cohort', hasFullCohort),
    stop: () => cluster.destroy(),
  };
}

/** Starts three members, etcd and the proxies in network namespaces. */
export async function startMachines(): Promise<OutageCluster> {
  const machines = await Machines.start();
  const cutOffFor = (ms: number) => async (primary: MemberStatus) => {
    const address = machines.addressOf(primary.id);
    machines.network.cut(address, 'all');
    await sleep(ms);
    machines.network.heal(address);
  };
  return {
    url: machines.url(),
    outages: [
      { name: 'partition', description: 'is cut off for 3 s', targetShare: 0.07, inject: cutOffFor(SHORT_MS) },
      { name: 'long-partition', description: 'is cut off for 9 s', targetShare: 0.03, inject: cutOffFor(LONG_MS) },
    ],
    directLogin: ({ id }) => machines.directLogin(machines.addressOf(id)),
    waitUntilSettled: () => machines.whenSettled(),
    stop: () => machines.stop(),
  };
}
