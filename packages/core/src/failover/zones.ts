// Applies the `acksFrom` setting, which can restrict synchronous standbys to zones other than the primary's.

import { type ClusterState, isSynchronous, type MemberId, type MemberSpec, type Rule } from '../cluster/index.ts';

/** Returns those of `ids` whose zone allows them to acknowledge commits. With `acksFrom: other-zones` these are the replicas outside the primary's zone, or all of them if there are none. A member without a zone never counts as being in another zone. */
export function countedByZone(
  { members, durability }: Pick<ClusterState, 'members' | 'durability'>,
  primary: MemberId,
  ids: readonly MemberId[],
): readonly MemberId[] {
  if (durability.acksFrom === 'any-zone') return ids;
  const home = members[primary]?.zone ?? null;
  const elsewhere = ids.filter(id => {
    const zone = members[id]?.zone ?? null;
    return home !== null && zone !== null && zone !== home;
  });
  return elsewhere.length > 0 ? elsewhere : ids;
}

/** Returns true if the replica belongs in the cohort once it has caught up, given the durability mode, its configuration and its zone. */
export function isToCount(
  state: Pick<ClusterState, 'members' | 'durability'>,
  rule: Pick<Rule, 'primary' | 'cohort'> | null,
  spec: MemberSpec,
): boolean {
  if (state.durability.mode === 'async' || !isSynchronous(spec)) return false;
  if (rule === null || rule.cohort.includes(spec.id)) return true;
  const able = Object.values(state.members).filter(
    each => each.id !== rule.primary && isSynchronous(each) && (each.lifecycle === 'member' || each === spec),
  );
  const ids = able.map(({ id }) => id);
  return countedByZone(state, rule.primary, ids).includes(spec.id);
}
