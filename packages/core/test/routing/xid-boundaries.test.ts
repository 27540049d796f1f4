import { expect, test } from 'vitest';
import { lookFor, XidBoundaries } from '../../src/routing/index.ts';
import { topologyOf } from './succession.ts';

test('what counts for a commit is the first failover after it, however many there were', () => {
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

test('nothing is said of a timeline that is no part of the history, is the present one, or whose end nobody saw', () => {
  const boundaries = new XidBoundaries();
  boundaries.note(topologyOf([1, 2], '700'));
  // Timeline 2 was given up: the next primary went on from the end of the first.
  const next = topologyOf([1, 3]);
  boundaries.note(next);
  expect([1, 2, 3].map(timeline => boundaries.judge('699', timeline, next))).toEqual(['unknown', 'unknown', 'unknown']);
});

test('a restart of the primary between a commit and a failover counts first', () => {
  const boundaries = new XidBoundaries();
  boundaries.note({ ...topologyOf([1]), restart: { before: 20, xidBoundary: '600' } });
  const next = topologyOf([1, 2], '700');
  boundaries.note(next);
  const look = (id: string, startedAtMs: number) =>
    lookFor({ id, term: 1, timeline: 1, life: { startedAtMs, countingSinceMs: 0 } }, next, boundaries).kind;
  expect([look('599', 20), look('600', 20)]).toEqual(['ask', 'rolled-back']);
  // Of the life after the restart, and of one whose end nobody saw.
  expect([look('600', 30), look('599', 10)]).toEqual(['ask', 'unknown']);
});

test('after a restart whose boundary nobody knows, the next primary is not believed that a commit is there', () => {
  const boundaries = new XidBoundaries();
  boundaries.note({ ...topologyOf([1]), startedAtMs: 30 });
  const next = topologyOf([1, 2], '700');
  boundaries.note(next);
  const look = (id: string, startedAtMs: number) =>
    lookFor({ id, term: 1, timeline: 1, life: { startedAtMs, countingSinceMs: 0 } }, next, boundaries).kind;
  expect([look('600', 20), look('700', 20), look('600', 30)]).toEqual(['unknown', 'rolled-back', 'ask']);
});
