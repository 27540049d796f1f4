import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { DiskMonitor } from '../../../src/agent/monitoring/disk-monitor.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test.each([
  ['stalls', [3_600_000], true, false, 2000],
  ['gets slower and slower', [1500, 3000, 6000], true, false, null],
  ['is busy with commits', [3_600_000], true, true, null],
  ['stalls while commits go to another disk', [3_600_000], false, true, 21_000],
])('a disk that %s', async (_, durationsMs, holdsWal, isFlushing, expectedMs) => {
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
    monitor.update(() => null);
    if (monitor.failure) failedAfterMs ??= ms;
    await vi.advanceTimersByTimeAsync(250);
  }
  expect(failedAfterMs).toBe(expectedMs);
});
