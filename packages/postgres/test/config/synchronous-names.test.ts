import { formatSynchronousStandbyNames } from '@understudy/core/failover';
import { describe, expect, test } from 'vitest';
import {
  haveWalSendersLoadedStandbyNames,
  renderSynchronousStandbyNames,
  toSynchronousStandbyNames,
} from '../../src/config/synchronous-names.ts';

describe('renderSynchronousNames', () => {
  test('renders each kind', () => {
    expect(renderSynchronousStandbyNames({ kind: 'blocked' })).toBe('ANY 1 (understudy_nobody)');
    expect(renderSynchronousStandbyNames({ kind: 'none' })).toBe('');
    expect(renderSynchronousStandbyNames({ kind: 'quorum', acks: 2, names: ['n2_t7', 'n3_t7', 'n4_t7'] })).toBe(
      'ANY 2 (n2_t7, n3_t7, n4_t7)',
    );
  });

  test('rejects values that PostgreSQL would interpret differently', () => {
    expect(() => renderSynchronousStandbyNames({ kind: 'quorum', acks: 2, names: ['n2_t7'] })).toThrow(RangeError);
    expect(() => renderSynchronousStandbyNames({ kind: 'quorum', acks: 0, names: ['n2_t7'] })).toThrow(RangeError);
    expect(() => renderSynchronousStandbyNames({ kind: 'quorum', acks: 1, names: ['*'] })).toThrow(RangeError);
    expect(() => renderSynchronousStandbyNames({ kind: 'quorum', acks: 1, names: ['n2, n3'] })).toThrow(RangeError);
  });
});

describe('haveWalSendersReloaded', () => {
  const sender = (applicationName: string, syncPriority: number, state = 'streaming') => ({
    applicationName,
    syncPriority,
    state,
  });

  test('requires every streaming walsender to have loaded the names', () => {
    const names = 'ANY 1 (n2_t7)';
    expect(haveWalSendersLoadedStandbyNames(names, [sender('n2_t7', 1), sender('n3_t6', 0)])).toBe(true);
    expect(haveWalSendersLoadedStandbyNames(names, [sender('n2_t7', 0)])).toBe(false);
    expect(haveWalSendersLoadedStandbyNames(names, [sender('n3_t6', 1)])).toBe(false);
    expect(haveWalSendersLoadedStandbyNames(names, [sender('understudy_clone', 1, 'backup')])).toBe(true);
    expect(haveWalSendersLoadedStandbyNames('', [sender('n2_t7', 1)])).toBe(false);
  });

  test('is false for a value that Understudy did not write', () => {
    expect(haveWalSendersLoadedStandbyNames('*', [])).toBe(false);
  });
});

test('parses the names that decide produces', () => {
  expect(toSynchronousStandbyNames(formatSynchronousStandbyNames({ cohort: [], acks: 0 }, 7))).toEqual({
    kind: 'none',
  });
  expect(toSynchronousStandbyNames(formatSynchronousStandbyNames({ cohort: ['n2', 'n3'], acks: 1 }, 7))).toEqual({
    kind: 'quorum',
    acks: 1,
    names: ['n2_t7', 'n3_t7'],
  });
  expect(toSynchronousStandbyNames('ANY 1 (understudy_nobody)')).toEqual({ kind: 'blocked' });
});

test.each([
  '*',
  'n2_t7',
  'FIRST 1 (n2_t7)',
  'ANY (n2_t7)',
  'ANY 1 ()',
  'ANY 1 (n2_t7',
  'ANY 1 (N2)',
  "ANY 1 (n2'; drop table t)",
  ' ',
])('refuses %j', value => {
  expect(() => toSynchronousStandbyNames(value)).toThrow(RangeError);
});
