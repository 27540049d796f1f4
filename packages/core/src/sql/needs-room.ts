// Identifies the queries that the router rejects while the primary's disk is full.

import type { ReasonCode } from './reasons.ts';
import type { Unit } from './statement.ts';

const ADDS_ROWS: ReadonlySet<ReasonCode> = new Set(['insert', 'update', 'merge', 'writing-cte', 'select-into', 'copy-in']);

/** Returns true if the query's text shows that it adds rows or row versions. Statements that free space (DELETE, TRUNCATE, DROP, VACUUM) return false. */
export function needsRoom({ statements }: Unit): boolean {
  return statements.some(({ reason }) => ADDS_ROWS.has(reason.code));
}
