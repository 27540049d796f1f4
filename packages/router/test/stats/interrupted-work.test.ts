import { expect, test } from 'vitest';
import { diffInterruptedWorkCounts, formatInterruptedWorkCounts } from '../../src/stats/interrupted-work.ts';

test('reports only the counts that have increased', () => {
  expect(diffInterruptedWorkCounts({ lost: 3, differs: 1 }, { lost: 5, differs: 1, 'carried-over': 2 })).toEqual({
    lost: 2,
    'carried-over': 2,
  });
  expect(diffInterruptedWorkCounts({ lost: 5 }, { lost: 5 })).toEqual({});
});

test('lists recovered work first', () => {
  expect(formatInterruptedWorkCounts({ 'given-up': 1, 'carried-over': 12 })).toBe(
    'What became of interrupted work since the last change of the primary: open transactions that went on elsewhere: 12; transactions that had to end, since they could not be done again: 1.',
  );
});
