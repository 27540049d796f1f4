// Identifies the queries that the router rejects while the primary's disk is full.

import type { ParsedQuery } from './parsed-query.ts';
import type { ClassificationReasonCode } from './reasons.ts';

const ROW_ADDING_REASONS: ReadonlySet<ClassificationReasonCode> = new Set([
  'insert',
  'update',
  'merge',
  'writing-cte',
  'select-into',
  'copy-in',
]);

/**
 * Returns true if the query's text shows that the query adds rows or row versions. Returns false for statements that
 * free space (DELETE, TRUNCATE, DROP, VACUUM).
 */
export function needsDiskSpace({ statements }: ParsedQuery): boolean {
  return statements.some(({ reason }) => ROW_ADDING_REASONS.has(reason.code));
}
