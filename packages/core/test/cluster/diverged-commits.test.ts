import { expect, test } from 'vitest';
import { describeDivergedCommits, type TermRecord } from '../../src/cluster/index.ts';

function record(timeline: number, primary: string, isLossless: boolean): TermRecord {
  const times = { detectMs: 0, raisedAtMs: 0, electedAtMs: 0, promotedAtMs: 0, establishedAtMs: 0 };
  return { term: timeline, timeline, primary, trigger: 'primary-lost', reason: '', isLossless, lostBytes: 0, ...times };
}

test.each([
  [1, /may include/],
  [2, /may include/],
  [3, /^No client/],
  [4, /may include/],
])('diverged WAL of timeline %i is harmless only if all later failovers are known to be lossless', (timeline, text) => {
  const history = [record(2, 'n1', true), record(3, 'n2', false), record(4, 'n3', true)];
  expect(describeDivergedCommits({ history }, timeline)).toMatch(text);
});
