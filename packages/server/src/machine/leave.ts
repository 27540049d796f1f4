// Plans the steps of `understudy machine leave`.

import { UnderstudyError } from '@understudy/core/cluster';
import { rmSync } from '@understudy/os/fs';
import { listEtcdMembers } from '@understudy/store/etcd';
import { removeEtcdNode } from './etcd-nodes.ts';
import type { MachineConfig, MachineSetupStep } from './files.ts';
import { disableAndStopUnits, findRunningOrEnabledUnits, hasSystemd } from './systemd.ts';

/**
 * Removes this machine's member from the cluster and deletes the member's data. If the member is the primary, a
 * switchover is performed first.
 */
export type RemoveMemberCallback = () => Promise<void>;

/**
 * Returns the steps that remove this machine from its cluster: first its member and its proxy, then its etcd node. The
 * configuration files are kept. Throws `last-node` if this machine runs the only etcd node, and `store-unreachable` if
 * etcd cannot be reached.
 */
export async function planMachineLeave(
  machine: MachineConfig,
  removeMember: RemoveMemberCallback | null,
): Promise<readonly MachineSetupStep[]> {
  const { etcdNode, etcdEndpoints, credentials, components } = machine;
  const etcdMembers = etcdNode?.hasData ? await listEtcdMembers(etcdEndpoints, credentials) : [];
  if (etcdMembers === null)
    throw new UnderstudyError('store-unreachable', { why: `none of ${etcdEndpoints.join(', ')} answers` });
  const localEtcdMember = etcdMembers.find(({ peerURLs }) => etcdNode !== null && peerURLs.includes(etcdNode.peerUrl));
  if (localEtcdMember && etcdMembers.length === 1)
    throw new UnderstudyError('last-node', { name: localEtcdMember.name ?? '' });
  const otherEndpoints = etcdEndpoints.filter(endpoint => endpoint !== etcdNode?.clientUrl);
  const steps: MachineSetupStep[] = [];
  if (removeMember)
    steps.push({
      description: "Take this machine's member out of the cluster, with its data. A primary switches over first.",
      run: removeMember,
    });
  // The proxy must tell etcd that it stops on purpose, and etcd may take no writes while it loses a node.
  steps.push(...planStop(components.filter(each => each !== 'etcd')));
  if (etcdNode && localEtcdMember)
    steps.push({
      description: `Take ${etcdNode.name} out of etcd.`,
      run: () => removeEtcdNode(otherEndpoints, credentials, localEtcdMember.ID),
    });
  steps.push(...planStop(components.filter(each => each === 'etcd')));
  if (etcdNode?.hasData)
    steps.push({
      description: `Delete ${etcdNode.dataDirectory}, which is no longer needed.`,
      run: () => rmSync(etcdNode.dataDirectory, { recursive: true, force: true }),
    });
  return steps;
}

const planStop = (components: MachineConfig['components']): readonly MachineSetupStep[] =>
  components.length > 0 && hasSystemd() && findRunningOrEnabledUnits(components).length > 0
    ? [{ description: `Stop ${components.join(', ')} permanently.`, run: () => disableAndStopUnits(components) }]
    : [];
