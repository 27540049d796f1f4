import { rmSync } from 'node:fs';
import { UnderstudyError } from '@understudy/core/cluster';
import { membersOf } from '../store/etcd/nodes.ts';
import { removeNode } from './etcd-nodes.ts';
import type { Machine } from './files.ts';
import type { Step } from './join.ts';
import { busyServices, hasSystemd, stopServices } from './systemd.ts';

/** Takes this machine's member out of its cluster; it leads nobody then, and its data is gone. */
export type RemoveMember = () => Promise<void>;

/**
 * What is to be done for this machine to be no part of its cluster any more: its member first, then its node of etcd, which may not be the last one. The files in its directory stay. Throws
 * `last-node`, and `store-unreachable` when etcd cannot be told that a node of it goes.
 */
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
