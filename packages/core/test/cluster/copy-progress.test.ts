import { expect, it } from 'vitest';
import { formatCopyProgress, validatePostgresSetting } from '../../src/cluster/index.ts';

const MB = 1024 ** 2;

it.each([
  [500 * MB, 1000, '100 MB of 500 MB'],
  [500 * MB, 10_000, '100 MB of 500 MB, 10 MB/s, 40 s left'],
  [90 * MB, 10_000, '100 MB of 90 MB, 10 MB/s'],
  [null, 10_000, '100 MB, 10 MB/s'],
])('formats 100 MB of %s bytes after %i ms', (bytesTotal, elapsedMs, expected) => {
  expect(formatCopyProgress({ bytesDone: 100 * MB, bytesTotal, elapsedMs })).toBe(expected);
});

it('accepts only the rates that PostgreSQL can apply', () => {
  const rates = ['0', '31kB', '32kB', '1GB', '2GB', '50', 'fast'];
  expect(rates.filter(rate => !validatePostgresSetting('understudy.max_copy_rate', rate))).toEqual([
    '0',
    '32kB',
    '1GB',
  ]);
});
