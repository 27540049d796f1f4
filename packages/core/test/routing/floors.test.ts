import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  formatConsistencyToken,
  hasReachedLsnFloor,
  type LsnFloor,
  mapLsnFloorToCurrentTimeline,
  mergeLsnFloors,
  NO_LSN_FLOOR,
  parseConsistencyToken,
} from '../../src/routing/index.ts';
import { server, topology } from './fixtures.ts';

const SEED = 7;

/** Timeline 1 ended at 1000 and timeline 2 at 2000. The primary writes timeline 3. */
const THIRD_TIMELINE = topology([server('n2', { timeline: 3 })], {
  primary: { kind: 'open', server: server('n1', { timeline: 3 }) },
  history: [
    { timeline: 1, endLsn: 1000n },
    { timeline: 2, endLsn: 2000n },
  ],
});

describe('a floor across failovers', () => {
  it.each([
    ['on the current timeline is unchanged', { timeline: 3, lsn: 2500n }, { timeline: 3, lsn: 2500n }],
    ['before the fork keeps its LSN', { timeline: 1, lsn: 900n }, { timeline: 3, lsn: 900n }],
    [
      'past the fork falls back to the fork, because the later WAL is lost',
      { timeline: 1, lsn: 1500n },
      { timeline: 3, lsn: 1000n },
    ],
    ['is compared with the fork of its own timeline', { timeline: 2, lsn: 1500n }, { timeline: 3, lsn: 1500n }],
    ['without a timeline is mapped to the current one', { timeline: 0, lsn: 2100n }, { timeline: 3, lsn: 2100n }],
    ['on an unknown timeline requires the newest fork', { timeline: -1, lsn: 5n }, { timeline: 3, lsn: 2000n }],
    ['on a timeline newer than the topology is unchanged', { timeline: 4, lsn: 5n }, { timeline: 4, lsn: 5n }],
    ['that is unset stays unset', NO_LSN_FLOOR, NO_LSN_FLOOR],
  ])('%s', (_, floor, expected) => {
    expect(mapLsnFloorToCurrentTimeline(floor, THIRD_TIMELINE)).toEqual(expected);
  });

  it.each([
    ['has reached the floor', { timeline: 3, lsn: 2500n }, { timeline: 3, lsn: 2500n }, true],
    ['has not reached the floor yet', { timeline: 3, lsn: 2499n }, { timeline: 3, lsn: 2500n }, false],
    ['has all of the older timeline', { timeline: 3, lsn: 2000n }, { timeline: 1, lsn: 5000n }, true],
    [
      'is still on the shared part of an older timeline',
      { timeline: 2, lsn: 1800n },
      { timeline: 3, lsn: 1700n },
      true,
    ],
    ['is on the shared part but behind the floor', { timeline: 2, lsn: 1800n }, { timeline: 3, lsn: 1900n }, false],
    ['diverged past the fork on the old timeline', { timeline: 2, lsn: 2001n }, { timeline: 3, lsn: 1900n }, false],
    ['follows an unknown timeline', { timeline: 9, lsn: 9999n }, { timeline: 3, lsn: 1n }, false],
    ['is on an older timeline than the floor', { timeline: 3, lsn: 9999n }, { timeline: 4, lsn: 1n }, false],
    ['has no floor to reach', { timeline: 0, lsn: 0n }, NO_LSN_FLOOR, true],
    ['is on the same old timeline as the floor', { timeline: 2, lsn: 1900n }, { timeline: 2, lsn: 1900n }, true],
  ])('a server that %s', (_, position, floor, expected) => {
    expect(hasReachedLsnFloor(position, floor, THIRD_TIMELINE)).toBe(expected);
  });

  it('is still mapped when there is no primary', () => {
    const orphaned = { ...THIRD_TIMELINE, primary: { kind: 'absent', reason: 'election' } as const };
    expect(mapLsnFloorToCurrentTimeline({ timeline: 2, lsn: 2500n }, orphaned)).toEqual({ timeline: 3, lsn: 2000n });
  });

  const floors = fc.record({ timeline: fc.integer({ min: 1, max: 3 }), lsn: fc.bigInt({ min: 0n, max: 3000n }) });

  it('merges to a floor that is satisfied exactly when both floors are', async () => {
    await fc.assert(
      fc.property(floors, floors, floors, (a, b, position) => {
        const merged = mergeLsnFloors(a, b, THIRD_TIMELINE);
        const both =
          hasReachedLsnFloor(position, mapLsnFloorToCurrentTimeline(a, THIRD_TIMELINE), THIRD_TIMELINE) &&
          hasReachedLsnFloor(position, mapLsnFloorToCurrentTimeline(b, THIRD_TIMELINE), THIRD_TIMELINE);
        expect(hasReachedLsnFloor(position, merged, THIRD_TIMELINE)).toBe(both);
      }),
      { seed: SEED, numRuns: 5000 },
    );
  });

  it('is satisfied by any server that satisfies a higher floor', async () => {
    await fc.assert(
      fc.property(floors, floors, fc.bigInt({ min: 0n, max: 500n }), (floor, position, more) => {
        const higher: LsnFloor = { timeline: floor.timeline, lsn: floor.lsn + more };
        if (floor.lsn > 0n && hasReachedLsnFloor(position, higher, THIRD_TIMELINE))
          expect(hasReachedLsnFloor(position, floor, THIRD_TIMELINE)).toBe(true);
      }),
      { seed: SEED, numRuns: 5000 },
    );
  });
});

describe('tokens', () => {
  it('survive a round trip through formatting and parsing', () => {
    const token = formatConsistencyToken({
      systemIdentifier: '7512345678901234567',
      floor: { timeline: 3, lsn: 0x1_0000_00ffn },
    });
    expect(token).toBe('u1:7512345678901234567:3:1/FF');
    expect(parseConsistencyToken(token, '7512345678901234567')).toEqual({
      ok: true,
      floor: { timeline: 3, lsn: 0x1_0000_00ffn },
    });
  });

  it.each([
    '',
    'u1',
    'u1:7:3:1',
    'u1:7:3:1/G',
    'u2:7:3:1/1',
    ' u1:7:3:1/1',
    'u1:7:-3:1/1',
    'u1:7:99999999999:1/1',
    'u1:7:4294967296:1/1',
    'u1:7:3:123456789/1',
    `u1:7:3:1/1${' '.repeat(200)}`,
  ])('are refused when malformed: %j', text => {
    expect(parseConsistencyToken(text, '7')).toMatchObject({ ok: false, problem: 'malformed' });
  });

  it('are refused by another cluster', () => {
    expect(parseConsistencyToken('u1:7:3:1/1', '8')).toMatchObject({ ok: false, problem: 'other-cluster' });
  });
});
