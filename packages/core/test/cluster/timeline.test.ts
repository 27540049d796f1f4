import { describe, expect, test } from 'vitest';
import { compareWalPositions, findLastCommonLsn, isWalAncestor, type WalPosition } from '../../src/cluster/index.ts';

/**
 * Builds a position from the ends of its ancestor timelines: `at(150n, [1, 100n])` is LSN 150 on timeline 2, which
 * forked from timeline 1 at 100.
 */
function at(lsn: bigint, ...ends: readonly (readonly [timeline: number, endLsn: bigint])[]): WalPosition {
  const history = ends.map(([timeline, endLsn]) => ({ timeline, endLsn }));
  return { timeline: (ends.at(-1)?.[0] ?? 0) + 1, lsn, history };
}

const promoted = (nextId: string, lsn: bigint): WalPosition => ({
  timeline: 12,
  lsn,
  history: [{ timeline: 1, endLsn: 100n, nextId }],
});

const cases: readonly (readonly [name: string, a: WalPosition, b: WalPosition, common: bigint])[] = [
  ['the same timeline', at(80n), at(120n), 80n],
  ['before the fork', at(80n), at(150n, [1, 100n]), 80n],
  ['at the fork', at(100n), at(150n, [1, 100n]), 100n],
  ['past the fork', at(120n), at(150n, [1, 100n]), 100n],
  ['siblings of one parent', { ...at(150n, [1, 100n]), timeline: 2 }, { ...at(160n, [1, 90n]), timeline: 3 }, 90n],
  ['two forks later', at(120n), at(300n, [1, 100n], [2, 200n]), 100n],
  ['in the second of three timelines', at(180n, [1, 100n]), at(300n, [1, 100n], [2, 200n]), 180n],
  [
    'a history that skips a timeline',
    at(180n, [1, 100n]),
    { timeline: 3, lsn: 300n, history: [{ timeline: 1, endLsn: 100n }] },
    100n,
  ],
  [
    'one number for timelines with different parents',
    at(300n, [1, 100n], [2, 200n]),
    { ...at(400n, [1, 100n]), timeline: 3 },
    100n,
  ],
  ['two promotions at one point', promoted('a', 150n), promoted('b', 160n), 100n],
  ['one promotion', promoted('a', 150n), promoted('a', 160n), 150n],
  ['a history that has lost its ID', promoted('a', 150n), { ...at(160n, [1, 100n]), timeline: 12 }, 150n],
  ['nothing in common', { timeline: 5, lsn: 10n, history: [] }, at(20n), 0n],
];

describe.each(cases)('%s', (_name, a, b, common) => {
  test('finds the same common LSN in either argument order', () => {
    expect(findLastCommonLsn(a, b)).toBe(common);
    expect(findLastCommonLsn(b, a)).toBe(common);
  });

  test('one position is an ancestor of the other exactly when all its WAL is common', () => {
    expect(isWalAncestor(a, b)).toBe(common === a.lsn);
    expect(isWalAncestor(b, a)).toBe(common === b.lsn);
  });
});

test('positions are ordered by timeline, then by LSN', () => {
  const oldest = at(900n);
  const fork = at(150n, [1, 100n]);
  const further = at(151n, [1, 100n]);
  expect([further, oldest, fork].toSorted(compareWalPositions)).toEqual([oldest, fork, further]);
  expect(compareWalPositions(fork, at(150n, [1, 100n]))).toBe(0);
});
