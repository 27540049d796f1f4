import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { endOfLastRecord, formatLsn, lagBytes, maxLsn, minLsn, parseLsn } from '../../src/cluster/index.ts';

const anyLsn = fc.bigInt({ min: 0n, max: 2n ** 64n - 1n });

test('parses and formats LSNs as PostgreSQL does', () => {
  expect(parseLsn('0/3000060')).toBe(0x3000060n);
  expect(parseLsn('16/B374D848')).toBe(0x16_b374d848n);
  expect(parseLsn('ffffffff/FFFFFFFF')).toBe(2n ** 64n - 1n);
  expect(formatLsn(0n)).toBe('0/0');
  expect(formatLsn(0x16_b374d848n)).toBe('16/B374D848');
  expect(formatLsn(0x1_00000000n)).toBe('1/0');
});

test('every LSN round-trips through its text form', async () => {
  await fc.assert(
    fc.property(anyLsn, lsn => {
      expect(parseLsn(formatLsn(lsn))).toBe(lsn);
    }),
    { seed: 1 },
  );
});

test.each([
  '',
  '0',
  '0/',
  '/0',
  '0/0/0',
  ' 0/0',
  '0/0 ',
  '0/g',
  '123456789/0',
  '0/123456789',
  '-1/0',
  '0x1/0',
  '0/0\n',
])('rejects %j', text => {
  expect(() => parseLsn(text)).toThrow(RangeError);
});

test('minLsn, maxLsn and lagBytes agree with numeric order', async () => {
  await fc.assert(
    fc.property(anyLsn, anyLsn, (a, b) => {
      expect([minLsn(a, b), maxLsn(a, b)]).toEqual(a < b ? [a, b] : [b, a]);
      expect(lagBytes(a, b)).toBe(a > b ? Number(a - b) : 0);
    }),
    { seed: 2 },
  );
});

test.each([
  ['0/3000060', '0/3000060'],
  // Just past the header of an ordinary page, and of a segment's first page.
  ['0/3002018', '0/3002000'],
  ['0/4000028', '0/4000000'],
  // A record ends at this position.
  ['0/3002019', '0/3002019'],
])('with insert LSN %s, the last record ends at %s', (insert, end) =>
  expect(endOfLastRecord(parseLsn(insert))).toBe(parseLsn(end)),
);
