// Keeps and filters the list of recently routed statements.

import type { RoutedStatement, StatementSample } from '../../../server/src/api/types.ts';

/** A statement in the live list. */
export interface ShownStatement extends RoutedStatement {
  /** A unique, increasing key for rendering. */
  readonly key: number;
  readonly atMs: number;
}

export interface StatementFilter {
  readonly kind: 'all' | RoutedStatement['kind'];
  readonly text: string;
}

/** Number of statements kept for filtering. A busy router fills this within seconds. */
const KEPT_MAX = 400;

/** Adds a sample's statements to the list, which is ordered newest first. */
export function withStatements(kept: readonly ShownStatement[], { atMs, statements }: StatementSample): readonly ShownStatement[] {
  const next = (kept[0]?.key ?? 0) + 1;
  const news = statements.map((statement, i) => ({ ...statement, key: next + i, atMs }));
  return [...news.reverse(), ...kept].slice(0, KEPT_MAX);
}

/** Every word of the filter must occur in the statement's text, member or reason. */
export function filterStatements(statements: readonly ShownStatement[], filter: StatementFilter): readonly ShownStatement[] {
  return statements.filter(({ kind, text, member, reason }) => fits(filter, kind, `${text} ${member} ${reason}`));
}

export function fits({ kind, text }: StatementFilter, found: RoutedStatement['kind'], words: string): boolean {
  if (kind !== 'all' && kind !== found) return false;
  const haystack = words.toLowerCase();
  return text
    .toLowerCase()
    .split(/\s+/)
    .every(word => haystack.includes(word));
}
