import type { ServerProcessStats } from '@understudy/os';
import { expect, test } from 'vitest';
import { HangTimer, weightedHangMs } from '../../src/monitoring/hang-timer.ts';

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
  ['the OS reports no scheduler statistics', 250, null, null, 250],
  ['the OS reported no scheduler statistics at the start', 250, null, vitals(900), 250],
  ['the server needs no CPU', 250, vitals(100), vitals(101), 250],
  ['the server waits for a CPU', 250, vitals(100), vitals(200), 31.25],
  ["the server's processes together wait longer than the interval", 250, vitals(100), vitals(2000), 31.25],
  ['the server was stopped in between, even on a busy machine', 250, vitals(100), vitals(400, true), 250],
  ['the server was stopped for the whole interval', 50, vitals(100, true), vitals(400, true), 400],
  ['a child that had waited has exited', 250, vitals(100, false, { child: 900 }), vitals(100), 250],
  [
    'a child that had waited has exited, and another child waits',
    250,
    vitals(100, false, { child: 900 }),
    vitals(100, false, { next: 90 }),
    31.25,
  ],
  ['the observer itself did not run', 10_000, vitals(100), vitals(100), 500],
  ['neither the server nor the observer ran', 10_000, vitals(100), vitals(9000), 62.5],
  ['the clock does not advance', 0, vitals(100), vitals(100), 0],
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
  expect(meter.weightedHangMs).toBe(250 + 500 / 8);
  meter.recordSample(2000, vitals(110, true), false);
  expect(meter.weightedHangMs).toBe(250 + 500 / 8 + 250);
  meter.recordSample(2100, vitals(110, true), false);
  expect(meter.weightedHangMs).toBe(250 + 500 / 8 + 250 + 8 * 100);
  meter.restart(2100);
  meter.recordSample(2200, vitals(110), false);
  expect(meter.weightedHangMs).toBe(100);
});
