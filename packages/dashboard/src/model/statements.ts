// Keeps and filters the list of recently routed statements.

import type { RoutedStatement, StatementSample } from '../../../server/src/api/types.ts';

/** A statement in the live list. */
export interface StatementListItem extends RoutedStatement {
  /** A unique, increasing key for rendering. */
  readonly key: number;
  readonly atMs: number;
}

export interface StatementFilter {
  readonly kind: 'all' | RoutedStatement['kind'];
  readonly text: string;
}

/** Number of statements kept for filtering. A busy router fills the list within seconds. */
const MAX_STATEMENTS = 400;

/** Adds a sample's statements to the list, which is ordered newest first. */
export function prependStatements(
  existing: readonly StatementListItem[],
  { atMs, statements }: StatementSample,
): readonly StatementListItem[] {
  const nextKey = (existing[0]?.key ?? 0) + 1;
  const incoming = statements.map((statement, i) => ({ ...statement, key: nextKey + i, atMs }));
  return [...incoming.reverse(), ...existing].slice(0, MAX_STATEMENTS);
}

/**
 * Returns the matching statements. Every word of the filter must occur in a statement's text, member or routing reason.
 */
export function filterStatements(
  statements: readonly StatementListItem[],
  filter: StatementFilter,
): readonly StatementListItem[] {
  return statements.filter(({ kind, text, member, reason }) =>
    matchesStatementFilter(filter, kind, `${text} ${member} ${reason}`),
  );
}

export function matchesStatementFilter(
  { kind, text }: StatementFilter,
  statementKind: RoutedStatement['kind'],
  searchText: string,
): boolean {
  if (kind !== 'all' && kind !== statementKind) return false;
  const haystack = searchText.toLowerCase();
  return text
    .toLowerCase()
    .split(/\s+/)
    .every(word => haystack.includes(word));
}
