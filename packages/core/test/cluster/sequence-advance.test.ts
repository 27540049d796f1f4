import { expect, test } from 'vitest';
import { type AgentXids, addToXidRanges, withoutAgentXids } from '../../src/cluster/index.ts';

test.each([
  [[5], '5-5'],
  [[5, 6, 7], '5-7'],
  [[7, 5], '5-5 7-7'],
  [[7, 5, 6], '5-7'],
  [[10, 9, 2, 12, 3], '2-3 9-10 12-12'],
])('the IDs %j form the ranges %s', (xids, expected) => {
  const ranges = xids.map(BigInt).reduce<AgentXids['ranges']>(addToXidRanges, []);
  expect(ranges.map(range => range.join('-')).join(' ')).toBe(expected);
});

test.each([
  [[5, 6, 9], '10', [], false],
  [[5, 7], '10', [7], false],
  [[9, 10], '10', [10], true],
  [[7, 10], '10', [7, 10], false],
  [[10], undefined, [10], false],
])('of the IDs %j, with a list that is incomplete from %s, %j are left', (xids, incompleteFrom, others, mayShrink) => {
  const ranges = [['5', '6'] as const, ['9', '9'] as const];
  expect(withoutAgentXids(xids.map(BigInt), { ranges, ...(incompleteFrom && { incompleteFrom }) })).toEqual({
    others: others.map(BigInt),
    mayShrink,
  });
});
