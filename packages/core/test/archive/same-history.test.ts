import { describe, expect, test } from 'vitest';
import {
  type ArchivedHistory,
  findHistoryConflict,
  findLastCommonWalRange,
  findWriterConflict,
} from '../../src/archive/index.ts';
import type { WalPosition } from '../../src/cluster/index.ts';

/** A position at `lsn` on `timeline`, whose ancestors are given as [timeline, end]. */
const at = (timeline: number, lsn: number, ...ends: [number, number][]): WalPosition => ({
  timeline,
  lsn: BigInt(lsn),
  history: ends.map(([ended, endLsn]) => ({ timeline: ended, endLsn: BigInt(endLsn) })),
});

const archiveAt = (position: WalPosition, change: Partial<ArchivedHistory> = {}): ArchivedHistory => ({
  segmentBytes: 100,
  histories: new Map(),
  inPlaceRestores: [],
  position: { ...position, atMs: 0, sinceLsn: 0n },
  ...change,
});

test.each([
  ['the same directory', 'a', 7, null],
  ['the same directory, after a crash before its write', 'a', 8, null],
  ['a snapshot that was put back, or a clone of the machine', 'a', 6, 'outdated'],
  ['a copy of a stopped cluster, or a moved directory', 'b', 7, 'relocated'],
  ['a copy of a cluster that has continued', 'b', 6, 'outdated'],
])('the writer of an archive: %s', (_, fingerprint, sequence, expected) => {
  const recorded = { directory: '/data', fingerprint: 'a', sequence: 7 };
  expect(findWriterConflict(recorded, { directory: '/data', fingerprint, sequence })).toBe(expected);
});

describe('an archive that ends at 250 on timeline 2, which began at 120', () => {
  const archive = archiveAt(at(2, 250, [1, 120]));

  test.each([
    ['is at the same position', at(2, 250, [1, 120]), [200n, 250n, 2, 2]],
    ['is further ahead', at(2, 900, [1, 120]), [200n, 250n, 2, 2]],
    ['was promoted later', at(3, 900, [1, 120], [2, 400]), [200n, 250n, 2, 2]],
    ['was promoted without the last WAL', at(3, 240, [1, 120], [2, 230]), [200n, 230n, 2, 3]],
    ['was promoted at the start of a segment', at(3, 240, [1, 120], [2, 200]), [100n, 200n, 2, 2]],
    ['was promoted without ever seeing timeline 2', at(3, 130, [1, 110]), [100n, 110n, 1, 3]],
  ])('may be continued by a server that %s', (_, server, [startLsn, endLsn, archiveTimeline, serverTimeline]) => {
    expect(findHistoryConflict(archive, server)).toBeNull();
    expect(findLastCommonWalRange(archive, server)).toEqual({ startLsn, endLsn, archiveTimeline, serverTimeline });
  });

  test.each([
    ['is behind on the same timeline', at(2, 240, [1, 120]), /its WAL reaches 0\/FA/],
    ['is still on timeline 1', at(1, 900), /it has timeline 2/],
    ['has its own timeline 2', at(2, 900, [1, 130]), /timeline 2 begins at another point/],
    ['descends from its own timeline 2', at(3, 900, [1, 130], [2, 500]), /timeline 2 begins at another point/],
  ])('is refused to a server that %s', (_, server, reason) => {
    expect(findHistoryConflict(archive, server)).toMatch(reason);
  });

  test('is refused if it has the history file of a newer timeline, but none of its WAL yet', () => {
    const histories = new Map([[3, at(3, 0, [1, 120], [2, 250]).history]]);
    expect(findHistoryConflict({ ...archive, histories }, at(2, 900, [1, 120]))).toMatch(/it has timeline 3/);
  });

  test('is not compared with a server that was just restored from it, but with any other', () => {
    const restored = { ...archive, inPlaceRestores: [{ timeline: 12, atMs: 0 }] };
    expect(findLastCommonWalRange(restored, at(12, 300, [1, 110]))).toBeNull();
    expect(findLastCommonWalRange(restored, at(2, 300, [1, 120]))).not.toBeNull();
  });
});
