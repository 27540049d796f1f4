import { expect, test } from 'vitest';
import { findArchivedLoss } from '../../../src/failover/index.ts';
import { buildState, DEFAULT_HISTORY, replica, report } from '../view-builder.ts';

const at = (lsn: bigint) => ({ timeline: 4, lsn, history: DEFAULT_HISTORY });
const reports = new Map([
  ['n2', report('n2', replica({ walEnd: at(900n) }))],
  ['n3', report('n3', replica({ walEnd: at(1000n) }))],
]);

test.each([
  ['ends with the best candidate', at(1000n), ['n2', 'n3'], false],
  ['is ahead of all candidates', at(1001n), ['n2', 'n3'], true],
  ['is ahead of the chosen one', at(1000n), ['n2'], true],
  ['cannot be compared with a candidate', at(600n), ['n1'], true],
  [
    'has a later timeline',
    { timeline: 5, lsn: 800n, history: [...DEFAULT_HISTORY, { timeline: 4, endLsn: 700n }] },
    ['n3'],
    true,
  ],
  ['ends with WAL that an earlier failover left behind', { timeline: 2, lsn: 2000n, history: [] }, ['n3'], false],
])('G8: a forced promotion, if the archive %s', (_name, archived, candidates, isRefused) => {
  expect(findArchivedLoss({ state: buildState(), reports }, candidates, archived) !== null).toBe(isRefused);
});
