// Applies the `acksFrom` setting, which can restrict synchronous standbys to zones other than the primary's.

import {
  type ClusterState,
  isSyncEligible,
  type MemberId,
  type MemberSpec,
  type QuorumRule,
} from '../../cluster/index.ts';

/**
 * Returns the members in `ids` whose zone allows them to acknowledge commits. With `acksFrom: other-zones` these are
 * the members outside the primary's zone; if there are none, all of `ids` are returned. A member without a zone never
 * counts as being in another zone.
 */
export function filterSyncStandbysByZone(
  { members, durability }: Pick<ClusterState, 'members' | 'durability'>,
  primary: MemberId,
  ids: readonly MemberId[],
): readonly MemberId[] {
  if (durability.acksFrom === 'any-zone') return ids;
  const primaryZone = members[primary]?.zone ?? null;
  const inOtherZones = ids.filter(id => {
    const zone = members[id]?.zone ?? null;
    return primaryZone !== null && zone !== null && zone !== primaryZone;
  });
  return inOtherZones.length > 0 ? inOtherZones : ids;
}

/**
 * Returns true if the replica should be a synchronous standby once it has caught up, given the durability mode and the
 * replica's configuration and zone. `rule` names the current primary and its synchronous standbys (`cohort`), and is
 * null in a new cluster.
 */
export function shouldBeSyncStandby(
  state: Pick<ClusterState, 'members' | 'durability'>,
  rule: Pick<QuorumRule, 'primary' | 'cohort'> | null,
  spec: MemberSpec,
): boolean {
  if (state.durability.mode === 'async' || !isSyncEligible(spec)) return false;
  if (rule === null || rule.cohort.includes(spec.id)) return true;
  const eligible = Object.values(state.members).filter(
    member =>
      member.id !== rule.primary && isSyncEligible(member) && (member.lifecycle === 'member' || member === spec),
  );
  const ids = eligible.map(({ id }) => id);
  return filterSyncStandbysByZone(state, rule.primary, ids).includes(spec.id);
}
