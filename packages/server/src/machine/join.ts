// Plans the steps of `understudy machine join` and `machine replace`: accounts, file permissions, etcd membership and
// systemd units.

import { dirname, join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { chmodSync, existsSync, mkdirSync, statSync } from '@understudy/os/fs';
import { planServiceAccounts } from './accounts.ts';
import { SECRET_FILE_READERS } from './config-files.ts';
import type { EtcdJoinPlan } from './etcd-join-plan.ts';
import { changeEtcdPeerUrl, joinEtcd, planEtcdJoinFromLiveMembership } from './etcd-nodes.ts';
import type { EtcdNodeConfig, MachineConfig, MachineSetupStep } from './files.ts';
import {
  checkUnitFiles,
  enableAndStartServices,
  findStoppedOrDisabledServices,
  getSystemdServiceNames,
  hasSystemd,
  installUnits,
} from './systemd.ts';

export interface MachineJoinPlan {
  /** The steps in execution order. Empty if the machine is already set up. */
  readonly steps: readonly MachineSetupStep[];
  /** Notes about what the operator must do manually. */
  readonly operatorNotes: readonly string[];
}

const TRAVERSABLE_MODE = 0o711;

/**
 * Returns the steps that remain for this machine to join its cluster. Joining is idempotent: a completed step is not
 * planned again. `mayReplace` allows replacing a permanently lost machine. Throws `node-taken` if this machine's name
 * conflicts with an existing etcd node.
 */
export async function planMachineJoin(machine: MachineConfig, mayReplace: boolean): Promise<MachineJoinPlan> {
  const { components, etcdNode } = machine;
  const etcdPlan = await planEtcdJoinFromLiveMembership(machine, mayReplace);
  if (etcdPlan.kind === 'name-conflict')
    throw new UnderstudyError('node-taken', {
      name: etcdPlan.existingNode.name ?? '',
      url: etcdPlan.existingNode.peerURLs[0] ?? '',
    });
  const steps = [
    ...(hasSystemd() ? planServiceAccounts(machine) : filePermissionSteps(machine)),
    ...(etcdNode && etcdPlan.kind !== 'no-change' ? [etcdJoinStep(machine, etcdNode, etcdPlan)] : []),
  ];
  if (!hasSystemd())
    return {
      steps,
      operatorNotes: components.map(
        component => `There is no systemd here. In ${machine.directory}: ${formatStartCommand(component)}`,
      ),
    };
  const { missing, modified } = checkUnitFiles(components);
  const inactive = findStoppedOrDisabledServices(getSystemdServiceNames(components));
  if (missing.length > 0)
    steps.push({
      description: `Put ${missing.join(', ')} into /etc/systemd/system.`,
      run: () => installUnits(missing),
    });
  if (inactive.length > 0)
    steps.push({
      description: `Start ${inactive.join(', ')}, now and at boot.`,
      run: () => enableAndStartServices(inactive),
    });
  return {
    steps,
    operatorNotes: modified.map(
      name => `/etc/systemd/system/${name} differs from this release's version and was left unchanged.`,
    ),
  };
}

/**
 * Returns those of the following steps that a machine without systemd still needs:
 *
 * - Make the secret files readable only by their owner, because copying may have loosened their mode.
 * - Create the parent of the data directories, with a mode that lets PostgreSQL's OS account traverse it.
 */
function filePermissionSteps({ directory, etcdNode }: MachineConfig): readonly MachineSetupStep[] {
  const exposedFiles = ['machine.key', ...Object.keys(SECRET_FILE_READERS)]
    .map(name => join(directory, name))
    .filter(path => existsSync(path) && (statSync(path).mode & 0o077) !== 0);
  const dataParentDirectory = etcdNode === null ? null : dirname(etcdNode.dataDirectory);
  const steps: MachineSetupStep[] = [];
  if (exposedFiles.length > 0)
    steps.push({
      description: `Make ${exposedFiles.join(', ')} readable only by the owner.`,
      run: () => exposedFiles.forEach(path => chmodSync(path, 0o600)),
    });
  if (dataParentDirectory !== null && !existsSync(dataParentDirectory))
    steps.push({
      description: `Create ${dataParentDirectory}.`,
      run: () => makeTraversableDirectory(dataParentDirectory),
    });
  return steps;
}

function makeTraversableDirectory(path: string): void {
  mkdirSync(path, { recursive: true });
  chmodSync(path, TRAVERSABLE_MODE);
}

function etcdJoinStep(
  machine: MachineConfig,
  node: EtcdNodeConfig,
  etcdPlan: Extract<EtcdJoinPlan, { kind: 'join-existing' | 'change-address' }>,
): MachineSetupStep {
  if (etcdPlan.kind === 'change-address') {
    const otherEndpoints = machine.etcdEndpoints.filter(endpoint => endpoint !== node.clientUrl);
    return {
      description: `Change the peer address of ${node.name} in etcd to ${node.peerUrl}.`,
      run: () => changeEtcdPeerUrl(otherEndpoints, machine.credentials, etcdPlan.existingNode.ID, node.peerUrl),
    };
  }
  const { nodeToRemove, mustAdd } = etcdPlan;
  const replacementText = nodeToRemove
    ? ` in the place of ${nodeToRemove.name || 'one'} at ${nodeToRemove.peerURLs.join(', ')}, which is taken out`
    : '';
  const description = mustAdd
    ? `Make ${node.name} a node of the etcd that runs${replacementText}.`
    : `Have ${node.name} begin as a node of the etcd that runs.`;
  return { description, run: () => joinEtcd(machine, node, etcdPlan) };
}

function formatStartCommand(component: MachineConfig['components'][number]): string {
  return component === 'etcd' ? 'etcd --config-file etcd.yaml' : `understudy ${component} --config ${component}.yaml`;
}
