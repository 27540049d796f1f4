import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  formatCascadingApplicationName,
  formatReplicaApplicationName,
  isMemberId,
  parseAnyApplicationName,
  parseReplicaApplicationName,
} from '../../src/cluster/index.ts';

const memberId = fc.stringMatching(/^[a-z][a-z0-9]{0,15}$/);

test('a stream name encodes the member and the term', async () => {
  expect(formatReplicaApplicationName('n2', 7)).toBe('n2_t7');
  await fc.assert(
    fc.property(memberId, fc.nat({ max: 999_999_999_999_999 }), (id, term) => {
      const name = formatReplicaApplicationName(id, term);
      expect(parseReplicaApplicationName(name)).toEqual({ id, term });
      // PostgreSQL truncates application_name to 63 bytes, so a longer name would never match.
      expect(name.length).toBeLessThanOrEqual(63);
    }),
    { seed: 3 },
  );
});

test('a cascade name also encodes the upstream, and does not parse as a stream name', async () => {
  await fc.assert(
    fc.property(memberId, fc.nat({ max: 999_999_999_999_999 }), memberId, (id, term, upstream) => {
      const name = formatCascadingApplicationName(id, term, upstream);
      expect(parseAnyApplicationName(name)).toEqual({ id, term, upstream: { member: upstream } });
      expect(parseAnyApplicationName(formatReplicaApplicationName(id, term))).toEqual({ id, term, upstream: null });
      expect(parseReplicaApplicationName(name)).toBeNull();
      expect(name.length).toBeLessThanOrEqual(63);
    }),
    { seed: 3 },
  );
  expect(parseAnyApplicationName('n4_t7_from_')).toBeNull();
});

test.each([
  '',
  'n2',
  'n2_t',
  '_t7',
  'N2_t7',
  '2n_t7',
  'n2_t7 ',
  'n2_t-7',
  'n2_tx',
  'pg_basebackup',
  'n2_t7_t8',
  'n_2_t7',
])('%j is not a stream name', name => {
  expect(parseReplicaApplicationName(name)).toBeNull();
});

test.each([
  ['n1', true],
  ['a234567890123456', true],
  ['a2345678901234567', false],
  ['', false],
  ['1n', false],
  ['N1', false],
  ['n-1', false],
  ['n_1', false],
])('%j is a valid member ID: %s', (text, is) => {
  expect(isMemberId(text)).toBe(is);
});
