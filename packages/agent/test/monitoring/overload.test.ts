import { expect, it } from 'vitest';
import { HangTimer } from '../../src/monitoring/hang-timer.ts';
import { OverloadDetector } from '../../src/monitoring/overload.ts';

it('an agent counts as overloaded for a while after it has waited long for a CPU', () => {
  const totalWaitsMs = [900, 1000, 1400, 1400, 1400];
  const detector = new OverloadDetector(() => totalWaitsMs.shift()!);
  expect([0, 1000, 2000, 3000, 8000].map(nowMs => detector.update(nowMs))).toEqual([false, false, true, true, false]);
});

it.each([
  ['is discounted once the server turns out to be starved', 400, 406.25],
  ['counts in full otherwise', 0, 1500],
])('the time before the first process statistics %s', (_, cpuWaitMs, expectedMs) => {
  const stats = (ms: number) => ({ stopped: false, waitsForDisk: false, cpuWaitMsByTask: new Map([['backend', ms]]) });
  const timer = new HangTimer(500);
  timer.restart(0);
  timer.recordSample(500, null, false);
  timer.recordSample(1000, stats(0), false);
  timer.recordSample(1500, stats(cpuWaitMs), false);
  expect(timer.weightedHangMs).toBe(expectedMs);
});
