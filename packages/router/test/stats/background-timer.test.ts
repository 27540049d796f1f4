// Tests how often a router's periodic work runs.

import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { BackgroundTimer } from '../../src/stats/background-timer.ts';

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test('the work slows down without clients, and speeds up with the first request', () => {
  const [timer, task] = [new BackgroundTimer(), vi.fn()];
  const countRuns = (ms: number): number => {
    task.mockClear();
    vi.advanceTimersByTime(ms);
    return task.mock.calls.length;
  };
  const stop = timer.repeat(task);
  expect([countRuns(5000), countRuns(5000)]).toEqual([25, 5]);
  timer.recordActivity();
  expect(countRuns(200)).toBe(1);
  stop();
  expect(vi.getTimerCount()).toBe(0);
});

test('a task that hangs neither piles up nor delays the others', () => {
  const [timer, hanging, other] = [new BackgroundTimer(), vi.fn(() => new Promise(() => undefined)), vi.fn()];
  timer.repeat(hanging);
  timer.repeat(other, 1000);
  vi.advanceTimersByTime(3000);
  expect([hanging.mock.calls.length, other.mock.calls.length]).toEqual([1, 3]);
});
