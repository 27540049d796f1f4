import { expect, onTestFinished, test, vi } from 'vitest';
import { countedSilenceMs, Watchdog } from '../../src/proxy-process/watchdog.ts';

test.each([
  ['a thread that runs or is stopped', 1000, 0, 1000],
  ['a thread that mostly waits for a CPU', 1000, 950, 50],
  ['a thread whose waits are unknown', 1000, null, 250],
  ['a machine that was suspended', 3_600_000, 0, 2000],
])('the silence of %s', (_, spanMs, cpuWaitMs, countedMs) => {
  expect(countedSilenceMs(spanMs, cpuWaitMs)).toBe(countedMs);
});

test('a thread that is slow to start or respond is reported but kept, and a silent one is hung', () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const onHung = vi.fn();
  const watchdog = new Watchdog({ ping: () => undefined, onHung });
  for (const silenceMs of [100_000, 30_000, 30_000]) {
    vi.advanceTimersByTime(silenceMs);
    expect(watchdog.isUnresponsive).toBe(true);
    watchdog.onResponse(null);
    expect(watchdog.isUnresponsive).toBe(false);
  }
  expect(onHung).not.toHaveBeenCalled();
  vi.advanceTimersByTime(45_000);
  expect(onHung.mock.calls).toEqual([[1]]);
  watchdog.stop();
});
