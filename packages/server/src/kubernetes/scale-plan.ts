// Decides what follows from the sizes of the StatefulSets. A member's name is the prefix of its StatefulSet and the
// ordinal of its pod, such as m2. A member is surplus if its StatefulSet has no pod with that ordinal any more.

import type { ClusterState, MemberId } from '@understudy/core/cluster';
import type { MemberStatus } from '../api/types.ts';

/** The wanted number of pods, by prefix. A StatefulSet whose size is unknown is absent. */
export type Sizes = ReadonlyMap<string, number>;
type Member = Pick<MemberStatus, 'id' | 'role' | 'catchingUp'>;
type State = Pick<ClusterState, 'members' | 'durability' | 'paused'>;

const ordinalOf = (id: MemberId): number => Number(/\d+$/.exec(id)?.[0]);

export function isSurplus(id: MemberId, sizes: Sizes): boolean {
  return ordinalOf(id) >= (sizes.get(id.replace(/\d+$/, '')) ?? Number.POSITIVE_INFINITY);
}

/**
 * Returns the replicas that may take over from a stopping primary, the highest ordinal first. A rolling update goes
 * from the highest ordinal down, so it moves the primary at most twice.
 */
export function listSuccessors(state: State, members: readonly Member[], sizes: Sizes): readonly MemberId[] {
  return members
    .filter(({ id, role }) => role === 'replica' && !state.members[id]?.nofailover && !isSurplus(id, sizes))
    .sort((a, b) => Number(a.catchingUp ?? 0) - Number(b.catchingUp ?? 0) || ordinalOf(b.id) - ordinalOf(a.id))
    .map(({ id }) => id);
}

/** Returns why the surplus member `id` must stay in the cluster and keep its data, or null if it may be removed. */
export function findRemovalBlocker(
  id: MemberId,
  state: State,
  members: readonly Member[],
  sizes: Sizes,
): string | null {
  if (state.paused) return 'the cluster is paused';
  const remaining = members.filter(member => !isSurplus(member.id, sizes) && !member.catchingUp);
  if (!remaining.some(({ role }) => role === 'primary')) return 'none of the remaining members is the primary';
  const standbys = remaining.filter(member => member.role === 'replica' && !state.members[member.id]?.nosync);
  return state.members[id]?.nosync || standbys.length >= state.durability.acks
    ? null
    : 'too few working replicas would remain to protect the writes';
}

/**
 * Returns the state in which `whenAlone: auto` no longer expects the surplus member `id` back, or the same object.
 * A StatefulSet that is scaled to nothing is only stopped, so its members count as before.
 */
export function withMemberScaledAway(state: ClusterState, id: MemberId, sizes: Sizes): ClusterState {
  const spec = state.members[id];
  const staysInService = Object.values(state.members).some(other => !other.nofailover && !isSurplus(other.id, sizes));
  return spec && !spec.isScaledAway && staysInService
    ? { ...state, members: { ...state.members, [id]: { ...spec, isScaledAway: true } } }
    : state;
}
