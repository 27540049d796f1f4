import { expect, test } from 'vitest';
import { LagTracker } from '../../src/routing/index.ts';

const trackerWith = (...samples: readonly (readonly [lsn: bigint, atMs: number])[]): LagTracker => {
  const tracker = new LagTracker();
  for (const [lsn, atMs] of samples) tracker.recordPrimaryLsn(lsn, atMs);
  return tracker;
};

test('the lag is the time since the primary first passed the position of the replica', () => {
  const tracker = trackerWith([100n, 1000], [200n, 1250], [300n, 1500]);
  expect(tracker.lagMs(300n, 1600)).toBe(0);
  expect(tracker.lagMs(250n, 1600)).toBe(100);
  expect(tracker.lagMs(200n, 1600)).toBe(100);
  expect(tracker.lagMs(150n, 1600)).toBe(350);
  expect(tracker.lagMs(99n, 1600)).toBe(600);
});

test('the lag stays 0 on an idle system', () => {
  const tracker = trackerWith([100n, 0], [100n, 10_000], [100n, 60_000]);
  expect(tracker.lagMs(100n, 120_000)).toBe(0);
});

test('the lag starts at the write and excludes the idle time before it', () => {
  expect(trackerWith([100n, 0], [100n, 60_000], [200n, 60_010]).lagMs(100n, 60_020)).toBe(10);
});

test('the lag is 0 before the first sample, and never negative', () => {
  expect(new LagTracker().lagMs(100n, 5)).toBe(0);
  expect(trackerWith([100n, 1000]).lagMs(50n, 900)).toBe(0);
});

test('a lower position discards the earlier samples', () => {
  const tracker = trackerWith([100n, 0], [500n, 1000], [300n, 2000]);
  expect(tracker.lagMs(299n, 2500)).toBe(500);
  expect(tracker.lagMs(400n, 2500)).toBe(0);
});

test('keeps a bounded number of samples, thinning out older ones', () => {
  const tracker = new LagTracker();
  for (let i = 0; i < 100_000; i++) tracker.recordPrimaryLsn(BigInt(i), i);
  expect(tracker.lagMs(99_998n, 100_000)).toBe(1);
  // The oldest sample is kept, so the estimates for old positions still err on the safe side.
  for (const at of [0, 1000, 50_000, 99_000]) {
    expect(tracker.lagMs(BigInt(at), 100_000)).toBeLessThanOrEqual(100_000 - at);
    expect(tracker.maxStalenessMs(BigInt(at), 100_000)).toBeGreaterThanOrEqual(100_000 - at);
  }
  expect(tracker.maxStalenessMs(99_000n, 100_000)).toBeLessThan(1500);
});

test('the age counts from when the primary was last seen at the position of the replica', () => {
  const tracker = trackerWith([100n, 1000], [100n, 1500], [200n, 2000]);
  expect(tracker.maxStalenessMs(200n, 2100)).toBe(100);
  expect(tracker.maxStalenessMs(150n, 2100)).toBe(600);
  expect(tracker.maxStalenessMs(99n, 2100)).toBe(Number.POSITIVE_INFINITY);
  expect([tracker.latestPrimaryLsn, tracker.lastSampledAtMs]).toEqual([200n, 2000]);
});
