// How many replicas must stay current. The agents and the routers apply the same rule.

import { isElectable, type MemberId } from './member.ts';
import type { ClusterState } from './state.ts';
import { alwaysBlocksWhenAlone } from './when-alone.ts';

/**
 * Returns true if these replicas suffice for commits and for a failover. With `whenAlone: block`, the promoted replica
 * needs another one before it accepts writes. With `auto` it does too, but may wait for the replay of the spared one.
 */
export function areEnoughForFailover({ durability, members, rule }: ClusterState, ids: readonly MemberId[]): boolean {
  const isAsync = durability.mode === 'async';
  const usable = isAsync ? ids : ids.filter(id => rule?.cohort.includes(id));
  const needed = isAsync ? 1 : Math.max(durability.acks, alwaysBlocksWhenAlone(durability) ? 2 : 1);
  return usable.length >= needed && usable.some(id => members[id]?.lifecycle === 'member' && isElectable(members[id]));
}
