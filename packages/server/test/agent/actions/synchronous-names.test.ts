import { formatSynchronousStandbyNames } from '@understudy/core/failover';
import { expect, test } from 'vitest';
import { parseSynchronousStandbyNames } from '../../../src/agent/actions/synchronous-names.ts';

test('parses the names that decide produces', () => {
  expect(parseSynchronousStandbyNames(formatSynchronousStandbyNames({ cohort: [], acks: 0 }, 7))).toEqual({
    kind: 'none',
  });
  expect(parseSynchronousStandbyNames(formatSynchronousStandbyNames({ cohort: ['n2', 'n3'], acks: 1 }, 7))).toEqual({
    kind: 'quorum',
    acks: 1,
    names: ['n2_t7', 'n3_t7'],
  });
  expect(parseSynchronousStandbyNames('ANY 1 (understudy_nobody)')).toEqual({ kind: 'blocked' });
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
  expect(() => parseSynchronousStandbyNames(value)).toThrow(RangeError);
});
