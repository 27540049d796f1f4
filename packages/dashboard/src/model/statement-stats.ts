// Aggregates sampled statements by their normalized text, similar to pg_stat_statements.

import type { RoutedStatement, StatementSample } from '../../../server/src/api/types.ts';
import { matchesStatementFilter, type StatementFilter } from './statements.ts';

/** Statistics for all statements with the same text, ignoring literals, since the user started watching. */
export interface StatementStats {
  readonly text: string;
  readonly kind: RoutedStatement['kind'];
  /** The estimated number of executions, extrapolated from the samples. */
  readonly count: number;
  readonly sumMs: number;
  readonly maxMs: number;
  /** The members that ran the statement. */
  readonly members: readonly string[];
  /** For each member in `members`, the reason why the statement was last routed to that member. */
  readonly reasons: Readonly<Record<string, string>>;
}

export type StatementStatsOrder = 'slowest' | 'busiest';

/** The maximum number of statement texts to keep. Beyond this limit, the least frequent ones are dropped. */
const MAX_ENTRIES = 500;

/**
 * Returns the statistics with a sample (a batch of routed statements) added. A busy router samples only some of the
 * statements it routes, so each sampled statement is weighted by the ratio of routed to sampled statements.
 */
export function aggregateStatements(
  previous: ReadonlyMap<string, StatementStats>,
  { statements, seen }: StatementSample,
): ReadonlyMap<string, StatementStats> {
  const stats = new Map(previous);
  const weight = statements.length === 0 ? 0 : Math.max(1, seen / statements.length);
  for (const { text, kind, member, reason, runMs } of statements) {
    const { count = 0, sumMs = 0, maxMs = 0, members = [], reasons } = stats.get(text) ?? {};
    stats.set(text, {
      text,
      kind,
      count: count + weight,
      sumMs: sumMs + runMs * weight,
      maxMs: Math.max(maxMs, runMs),
      members: members.includes(member) ? members : [...members, member].sort(),
      reasons: { ...reasons, [member]: reason },
    });
  }
  if (stats.size <= MAX_ENTRIES) return stats;
  return new Map([...stats].sort(([, a], [, b]) => b.count - a.count).slice(0, MAX_ENTRIES));
}

/** Sorts in descending order of mean duration (`slowest`) or count (`busiest`). */
export function sortStatementStats(
  stats: Iterable<StatementStats>,
  order: StatementStatsOrder,
): readonly StatementStats[] {
  const measure = ({ count, sumMs }: StatementStats): number => (order === 'slowest' ? sumMs / count : count);
  return [...stats].sort((a, b) => measure(b) - measure(a));
}

/** Searches the same fields as `filterStatements`. */
export function filterStatementStats(
  stats: readonly StatementStats[],
  filter: StatementFilter,
): readonly StatementStats[] {
  return stats.filter(({ kind, text, reasons }) =>
    matchesStatementFilter(filter, kind, [text, ...Object.entries(reasons).flat()].join(' ')),
  );
}
