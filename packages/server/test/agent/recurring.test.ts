import { expect, test } from 'vitest';
import { Recurring } from '../../src/agent/recurring.ts';

test('a task runs when it is due, never concurrently, and again after a failure', async () => {
  let nowMs = 0;
  const recurring = new Recurring(1000, () => nowMs);
  let finish: (what: string) => void = () => undefined;
  const first = recurring.round(() => new Promise<string>(resolve => (finish = resolve)));
  nowMs = 5000;
  expect(await recurring.round(async () => 'beside it')).toBeUndefined();
  finish('first');
  expect(await first).toBe('first');
  await expect(recurring.round(() => Promise.reject(new Error('refused')))).rejects.toThrow('refused');
  expect(await recurring.round(async () => 'too soon')).toBeUndefined();
  recurring.hasten();
  expect(await recurring.round(async () => 'hastened')).toBe('hastened');
  nowMs = 6000;
  expect(await recurring.round(async () => 'in time')).toBe('in time');
});
