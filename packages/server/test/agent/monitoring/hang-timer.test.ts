import { expect, test } from 'vitest';
import { HangTimer, weightedHangMs } from '../../../src/agent/monitoring/hang-timer.ts';
import type { ServerProcessStats } from '../../../src/postgres/index.ts';

const vitals = (
  waitedMs: number,
  stopped = false,
  others: Readonly<Record<string, number>> = {},
): ServerProcessStats => ({
  stopped,
  waitsForDisk: false,
  cpuWaitMsByTask: new Map([['postmaster', waitedMs], ...Object.entries(others)]),
});

test.each([
  ['the system tells nothing', 250, null, null, 250],
  ['the system tells nothing of the beginning', 250, null, vitals(900), 250],
  ['the server wants no processor', 250, vitals(100), vitals(101), 250],
  ['the server waits for a processor', 250, vitals(100), vitals(200), 31.25],
  ['its processes wait for more than the span together', 250, vitals(100), vitals(2000), 31.25],
  ['it was stopped meanwhile, on a busy machine too', 250, vitals(100), vitals(400, true), 250],
  ['it was stopped all the while', 50, vitals(100, true), vitals(400, true), 400],
  ['a child that had waited is gone', 250, vitals(100, false, { child: 900 }), vitals(100), 250],
  [
    'a child that had waited is gone, and another one waits',
    250,
    vitals(100, false, { child: 900 }),
    vitals(100, false, { next: 90 }),
    31.25,
  ],
  ['the observer itself did not run', 10_000, vitals(100), vitals(100), 500],
  ['neither of them ran', 10_000, vitals(100), vitals(9000), 62.5],
  ['the clock stands still', 0, vitals(100), vitals(100), 0],
])('hang time is weighted when %s', (_name, spanMs, before, after, expected) => {
  expect(weightedHangMs(spanMs, 500, before, after, false)).toBe(expected);
});

test('a server that responds to pings counts as waiting for a lock, unless it waits for its disk', () => {
  const onDisk = { ...vitals(100), waitsForDisk: true };
  expect(weightedHangMs(200, 500, null, null, true)).toBe(10);
  expect(weightedHangMs(200, 500, vitals(100), vitals(100), true)).toBe(10);
  expect(weightedHangMs(200, 500, onDisk, onDisk, true)).toBe(200);
});

test('hang time accumulates from the last response', () => {
  const meter = new HangTimer(500);
  meter.recordSample(1000, null, false);
  expect(meter.weightedHangMs).toBe(0);
  meter.restart(1000);
  meter.recordSample(1250, null, false);
  meter.recordSample(1500, vitals(10), false);
  meter.recordSample(1750, vitals(110), false);
  expect(meter.weightedHangMs).toBe(250 + 250 + 250 / 8);
  meter.recordSample(2000, vitals(110, true), false);
  expect(meter.weightedHangMs).toBe(250 + 250 + 250 / 8 + 250);
  meter.recordSample(2100, vitals(110, true), false);
  expect(meter.weightedHangMs).toBe(250 + 250 + 250 / 8 + 250 + 8 * 100);
  meter.restart(2100);
  meter.recordSample(2200, vitals(110), false);
  expect(meter.weightedHangMs).toBe(100);
});
