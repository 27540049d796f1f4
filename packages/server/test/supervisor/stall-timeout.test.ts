import { expect, test } from 'vitest';
import type { MemberStatus } from '../../src/api/types.ts';
import { StallTimeout } from '../../src/supervisor/stall-timeout.ts';
import { member } from '../support/status.ts';

const TIMEOUT_MS = 100;
const primary = member('n1', { role: 'primary', inCohort: false });
const away = { inCohort: false, role: 'none' } as const;

/**
 * Returns the index of the observation at which the timeout expires, or null. Observations are spaced just under the
 * timeout apart.
 */
function findStall(observations: readonly Partial<MemberStatus>[]): number | null {
  const stallTimeout = new StallTimeout(0, TIMEOUT_MS);
  const end = observations.findIndex((n2, i) =>
    stallTimeout.hasStalled({ members: [primary, member('n2', { ...away, ...n2 })] }, (i + 1) * (TIMEOUT_MS - 1)),
  );
  return end === -1 ? null : end;
}

const cloning = (bytes: number): Partial<MemberStatus> => ({ state: 'cloning', copied: { bytes, totalBytes: 1000 } });
const recovering = (file: string): Partial<MemberStatus> => ({ state: 'starting', replaying: file });

test('a clone, a recovery and a catching-up replica do not time out while they advance', () => {
  const progress = [
    { state: 'stopped' } as const,
    ...[1, 2, 3, 4, 5].map(cloning),
    recovering('0000000100000000000000FE'),
    recovering('0000000100000000000000FF'),
    recovering('000000010000000100000000'),
    ...[900, 500, 10].map(lagBytes => ({ state: 'running', role: 'replica', lagBytes }) as const),
  ];
  expect(findStall(progress)).toBeNull();
});

test('a member without progress times out', () => {
  expect(findStall([cloning(5), cloning(5), cloning(5)])).toBe(2);
  expect(findStall([{ state: 'starting' }, { state: 'starting' }, { state: 'starting' }])).toBe(2);
});

test('a crash loop and a replica that falls behind time out', () => {
  const crash = [recovering('000000010000000000000001'), { state: 'stopped' } as const];
  expect(findStall([...crash, ...crash, ...crash])).toBe(2);
  const behind = [10, 20, 30].map(lagBytes => ({ state: 'running', role: 'replica', lagBytes }) as const);
  expect(findStall(behind)).toBe(2);
});
