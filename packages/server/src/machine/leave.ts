// Plans the steps of `understudy machine leave`.

import { rmSync } from 'node:fs';
import { UnderstudyError } from '@understudy/core/cluster';
import { listEtcdMembers } from '../store/etcd/nodes.ts';
import { removeEtcdNode } from './etcd-nodes.ts';
import type { Machine } from './files.ts';
import type { MachineStep } from './join.ts';
import { findActiveUnits, hasSystemd, stopServices } from './systemd.ts';

/** Removes this machine's member from the cluster, after a switchover if it is the primary, and deletes its data. */
export type RemoveMember = () => Promise<void>;

/**
 * Returns the steps that remove this machine from its cluster: first its member, then its etcd node. The configuration
 * files are kept. Throws `last-node` for the only etcd node, and `store-unreachable` if etcd cannot be reached to
 * remove the node.
 */
export async function planLeave(machine: Machine, removeMember: RemoveMember | null): Promise<readonly MachineStep[]> {
  const { node, endpoints, tls, components } = machine;
  const members = node?.hasData ? await listEtcdMembers(endpoints, tls) : [];
  if (members === null)
    throw new UnderstudyError('store-unreachable', { why: `none of ${endpoints.join(', ')} answers` });
  const ownMember = members.find(({ peerURLs }) => node !== null && peerURLs.includes(node.peerUrl));
  if (ownMember && members.length === 1) throw new UnderstudyError('last-node', { name: ownMember.name ?? '' });
  const others = endpoints.filter(endpoint => endpoint !== node?.clientUrl);
  return [
    ...(removeMember
      ? [
          {
            description: "Take this machine's member out of the cluster, with its data. A primary switches over first.",
            run: removeMember,
          },
        ]
      : []),
    ...(node && ownMember
      ? [{ description: `Take ${node.name} out of etcd.`, run: () => removeEtcdNode(others, tls, ownMember.ID) }]
      : []),
    ...(hasSystemd() && findActiveUnits(components).length > 0
      ? [{ description: `Stop ${components.join(', ')} permanently.`, run: () => stopServices(components) }]
      : []),
    ...(node?.hasData
      ? [
          {
            description: `Delete ${node.dataDirectory}, which is no longer needed.`,
            run: () => rmSync(node.dataDirectory, { recursive: true, force: true }),
          },
        ]
      : []),
  ];
}
