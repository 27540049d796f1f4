import { expect, it } from 'vitest';
import { until } from './wait.ts';

it('waits through every falsy result, and returns the first truthy one', async () => {
  const results = [false, null, undefined, 0, '', 'first', 'second'];
  expect(await until('a result', async () => results.shift())).toBe('first');
});

it('names the condition and the last state at the timeout', async () => {
  const waiting = until(
    'a result',
    () => false,
    0,
    () => 'None came.',
  );
  await expect(waiting).rejects.toThrow('not within 0 ms: a result. None came.');
});
