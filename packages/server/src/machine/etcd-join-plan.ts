// Decides how this machine's etcd node joins the etcd cluster. The functions here do no I/O.

import type { EtcdMember } from '@understudy/store/etcd';

/** This machine's etcd node, as described by its configuration file. */
export interface LocalEtcdNode {
  readonly name: string;
  readonly peerUrl: string;
  readonly hasData: boolean;
}

/**
 * The step that this machine's etcd node must take to join the etcd cluster.
 *
 * - `no-change`: start the node as configured. Either it already has data, or no other node responds, as when all nodes
 *   bootstrap together.
 * - `join-existing`: join a running etcd cluster. First `nodeToRemove`, if any, is removed from the membership. It is
 *   either this node's old entry, whose data is lost, or a node with the same name on another machine. Then this node
 *   is added, if `mustAdd` is true.
 */
export type EtcdJoinPlan =
  | { readonly kind: 'no-change' }
  | { readonly kind: 'join-existing'; readonly nodeToRemove: EtcdMember | null; readonly mustAdd: boolean }
  /** The node has its data, but the other nodes know it by the address of a former machine. */
  | { readonly kind: 'change-address'; readonly existingNode: EtcdMember }
  /** The node cannot join, because its name is registered for another machine, and that machine may come back. */
  | { readonly kind: 'name-conflict'; readonly existingNode: EtcdMember };

/**
 * Plans the join. `members` is the membership that the other etcd nodes report, or null if no node responds.
 * `mayReplace` allows replacing a node of the same name, because its machine is permanently lost.
 */
export function planEtcdJoin(
  local: LocalEtcdNode,
  members: readonly EtcdMember[] | null,
  mayReplace: boolean,
): EtcdJoinPlan {
  if (members === null) return { kind: 'no-change' };
  const samePeerUrl = members.find(({ peerURLs }) => peerURLs.includes(local.peerUrl));
  if (samePeerUrl) {
    if (local.hasData) return { kind: 'no-change' };
    const hasStartedBefore = (samePeerUrl.clientURLs ?? []).length > 0;
    return { kind: 'join-existing', nodeToRemove: hasStartedBefore ? samePeerUrl : null, mustAdd: hasStartedBefore };
  }
  const sameName = members.find(({ name }) => name === local.name);
  if (sameName && !mayReplace) return { kind: 'name-conflict', existingNode: sameName };
  if (local.hasData) return sameName ? { kind: 'change-address', existingNode: sameName } : { kind: 'no-change' };
  return { kind: 'join-existing', nodeToRemove: sameName ?? null, mustAdd: true };
}

/** Returns etcd's `initial-cluster` value for a joining node: all current nodes, with this node under its own name. */
export function formatInitialCluster(local: LocalEtcdNode, members: readonly EtcdMember[]): string {
  return members
    .flatMap(({ name, peerURLs }) =>
      peerURLs.map(url => `${url === local.peerUrl || !name ? local.name : name}=${url}`),
    )
    .toSorted()
    .join(',');
}
