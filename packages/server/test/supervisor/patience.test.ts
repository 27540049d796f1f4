import { expect, test } from 'vitest';
import type { MemberStatus } from '../../src/api/types.ts';
import { Patience } from '../../src/supervisor/patience.ts';
import { member } from '../support/status.ts';

const LIMIT_MS = 100;
const primary = member('n1', { role: 'primary', inCohort: false });
const away = { inCohort: false, role: 'none' } as const;

/** Returns the index of the observation at which the timeout expires, or null. Observations are spaced just under the timeout apart. */
function endOf(looks: readonly Partial<MemberStatus>[]): number | null {
  const patience = new Patience(0, LIMIT_MS);
  const end = looks.findIndex((n2, i) =>
    patience.isOver({ members: [primary, member('n2', { ...away, ...n2 })] }, (i + 1) * (LIMIT_MS - 1)),
  );
  return end === -1 ? null : end;
}

const cloning = (bytes: number): Partial<MemberStatus> => ({ state: 'cloning', copied: { bytes, totalBytes: 1000 } });
const recovering = (file: string): Partial<MemberStatus> => ({ state: 'starting', replaying: file });

test('a clone, a recovery and a catching-up replica do not time out while they advance', () => {
  const way = [
    { state: 'stopped' } as const,
    ...[1, 2, 3, 4, 5].map(cloning),
    recovering('0000000100000000000000FE'),
    recovering('0000000100000000000000FF'),
    recovering('000000010000000100000000'),
    ...[900, 500, 10].map(lagBytes => ({ state: 'running', role: 'replica', lagBytes }) as const),
  ];
  expect(endOf(way)).toBeNull();
});

test('a member without progress times out', () => {
  expect(endOf([cloning(5), cloning(5), cloning(5)])).toBe(2);
  expect(endOf([{ state: 'starting' }, { state: 'starting' }, { state: 'starting' }])).toBe(2);
});

test('a crash loop and a replica that falls behind time out', () => {
  const crash = [recovering('000000010000000000000001'), { state: 'stopped' } as const];
  expect(endOf([...crash, ...crash, ...crash])).toBe(2);
  const behind = [10, 20, 30].map(lagBytes => ({ state: 'running', role: 'replica', lagBytes }) as const);
  expect(endOf(behind)).toBe(2);
});
