import { expect, it } from 'vitest';
import { advanceReplayProgress, type ReplayProgress } from '../../src/routing/index.ts';

type Report = readonly [atMs: number, replayed: number, needed: number];

// biome-ignore format: one case per line
it.each<[string, readonly Report[], number | null]>([
  ['is unknown after one report', [[0, 0, 900]], null],
  ['is unknown within the interval', [[0, 0, 900], [10, 0, 900]], null],
  ['is measured across shorter reports', [[0, 0, 900], [5, 0, 900], [20, 100, 900]], 5],
  ['is zero for a stalled replica', [[0, 0, 900], [20, 0, 900]], 0],
  ['forgets an earlier stall', [[0, 0, 900], [1000, 0, 900], [1020, 400, 900]], 20],
  ['is forgotten when the replica catches up', [[0, 0, 900], [20, 0, 900], [21, 900, 900]], null],
  ['is unknown if each report misses only a new commit', [[0, 0, 10], [250, 10, 20], [500, 20, 30]], null],
  ['is kept while the replica stays behind', [[0, 0, 200], [20, 100, 300], [40, 200, 400]], 5],
  ['is forgotten when a target is reached quickly', [[0, 0, 200], [20, 100, 300], [40, 200, 400], [41, 400, 410]], null],
  ['is not negative after a restart', [[0, 500, 900], [20, 100, 900]], null],
])('the replay rate %s', (_, reports, expected) => {
  let progress: ReplayProgress | null = null;
  for (const [atMs, replayed, needed] of reports)
    progress = advanceReplayProgress(progress, BigInt(replayed), BigInt(needed), atMs, 10);
  expect(progress?.bytesPerMs ?? null).toBe(expected);
});
