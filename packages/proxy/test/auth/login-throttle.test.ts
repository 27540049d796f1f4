import { describe, expect, test } from 'vitest';
import { DEFAULT_LOGIN_THROTTLE, LoginThrottle } from '../../src/auth/login-throttle.ts';

const open = (change = {}): LoginThrottle => new LoginThrottle({ ...DEFAULT_LOGIN_THROTTLE, delayMs: 250, ...change });

describe('failed logins', () => {
  test('are delayed with exponential backoff, up to a limit', () => {
    const throttle = open();
    expect([1, 2, 3, 4, 5, 6].map(() => throttle.recordFailure('10.0.0.1', 'ann', 0))).toEqual([
      250, 500, 1000, 2000, 4000, 4000,
    ]);
  });

  test('expire over time', () => {
    const throttle = open();
    for (let i = 0; i < 4; i++) throttle.recordFailure('10.0.0.1', 'ann', 0);
    expect(throttle.recordFailure('10.0.0.1', 'ann', 4_000)).toBe(250);
  });

  test('of one role or address do not slow down another', () => {
    const throttle = open();
    for (let i = 0; i < 1000; i++) throttle.recordFailure('10.0.0.1', 'ann', 0);
    expect(throttle.isBlocked('10.0.0.1', 'ann', 0)).toBe(true);
    expect(throttle.isBlocked('10.0.0.1', 'bob', 0)).toBe(false);
    expect(throttle.isBlocked('10.0.0.2', 'ann', 0)).toBe(false);
    expect(throttle.recordFailure('10.0.0.2', 'ann', 0)).toBe(250);
  });

  test('block further attempts once there are too many, until some expire', () => {
    const throttle = open({ maxFailures: 3 });
    for (let i = 0; i < 3; i++) {
      expect(throttle.isBlocked('10.0.0.1', 'ann', 0)).toBe(false);
      throttle.recordFailure('10.0.0.1', 'ann', 0);
    }
    expect(throttle.isBlocked('10.0.0.1', 'ann', 0)).toBe(true);
    expect(throttle.isBlocked('10.0.0.1', 'ann', 1_001)).toBe(false);
  });

  test('of one IPv6 network count together, and IPv4 is the same in both spellings', () => {
    const throttle = open();
    throttle.recordFailure('2001:db8:1:2:3:4:5:6', 'ann', 0);
    expect(throttle.recordFailure('2001:db8:1:2:ffff::1', 'ann', 0)).toBe(500);
    throttle.recordFailure('::ffff:10.0.0.1', 'ann', 0);
    expect(throttle.recordFailure('10.0.0.1', 'ann', 0)).toBe(500);
  });

  test('use bounded memory by evicting the oldest entry', () => {
    const throttle = open({ maxEntries: 100 });
    for (let i = 0; i < 1000; i++) throttle.recordFailure(`10.0.${i >> 8}.${i & 255}`, 'ann', 0);
    expect(throttle.size).toBe(100);
    expect(throttle.recordFailure('10.0.3.231', 'ann', 0)).toBe(500);
    expect(throttle.recordFailure('10.0.0.0', 'ann', 0)).toBe(250);
  });
});
