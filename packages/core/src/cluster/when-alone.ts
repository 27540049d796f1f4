// What the setting `whenAlone` means for a primary that has no synchronous standby left.

import { isSyncEligible, type MemberId } from './member.ts';
import type { ClusterState, DurabilitySettings } from './state.ts';

/** With a single standby, each restart of a member would stop the writes. */
const MIN_STANDBYS_TO_BLOCK = 2;

/** Returns the members that may be synchronous standbys of `primary`, sorted by name, whether or not they run. */
export function listPossibleStandbys({ members }: Pick<ClusterState, 'members'>, primary: MemberId): MemberId[] {
  return Object.values(members)
    .filter(spec => spec.id !== primary && spec.lifecycle === 'member' && isSyncEligible(spec))
    .map(({ id }) => id)
    .sort();
}

/** Returns true if commits wait once `primary` has lost all its standbys. */
export function blocksWhenAlone(state: Pick<ClusterState, 'members' | 'durability'>, primary: MemberId): boolean {
  const { durability, members } = state;
  if (durability.whenAlone !== 'block') return false;
  const expected = listPossibleStandbys(state, primary).filter(id => !members[id]!.isScaledAway);
  return !durability.isWhenAloneAuto || expected.length >= MIN_STANDBYS_TO_BLOCK;
}

/** Returns true for an explicit `block`. Unlike with `auto`, commits then wait for the first standby too. */
export function alwaysBlocksWhenAlone({ whenAlone, isWhenAloneAuto }: DurabilitySettings): boolean {
  return whenAlone === 'block' && !isWhenAloneAuto;
}
