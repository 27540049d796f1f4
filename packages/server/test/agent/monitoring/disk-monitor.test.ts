import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { DiskMonitor } from '../../../src/agent/monitoring/disk-monitor.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test.each([
  ['stalls', [3_600_000], true, false, 2000, 0],
  ['stalls on a busy machine', [3_600_000], true, false, 2250, 0.2],
  ['stalls on a starved machine', [3_600_000], true, false, 7250, 1],
  ['gets slower and slower', [1500, 3000, 6000], true, false, null, 0],
  ['is busy with commits', [3_600_000], true, true, null, 0],
  ['stalls while commits go to another disk', [3_600_000], false, true, 21_000, 0],
])('a disk that %s', async (_, durationsMs, holdsWal, isFlushing, expectedMs, cpuWaitShare) => {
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
