import { expect, test } from 'vitest';
import { FailingSteps, runEach } from '../../src/maintenance/failing-steps.ts';

/** Each letter is a round of 15 s: the step fails, works, is not due, does not apply, or the server is down. */
test.each([
  ['fff', 'a step: broken'],
  ['fnfnf', 'a step: broken'],
  ['ff', null],
  ['fnnn', null],
  ['fffw', null],
  ['ffwff', null],
  ['fff-', null],
  ['ffdff', null],
])('the rounds %s report %s', async (rounds, expected) => {
  let nowMs = 0;
  const steps = new FailingSteps(
    () => nowMs,
    () => undefined,
  );
  let report: string | null = null;
  for (const round of rounds) {
    nowMs += 15_000;
    const result = round === 'w' ? null : undefined;
    if (round !== '-')
      await steps.watch('a step', 'fd'.includes(round) ? Promise.reject(new Error('broken')) : Promise.resolve(result));
    report = steps.finishRound(round !== 'd');
  }
  expect(report).toBe(expected);
});

test('an item that fails does not keep the others from running', async () => {
  const done: number[] = [];
  const run = runEach([1, 2, 3, 4], async n => (n % 2 === 1 ? Promise.reject(new Error(`no ${n}`)) : done.push(n)));
  await expect(run).rejects.toThrow('no 1; no 3');
  expect(done).toEqual([2, 4]);
});
