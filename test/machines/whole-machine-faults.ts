// The faults of machines that each run a member, a proxy and an etcd node, as in docs/operating/three-machines.md.

import { setTimeout as sleep } from 'node:timers/promises';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { expectSuccess } from '../support/program.ts';
import type { Machines } from './machines.ts';
import type { WholeMachineWorkload } from './whole-machine-workload.ts';

const ETCD_PORTS = [2379, 2380];
/** Longer than a proxy trusts a view that the store has not confirmed. */
const EXPOSURE_MS = 3000;

/** The cluster at the start of a fault. Machines are given by their addresses. */
export interface WholeMachineScene {
  readonly machines: Machines;
  readonly workload: WholeMachineWorkload;
  readonly term: number;
  readonly primary: string;
  readonly replicas: readonly string[];
}

/** All faults, by name. The caller removes the cuts of the network afterwards. */
export const WHOLE_MACHINE_FAULTS = {
  'primary-machine-lost': scene => lose(scene, scene.primary),
  'replica-machine-lost': scene => lose(scene, scene.replicas[0]!),
  'etcd-leader-machine-lost': async scene => lose(scene, await scene.machines.etcdLeader()),

  // Its proxy still has clients, and goes on answering those that wait for no standby.
  'primary-machine-cut-off': async scene => {
    scene.workload.excuse(scene.primary);
    scene.machines.network.cut(scene.primary, scene.replicas);
    await waitForFailover(scene);
    await scene.workload.waitForProgress();
  },

  'primary-machine-cut-from-etcd': scene => cutFromEtcd(scene, scene.primary),
  'replica-machine-cut-from-etcd': scene => cutFromEtcd(scene, scene.replicas[0]!),

  'failover-by-hand': failOverByHand,

  // Neither the old primary's agent nor its proxy learns of the new term.
  'failover-by-hand-without-etcd': async scene => {
    await cutFromEtcd(scene, scene.primary);
    await failOverByHand(scene);
    await sleep(EXPOSURE_MS);
  },
} as const satisfies Record<string, (scene: WholeMachineScene) => Promise<void>>;

export type WholeMachineFault = keyof typeof WHOLE_MACHINE_FAULTS;

/** The name in `--only` that stands for all these faults. */
export const ALL_WHOLE_MACHINE_FAULTS = 'machines';

/** Divides the names of an `--only` option into these faults and the others. */
export function selectWholeMachineFaults(names: readonly string[]): {
  readonly selected: readonly WholeMachineFault[];
  readonly others: readonly string[];
} {
  const isFault = (name: string): name is WholeMachineFault => Object.hasOwn(WHOLE_MACHINE_FAULTS, name);
  const all = names.flatMap(name => (name === ALL_WHOLE_MACHINE_FAULTS ? Object.keys(WHOLE_MACHINE_FAULTS) : [name]));
  return { selected: all.filter(isFault), others: all.filter(name => !isFault(name)) };
}

async function lose(scene: WholeMachineScene, address: string): Promise<void> {
  const { machines, workload, primary } = scene;
  workload.excuse(address);
  machines.lose(address);
  await (address === primary ? waitForFailover(scene) : sleep(EXPOSURE_MS));
  await workload.waitForProgress();
  machines.revive(address);
}

/** The machine's own etcd node has no leader without the others, and so answers nothing either. */
async function cutFromEtcd({ machines, workload }: WholeMachineScene, address: string): Promise<void> {
  workload.excuse(address);
  machines.network.cutPorts(address, ETCD_PORTS);
  await sleep(EXPOSURE_MS);
  await workload.waitForProgress();
}

async function failOverByHand(scene: WholeMachineScene): Promise<void> {
  const { machines, replicas } = scene;
  expectSuccess(await machines.command(machines.members.indexOf(replicas[0]!), 'failover', '--yes'));
  await waitForFailover(scene);
}

async function waitForFailover({ machines, term, replicas }: WholeMachineScene): Promise<void> {
  const asked = replicas.map(replica => machines.members.indexOf(replica));
  const hasNewPrimary = (status: StatusDocument): boolean => status.term > term && status.primary !== null;
  await machines.whenStatus('a failover', hasNewPrimary, undefined, asked);
}
