// Plans the steps of `understudy machine leave`.

import { rmSync } from 'node:fs';
import { UnderstudyError } from '@understudy/core/cluster';
import { membersOf } from '../store/etcd/nodes.ts';
import { removeNode } from './etcd-nodes.ts';
import type { Machine } from './files.ts';
import type { Step } from './join.ts';
import { busyServices, hasSystemd, stopServices } from './systemd.ts';

/** Removes this machine's member from the cluster, after a switchover if it is the primary, and deletes its data. */
export type RemoveMember = () => Promise<void>;

/** Returns the steps that remove this machine from its cluster: first its member, then its etcd node. The configuration files are kept. Throws `last-node` for the only etcd node, and `store-unreachable` if etcd cannot be reached to remove the node. */
export async function planLeave(machine: Machine, removeMember: RemoveMember | null): Promise<readonly Step[]> {
  const { node, endpoints, tls, parts } = machine;
  const members = node?.hasData ? await membersOf(endpoints, tls) : [];
  if (members === null) throw new UnderstudyError('store-unreachable', { why: `none of ${endpoints.join(', ')} answers` });
  const own = members.find(({ peerURLs }) => node !== null && peerURLs.includes(node.peerUrl));
  if (own && members.length === 1) throw new UnderstudyError('last-node', { name: own.name ?? '' });
  const others = endpoints.filter(endpoint => endpoint !== node?.clientUrl);
  return [
    ...(removeMember
      ? [{ what: "Take this machine's member out of the cluster, with its data. A primary switches over first.", do: removeMember }]
      : []),
    ...(node && own ? [{ what: `Take ${node.name} out of etcd.`, do: () => removeNode(others, tls, own.ID) }] : []),
    ...(hasSystemd() && busyServices(parts).length > 0
      ? [{ what: `Stop ${parts.join(', ')} permanently.`, do: () => stopServices(parts) }]
      : []),
    ...(node?.hasData
      ? [
          {
            what: `Delete ${node.dataDirectory}, which is no longer needed.`,
            do: () => rmSync(node.dataDirectory, { recursive: true, force: true }),
          },
        ]
      : []),
  ];
}
