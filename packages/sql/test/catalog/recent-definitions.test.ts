import { expect, test } from 'vitest';
import { findCoverage, isCovered } from '../../src/index.ts';

test.each([
  ['has ended before all running ones', '100:105:102', [], 99, true],
  ['may be a subtransaction of a running one', '100:105:102', [], 103, false],
  ['a backend has shown before the poll', '100:105:102', [103], 103, true],
  ['only a replica has shown', '100:105:102', [102], 102, false],
  ['is later than the snapshot', '100:105:102', [105], 105, false],
  ['precedes a wraparound', `${2 ** 32 + 5}:${2 ** 32 + 5}:`, [], 2 ** 32 - 5, true],
  ['follows a wraparound', `${2 ** 32 - 5}:${2 ** 32 - 5}:`, [], 5, false],
])('a copy of the catalog and a transaction that %s', (_, snapshot, shown, xid, expected) => {
  expect(isCovered(findCoverage(snapshot, shown), xid)).toBe(expected);
});
