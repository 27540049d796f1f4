import { expect, test } from 'vitest';
import { diffInterruptedWorkCounts, formatInterruptedWorkCounts } from '../../src/stats/interrupted-work.ts';

test('reports only the counts that have increased', () => {
  expect(diffInterruptedWorkCounts({ lost: 3, differs: 1 }, { lost: 5, differs: 1, 'carried-over': 2 })).toEqual({
    lost: 2,
    'carried-over': 2,
  });
  expect(diffInterruptedWorkCounts({ lost: 5 }, { lost: 5 })).toEqual({});
});

test('groups the outcomes by what an operator has to do, the worst first', () => {
  expect(formatInterruptedWorkCounts({ 'carried-over': 12, 'given-up': 1, 'commit-unknown': 2 })).toMatch(
    /\. Check the data: 2 transactions [^.]*\. Clients got an error[^.]*: 1 transaction [^.]*\. Clients noticed only a delay: 12 open [^.]*\.$/,
  );
});

test('G14: a failed statement is reported before the work that was only delayed', () => {
  expect(formatInterruptedWorkCounts({ 'carried-over': 1, failed: 1 })).toMatch(
    /Clients got an error[^.]*: 1 statement [^.]*\. Clients noticed only a delay/,
  );
});
