import { expect, test } from 'vitest';
import { WalReceiverMessageAgeTracker } from '../../src/monitoring/receiver-message-clock.ts';

const HOUR_MS = 3_600_000;
const receipt = (receivedAt: string | null, ageMs: number, pid = 7) => ({ pid, receivedAt, ageMs });

test('a message starts with the age that the server reports, and then ages by the monotonic clock', () => {
  const clock = new WalReceiverMessageAgeTracker();
  expect(clock.update(receipt('a', 30), 1000)).toBe(30);
  expect(clock.update(receipt('a', 280), 1250)).toBe(280);
  expect(clock.update(receipt('b', 10), 1500)).toBe(10);
});

test('a jump of the wall clock cannot move a message outside the surrounding observations', () => {
  const clock = new WalReceiverMessageAgeTracker();
  clock.update(receipt('a', 0), 1000);
  expect(clock.update(receipt('a', -HOUR_MS), 1250)).toBe(250);
  expect(clock.update(receipt('a', HOUR_MS), 1500)).toBe(500);
  expect(clock.update(receipt('b', -HOUR_MS), 1750)).toBe(0);
  expect(clock.update(receipt('c', HOUR_MS), 2000)).toBe(250);
});

test('the age is infinite without a walreceiver or a message, and restarts with a new walreceiver', () => {
  const clock = new WalReceiverMessageAgeTracker();
  expect(clock.update(null, 1000)).toBe(Number.POSITIVE_INFINITY);
  expect(clock.update(receipt(null, Number.POSITIVE_INFINITY), 1250)).toBe(Number.POSITIVE_INFINITY);
  expect(clock.update(receipt('a', 100), 1500)).toBe(100);
  expect(clock.update(receipt('a', 5, 8), 1750)).toBe(5);
});
