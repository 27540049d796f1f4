import {
  formatRecoveryTarget,
  formatRecoveryTargetTime,
  parseRecoveryTarget,
  type RecoveryTarget,
} from '@understudy/core/archive';
import { describe, expect, it } from 'vitest';

const HOUR_MS = 3_600_000;
const NOW = Date.UTC(2026, 11, 17, 12);

/** Central European daylight saving time in 2026: from 29 March to 25 October, 01:00 UTC. */
const offsetAt = (atMs: number): number =>
  (atMs >= Date.UTC(2026, 2, 29, 1) && atMs < Date.UTC(2026, 9, 25, 1) ? 2 : 1) * HOUR_MS;

const read = (text: string): string => {
  const result = parseRecoveryTarget(text, NOW, offsetAt);
  if (!result.ok) return result.reason;
  return result.target.kind === 'time' ? formatRecoveryTargetTime(result.target) : result.target.kind;
};

describe('recovery targets', () => {
  it.each([
    ['2026-12-17T15:04:05Z', '2026-12-17 15:04:05.000000+00'],
    ['2026-12-17 15:04:05.123456+05:30', '2026-12-17 09:34:05.123456+00'],
    ['2026-12-17 15:04:05.000001-0100', '2026-12-17 16:04:05.000001+00'],
    ['2026-12-17 15:04', '2026-12-17 14:04:00.000000+00'],
    ['2026-07-01 15:04:05', '2026-07-01 13:04:05.000000+00'],
    ['10m-ago', '2026-12-17 11:50:00.000000+00'],
    ['2 hours ago', '2026-12-17 10:00:00.000000+00'],
    ['1d-ago', '2026-12-16 12:00:00.000000+00'],
    ['latest', 'newest'],
    ['0/3000060', 'lsn'],
  ])('parses %s as %s', (text, expected) => {
    expect(read(text)).toBe(expected);
  });

  it('rejects a local time that is ambiguous or does not exist', () => {
    expect(read('2026-10-25 02:30:00')).toBe(
      'exists twice in local time, because daylight saving time ended: write 2026-10-25T00:30:00.000Z or 2026-10-25T01:30:00.000Z',
    );
    expect(read('2026-03-29 02:30:00')).toContain('does not exist in local time');
    expect(read('2026-10-25 01:30:00')).toBe('2026-10-24 23:30:00.000000+00');
    expect(read('2026-10-25 03:30:00')).toBe('2026-10-25 02:30:00.000000+00');
  });

  it.each([
    '',
    'yesterday',
    '10m',
    '2026-02-30 00:00:00',
    '2026-12-17 25:00:00',
    '2026-12-17 15:60:00',
    '15:04:05',
    '17/12/2026 15:04',
  ])('rejects %j', text => {
    expect(parseRecoveryTarget(text, NOW, offsetAt).ok).toBe(false);
  });

  it.each(['10m-ago', '2026-12-17 15:04:05.123456', 'latest', '0/3000060'])(
    'formats %j so that it parses to the same target later',
    text => {
      const parsed = parseRecoveryTarget(text, NOW, offsetAt) as { readonly target: RecoveryTarget };
      expect(parseRecoveryTarget(formatRecoveryTarget(parsed.target), NOW + HOUR_MS, () => 0)).toEqual(parsed);
    },
  );

  it('formats a time as PostgreSQL expects it', () => {
    const target: RecoveryTarget = { kind: 'time', atMs: Date.UTC(2026, 0, 2, 3, 4, 5, 6), microseconds: 7 };
    expect(formatRecoveryTargetTime(target)).toBe('2026-01-02 03:04:05.006007+00');
  });
});
