import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { DiskMonitor } from '../../src/monitoring/disk-monitor.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

const STALLED = { durationsMs: [3_600_000], holdsWal: true, isFlushing: false, cpuWaitShare: 0 };

test.each([
  ['stalls', { ...STALLED, expectedMs: 2000 }],
  ['stalls on a busy machine', { ...STALLED, cpuWaitShare: 0.2, expectedMs: 2250 }],
  ['stalls on a starved machine', { ...STALLED, cpuWaitShare: 1, expectedMs: 7250 }],
  ['gets slower and slower', { ...STALLED, durationsMs: [1500, 3000, 6000], expectedMs: null }],
  ['is busy with commits', { ...STALLED, isFlushing: true, expectedMs: null }],
  ['stalls while commits go to another disk', { ...STALLED, holdsWal: false, isFlushing: true, expectedMs: 21_000 }],
])('a disk that %s', async (_, { durationsMs, holdsWal, isFlushing, cpuWaitShare, expectedMs }) => {
  let count = 0;
  const probe = async () => {
    await new Promise(resolve => setTimeout(resolve, durationsMs[count++] ?? durationsMs.at(-1)));
    return { kind: 'healthy' } as const;
  };
  const monitor = new DiskMonitor({ probe, current: { path: '/data', device: null, holdsWal } }, 250, Date.now);
  let failedAfterMs: number | null = null;
  for (let ms = 250; ms <= 60_000; ms += 250) {
    monitor.probeIfDue(1000, null);
    if (isFlushing) monitor.recordWalFlush();
    monitor.update(() => ms * cpuWaitShare);
    if (monitor.failure) failedAfterMs ??= ms;
    await vi.advanceTimersByTimeAsync(250);
  }
  expect(failedAfterMs).toBe(expectedMs);
  if (expectedMs !== null) expect(monitor.failure?.elapsedMs).toBe(isFlushing ? 40_250 : 60_000);
});
