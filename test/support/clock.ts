import { onTestFinished, vi } from 'vitest';

/** Moves this process's `performance.now()` forward until the test ends. Timers do not fire any earlier. */
export function advanceClock(byMs: number): void {
  const now = performance.now.bind(performance);
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + byMs);
  onTestFinished(() => clock.mockRestore());
}
