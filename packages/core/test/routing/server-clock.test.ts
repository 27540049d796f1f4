import {
  averageQueueingMs,
  ClockOffsetEstimator,
  type ClockReading,
  holdLongestStallMs,
  maxClockLagMs,
} from '@understudy/core/routing';
import { expect, test } from 'vitest';

/** Creates a reading from a server whose clock is `aheadMs` ahead, with the given network delay in each direction. */
const reading = (atMs: number, aheadMs: number, requestMs: number, responseMs: number): ClockReading => ({
  sentAtMs: atMs,
  serverTimeMs: atMs + requestMs + aheadMs,
  receivedAtMs: atMs + requestMs + responseMs,
});

function clockOf(...readings: readonly ClockReading[]): ClockOffsetEstimator {
  const clock = new ClockOffsetEstimator();
  for (const each of readings) clock.record(each);
  return clock;
}

test('never underestimates how far a clock is behind, and uses the fastest round trips', () => {
  const primary = clockOf(reading(0, 1000, 2, 3), reading(250, 1000, 0.2, 0.1));
  const replica = clockOf(reading(0, 970, 0.1, 0.3), reading(250, 970, 9, 20));
  expect(maxClockLagMs(replica, primary)).toBeCloseTo(30.5);
  expect(maxClockLagMs(primary, replica)).toBe(0);
});

test('discards earlier readings after a clock is adjusted', () => {
  const primary = clockOf(reading(0, 1000, 0.2, 0.1));
  const replica = clockOf(reading(0, 1000, 0.1, 0.1), reading(250, 400, 1, 1));
  expect(maxClockLagMs(replica, primary)).toBeCloseTo(601.2);
});

test('reports 0 while either clock has no readings', () => {
  expect(maxClockLagMs(clockOf(), clockOf(reading(0, 0, 1, 1)))).toBe(0);
  expect(maxClockLagMs(clockOf(reading(0, 0, 1, 1)), clockOf())).toBe(0);
});

test('a single late answer hardly raises the queueing delay', () => {
  expect([0, 0, 900].reduce(averageQueueingMs, 0)).toBeLessThan(0.5);
});

test('the queueing delay follows a throttled machine, on which every other answer is prompt, and its recovery', () => {
  const throttledMs = Array.from({ length: 40 }, (_, i) => (i % 2) * 20).reduce(averageQueueingMs, 0);
  expect(throttledMs).toBeGreaterThan(9);
  expect(throttledMs).toBeLessThan(11);
  expect(new Array<number>(30).fill(0).reduce(averageQueueingMs, throttledMs)).toBeLessThan(0.5);
});

test.each([
  ['a short delay is no stall', 0, 0, 10, 0],
  ['the first stall counts at once', 0, 0, 45, 35],
  ['a quick answer does not erase a stall', 35, 0, 0, 35],
  ['a stall fades', 32, 3_000, 0, 4],
  ['a long stall is limited', 0, 0, 60_000, 50],
])('%s', (_, earlierMs, ageMs, silentMs, expected) => {
  expect(holdLongestStallMs(earlierMs, ageMs, silentMs)).toBe(expected);
});

test('takes one stall for no round trip, however many queries waited behind it', () => {
  const stalled = [250, 500, 750].map(atMs => reading(atMs, 0, 30_000 - atMs, 1));
  expect(clockOf(reading(-250, 0, 1, 1), reading(0, 0, 1, 1), ...stalled).roundTripMs).toBe(2);
});

test('follows a network whose round trip is longer than the time between queries', () => {
  const slow = [250, 500, 750, 1000].map(atMs => reading(atMs, 0, 200, 200));
  expect(clockOf(reading(0, 0, 1, 1), ...slow).roundTripMs).toBe(400);
});
