import { expect, test } from 'vitest';
import { diffInterruptedWorkCounts, formatInterruptedWorkCounts } from '../../src/stats/interrupted-work.ts';

test('reports only the counts that have increased', () => {
  expect(diffInterruptedWorkCounts({ lost: 3, differs: 1 }, { lost: 5, differs: 1, 'carried-over': 2 })).toEqual({
    lost: 2,
    'carried-over': 2,
  });
  expect(diffInterruptedWorkCounts({ lost: 5 }, { lost: 5 })).toEqual({});
});

test('lists the worst outcome first', () => {
  expect(formatInterruptedWorkCounts({ 'given-up': 1, 'carried-over': 12 })).toBe(
    'Client work that the change of the primary interrupted: 1 transaction had to be rolled back, with an error to the client; 12 open transactions continued on the new primary without an error.',
  );
});
