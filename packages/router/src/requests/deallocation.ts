// Follows the SQL command DEALLOCATE, which can also drop statements that a client has prepared with a Parse message.

import type { StatementCacheEntry } from '@understudy/sql';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import { type ClientRequest, containsDeallocateAll, isDeallocateAllEffect } from './client-request.ts';
import { withDeallocateSql } from './empty-statement.ts';
import type { PreparedStatementNames, StatementNameChange } from './statement-names.ts';

/**
 * Returns the statement name if the text is a single `DEALLOCATE name`, and null otherwise. The name must be
 * translated, because the statement may have a different name on the backend.
 */
export function getDeallocatedName({ parsed }: StatementCacheEntry): string | null {
  const effect = parsed.statements.length === 1 ? parsed.effects[0] : undefined;
  return effect?.kind === 'deallocate' ? effect.name : null;
}

/**
 * Returns the statement name if the text has one `DEALLOCATE name`, and otherwise only SAVEPOINT and RELEASE. psqlODBC
 * sends this in a transaction, so that an error would not abort it.
 */
export function getNameDeallocatedByQuery({ parsed: { statements, effects } }: StatementCacheEntry): string | null {
  const [effect] = effects;
  if (effect?.kind !== 'deallocate') return null;
  const savepointCommands = statements.filter(
    statement => statement.kind === 'transaction' && ['savepoint', 'release'].includes(statement.control.kind),
  );
  return savepointCommands.length === statements.length - 1 ? effect.name : null;
}

/**
 * Returns the prepared DEALLOCATE as it must run now. The text that a backend needs depends on whether the name belongs
 * to a protocol-level statement (`target`), and that may have changed since the Parse.
 */
export function retargetDeallocate(
  statement: ClientPreparedStatement,
  target: ClientPreparedStatement | null,
): ClientPreparedStatement {
  if ((target === null) === (statement.deallocates === null)) return statement;
  const text = target === null ? statement.text : withDeallocateSql(statement.text);
  return { ...statement, text, backendStatement: null, deallocates: target };
}

/** Removes the names of the prepared statements that `sql` deallocates when it is executed. */
export function applyDeallocations(
  names: PreparedStatementNames,
  sql: StatementCacheEntry,
  target: ClientPreparedStatement | null,
  request: ClientRequest,
): StatementNameChange | null {
  if (target === null && !containsDeallocateAll(sql)) return null;
  const change = target === null ? names.removeAll(request) : names.remove([target.clientName], request);
  const deallocateIndex = sql.parsed.statements.findIndex(
    statement => statement.kind === 'session' && (target !== null || isDeallocateAllEffect(statement.effect)),
  );
  return {
    reportOutcome: (ok, completedCount) => change.reportOutcome(ok || completedCount > deallocateIndex, completedCount),
  };
}
