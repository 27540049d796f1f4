// Classifies the requests that arrive in a transaction which the router has failed.
//
// PostgreSQL answers the COMMIT of a failed transaction with the tag ROLLBACK, and most drivers take that for success.
// On one server the application has seen the error before. The router's error may instead reach a request that the
// driver has sent by itself, so the router repeats the error until the transaction ends, and fails the COMMIT too.

import type { Statement } from '@understudy/core/sql';
import { type ClientRequest, hasValidStatementNames } from '../requests/client-request.ts';

export type FailedTransactionRequest =
  /** Begins with COMMIT or PREPARE TRANSACTION, whose failure ends the transaction. */
  | 'commit'
  /** Begins with that statement. */
  | 'rollback'
  | 'rollback-to'
  /** Only closes statements, or prepares the transaction's end (IsTransactionExitStmt in postgres.c). */
  | 'no-statement'
  /** An empty query, which drivers use as a ping. */
  | 'empty'
  /** DEALLOCATE, possibly inside a savepoint, as psqlODBC sends it. */
  | 'deallocate'
  | 'other';

export function classifyInFailedTransaction(request: ClientRequest): FailedTransactionRequest {
  const { statements, texts, runsUnknownSql } = request;
  const commands = (statements.length > 0 ? statements : texts.flatMap(text => text.parsed.statements)).map(getCommand);
  if (commands.includes('deallocate') && commands.every(each => DEALLOCATION_COMMANDS.has(each))) return 'deallocate';
  const [first] = commands;
  if (statements.length > 0) return isExitCommand(first) ? first : 'other';
  if (runsUnknownSql || !hasValidStatementNames(request) || !commands.every(isExitCommand)) return 'other';
  return commands.length < texts.length ? 'empty' : 'no-statement';
}

/**
 * Returns true if drivers send the request by themselves and ignore its error. Such an error must leave the transaction
 * status as it is: DBD::Pg and psqlODBC roll back a failed transaction unasked, and then commit what follows it.
 */
export const isErrorIgnored = (kind: FailedTransactionRequest): boolean =>
  kind === 'deallocate' || kind === 'empty' || kind === 'no-statement';

const DEALLOCATION_COMMANDS: ReadonlySet<string> = new Set(['savepoint', 'deallocate', 'release']);

const isExitCommand = (command?: string): command is 'commit' | 'rollback' | 'rollback-to' =>
  command === 'commit' || command === 'rollback' || command === 'rollback-to';

function getCommand(statement: Statement): string {
  if (statement.kind === 'session') return statement.effect.kind;
  if (statement.kind !== 'transaction') return statement.kind;
  return statement.control.kind === 'prepare-transaction' ? 'commit' : statement.control.kind;
}
