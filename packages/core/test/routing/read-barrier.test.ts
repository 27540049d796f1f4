import { expect, test } from 'vitest';
import { ReadWait } from '../../src/routing/read-barrier.ts';

test('the wait for a replica starts again, once, when the awaited probe is answered', () => {
  const wait = new ReadWait({ probeId: 2, floor: null });
  wait.awaitProbe(2);
  const countAt = (nowMs: number, lastAnsweredId: number): number =>
    wait.countMs({ lastSentId: 3, lastAnsweredId }, nowMs);
  expect([countAt(100, 1), countAt(130, 1), countAt(150, 2), countAt(160, 3)]).toEqual([0, 30, 0, 10]);
});
