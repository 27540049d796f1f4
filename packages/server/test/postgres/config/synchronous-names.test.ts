import { describe, expect, test } from 'vitest';
import {
  haveWalSendersLoadedStandbyNames,
  parseSynchronousStandbyNames,
  renderSynchronousStandbyNames,
} from '../../../src/postgres/config/synchronous-names.ts';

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

test('parses values that Understudy wrote, and returns null for others', () => {
  expect(parseSynchronousStandbyNames('ANY 1 (n2_t7, n3_t7)')).toEqual(['n2_t7', 'n3_t7']);
  expect(parseSynchronousStandbyNames('')).toEqual([]);
  expect(parseSynchronousStandbyNames('*')).toBeNull();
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
