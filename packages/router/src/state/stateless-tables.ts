// Remembers the temporary tables that the open transaction has created without any code that has side effects. The
// catalog never lists a temporary table, so each use of one would otherwise need an audit of the whole session.

import { mayChangeCatalog, type Statement } from '@understudy/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { InFlightRequest } from './in-flight-request.ts';

/** The use of further tables is audited. */
export const MAX_STATELESS_TABLES = 100;

/** Updates the names after a request has completed on the primary. `status` is the transaction status afterwards. */
export function updateStatelessTables(
  names: Set<string>,
  { request, failed }: InFlightRequest,
  status: TransactionStatus,
  hadTemporaryObjects: boolean,
): void {
  if (failed || status === 'I' || request.statements.some(mayRedefineTable)) return names.clear();
  // A definition may take code from another temporary object, through its type or a name that the object hides.
  if (hadTemporaryObjects && names.size === 0) return;
  for (const effect of request.effects)
    if (effect.kind === 'temporary-object' && effect.statelessTable && names.size < MAX_STATELESS_TABLES)
      names.add(effect.statelessTable);
}

/** Returns true if a name may mean another definition after the statement. A new table may be a partition. */
export function mayRedefineTable(statement: Statement): boolean {
  if (statement.kind !== 'session') return statement.kind === 'transaction' || mayChangeCatalog(statement);
  return statement.effect.kind === 'temporary-object' && statement.effect.statelessTable === undefined;
}
