import { expect, test } from 'vitest';
import { lookFor, XidBoundaries } from '../../src/routing/index.ts';
import { topologyOf } from './succession.ts';

test('a commit is classified by the boundary of the first failover after it', () => {
  const boundaries = new XidBoundaries();
  boundaries.note(topologyOf([1, 2], '700'));
  const third = topologyOf([1, 2, 3], '900');
  boundaries.note(third);
  const judge = (id: string) => [1, 2].map(timeline => boundaries.judge(id, timeline, third));
  expect(['699', '700', '899', '900'].map(judge)).toEqual([
    ['ask', 'ask'],
    ['gone', 'ask'],
    ['gone', 'ask'],
    ['gone', 'gone'],
  ]);
});

test('the result is unknown for an abandoned timeline, the current one, or one without a recorded boundary', () => {
  const boundaries = new XidBoundaries();
  boundaries.note(topologyOf([1, 2], '700'));
  // Timeline 2 was abandoned: the next primary forked from the end of timeline 1.
  const next = topologyOf([1, 3]);
  boundaries.note(next);
  expect([1, 2, 3].map(timeline => boundaries.judge('699', timeline, next))).toEqual(['unknown', 'unknown', 'unknown']);
});

test('a restart between a commit and a failover takes precedence over the failover', () => {
  const boundaries = new XidBoundaries();
  boundaries.note({ ...topologyOf([1]), restart: { before: 20, xidBoundary: '600' } });
  const next = topologyOf([1, 2], '700');
  boundaries.note(next);
  const look = (id: string, startedAtMs: number) =>
    lookFor({ id, term: 1, timeline: 1, life: { startedAtMs, countingSinceMs: 0 } }, next, boundaries).kind;
  expect([look('599', 20), look('600', 20)]).toEqual(['ask', 'rolled-back']);
  // A commit sent after the restart, and one sent before an earlier, unrecorded restart.
  expect([look('600', 30), look('599', 10)]).toEqual(['ask', 'unknown']);
});

test('after a restart without a boundary, the status from the next primary is not trusted', () => {
  const boundaries = new XidBoundaries();
  boundaries.note({ ...topologyOf([1]), startedAtMs: 30 });
  const next = topologyOf([1, 2], '700');
  boundaries.note(next);
  const look = (id: string, startedAtMs: number) =>
    lookFor({ id, term: 1, timeline: 1, life: { startedAtMs, countingSinceMs: 0 } }, next, boundaries).kind;
  expect([look('600', 20), look('700', 20), look('600', 30)]).toEqual(['unknown', 'rolled-back', 'ask']);
});
