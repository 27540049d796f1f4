import { expect, test } from 'vitest';
import type { MemberStatus } from '../../src/api/types.ts';
import { createClusterStalledError, StallTimeout } from '../../src/supervisor/stall-timeout.ts';
import { member, status } from '../support/status.ts';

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

test('a member that keeps failing ends the wait sooner, and the error has its cause', () => {
  const failing = status({
    members: [primary, member('n2', { ...away, state: 'stopped', failure: 'no such file' })],
    alarms: [{ member: 'n2', code: 'repair-failed', message: '' }],
  });
  const stallTimeout = new StallTimeout(0);
  expect([0, 20_000, 40_000].map(nowMs => stallTimeout.hasStalled(failing, nowMs))).toEqual([false, false, true]);
  const retrying = { ...failing, members: [primary, { ...failing.members[1]!, ...cloning(0) }] };
  expect([50_000, 90_000].map(nowMs => stallTimeout.hasStalled(retrying, nowMs))).toEqual([false, false]);
  expect(createClusterStalledError(failing, 40_000).message).toContain('n2 keeps failing: no such file.');
});
