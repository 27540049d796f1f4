import { expect, test } from 'vitest';
import { buildState, memberSpec } from '../../../core/test/failover/view-builder.ts';
import {
  findRemovalBlocker,
  isSurplus,
  listSuccessors,
  withMemberScaledAway,
} from '../../src/kubernetes/scale-plan.ts';

const IDS = ['m0', 'm1', 'm2', 'm3', 'm4', 'r0'];
const STATE = buildState({
  members: Object.fromEntries(IDS.map(id => [id, memberSpec(id, { nosync: id === 'r0', nofailover: id === 'r0' })])),
});
const sizes = (m: number, r = 1) => new Map(Object.entries({ m, r }));
const members = (primary: string, behind: readonly string[] = []) =>
  IDS.map(
    id => ({ id, role: id === primary ? 'primary' : 'replica', catchingUp: behind.includes(id) || undefined }) as const,
  );

test('a member is surplus only if the size of its StatefulSet is known', () => {
  expect([...IDS, 'n7'].filter(id => isSurplus(id, sizes(3)))).toEqual(['m3', 'm4']);
  expect(isSurplus('m4', new Map())).toBe(false);
});

test.each([
  ['two standbys remain', 'm4', members('m0'), sizes(3), true],
  ['one standby remains', 'm4', members('m0'), sizes(2), true],
  ['only a read replica remains', 'm4', members('m0'), sizes(1), false],
  ['the remaining standby is behind', 'm4', members('m0', ['m1']), sizes(2), false],
  ['the primary is surplus too', 'm4', members('m3'), sizes(3), false],
  ['nobody remains', 'm4', members('m0'), sizes(0), false],
  ['it protects no write', 'r0', members('m0'), sizes(1, 0), true],
])('G8: the removal of a surplus member when %s', (_, id, all, wanted, isAllowed) => {
  expect(findRemovalBlocker(id, STATE, all, wanted) === null).toBe(isAllowed);
  expect(findRemovalBlocker(id, { ...STATE, paused: { atMs: 0 } }, all, wanted)).not.toBeNull();
});

test('a stopping primary hands over only to members that stay and may be promoted', () => {
  expect(listSuccessors(STATE, members('m4', ['m2']), sizes(3))).toEqual(['m1', 'm0', 'm2']);
});

test.each(IDS.slice(0, 5))('a rolling update moves the primary %s at most twice', first => {
  const primaries = [first];
  for (const id of IDS.slice(0, 5).toReversed())
    if (id === primaries.at(-1)) primaries.push(listSuccessors(STATE, members(id), sizes(5))[0]!);
  expect(primaries.length).toBeLessThanOrEqual(3);
});

test('a member is no longer expected back after scaling to one, but is after scaling to none', () => {
  expect(withMemberScaledAway(STATE, 'm2', sizes(1)).members['m2']?.isScaledAway).toBe(true);
  expect(withMemberScaledAway(STATE, 'm2', sizes(0))).toBe(STATE);
});
