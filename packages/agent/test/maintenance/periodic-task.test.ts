import { expect, test } from 'vitest';
import { PeriodicTask } from '../../src/maintenance/periodic-task.ts';

test('a task runs when it is due, never concurrently, and again after a failure', async () => {
  let nowMs = 0;
  const task = new PeriodicTask(1000, () => nowMs);
  let finish: (what: string) => void = () => undefined;
  const first = task.runIfDue(() => new Promise<string>(resolve => (finish = resolve)));
  nowMs = 5000;
  expect(await task.runIfDue(async () => 'beside it')).toBeUndefined();
  finish('first');
  expect(await first).toBe('first');
  await expect(task.runIfDue(() => Promise.reject(new Error('refused')))).rejects.toThrow('refused');
  expect(await task.runIfDue(async () => 'too soon')).toBeUndefined();
  task.markDue();
  expect(await task.runIfDue(async () => 'hastened')).toBe('hastened');
  nowMs = 6000;
  expect(await task.runIfDue(async () => 'in time')).toBe('in time');
});
