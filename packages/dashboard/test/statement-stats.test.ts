import { expect, test } from 'vitest';
import type { RoutedStatement } from '../../server/src/api/types.ts';
import {
  aggregateStatements,
  filterStatementStats,
  type StatementStats,
  sortStatementStats,
} from '../src/model/statement-stats.ts';

const routed = (text: string, member: string, runMs: number): RoutedStatement => ({
  text,
  member,
  runMs,
  kind: 'read',
  reason: `${member} is fresh`,
  waitMs: 0,
  endedAtMs: 0,
});

test('statements with the same text are aggregated with their members and durations', () => {
  const first = aggregateStatements(new Map(), {
    atMs: 0,
    seen: 2,
    statements: [routed('select $1', 'n3', 2), routed('select $1', 'n2', 4)],
  });
  expect([...first.values()]).toEqual([
    {
      text: 'select $1',
      kind: 'read',
      count: 2,
      sumMs: 6,
      maxMs: 4,
      members: ['n2', 'n3'],
      reasons: { n2: 'n2 is fresh', n3: 'n3 is fresh' },
    },
  ]);
});

test('counts are extrapolated from the sample', () => {
  const shapes = aggregateStatements(new Map(), {
    atMs: 0,
    seen: 100,
    statements: [routed('a', 'n2', 1), routed('b', 'n2', 3)],
  });
  expect(shapes.get('a')).toMatchObject({ count: 50, sumMs: 50 });
});

test('statistics are sorted by mean duration or by count', () => {
  const shape = (text: string, count: number, sumMs: number): StatementStats => ({
    text,
    kind: 'read',
    count,
    sumMs,
    maxMs: sumMs,
    members: [],
    reasons: {},
  });
  const shapes = [shape('often', 100, 100), shape('slow', 2, 80)];
  expect(sortStatementStats(shapes, 'slowest')[0]?.text).toBe('slow');
  expect(sortStatementStats(shapes, 'busiest')[0]?.text).toBe('often');
});

test('finds a statement by the reason for its server, as the list of single statements does', () => {
  const reasons = { n2: 'a fresh replica' };
  const stats = [{ text: 'select 1', kind: 'read', count: 1, sumMs: 1, maxMs: 1, members: ['n2'], reasons }] as const;
  expect(filterStatementStats(stats, { kind: 'all', text: 'n2 fresh' })).toEqual(stats);
  expect(filterStatementStats(stats, { kind: 'all', text: 'n3' })).toEqual([]);
});
