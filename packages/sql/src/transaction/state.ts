// Predicts how a group of statements affects the transaction: whether the group writes, whether it may commit, and what
// the transaction status is afterwards. The router uses these predictions to decide what to do when a connection is
// lost.

import type { QueryDestination, Statement } from '../statement/parsed-query.ts';

/** The transaction status of a ReadyForQuery message: idle, in a transaction, or in a failed transaction. */
export type ReadyForQueryStatus = 'I' | 'T' | 'E';

/** Statements that run together. `destination` is the kind of server that the group as a whole needs. */
export interface StatementGroup {
  readonly statements: readonly Statement[];
  readonly destination: QueryDestination;
}

/**
 * Returns true if any statement may change data. Only session commands, transaction control and reads that are known
 * not to write are considered safe.
 */
export function statementsMayWrite({ statements, destination }: StatementGroup): boolean {
  return destination !== 'replica' && statements.some(statementMayWrite);
}

const statementMayWrite = ({ facts }: Statement): boolean => facts.has('may-write');

/**
 * Returns true if running the group may commit a write. If the connection is lost after such a group was sent, the
 * outcome is unknown.
 */
export function statementsMayCommitWrite(
  group: StatementGroup,
  initialStatus: ReadyForQueryStatus,
  hasAlreadyWritten: boolean,
): boolean {
  let inTransaction = initialStatus !== 'I';
  let hasWritten = hasAlreadyWritten;
  for (const statement of group.statements) {
    if (statement.kind === 'unknown') return true;
    if (statement.kind === 'transaction') {
      if (statement.control.kind === 'commit' || statement.control.kind === 'prepare-transaction') {
        if (hasWritten) return true;
        inTransaction = statement.control.kind === 'commit' && statement.control.chain;
      } else if (statement.control.kind === 'commit-prepared' || statement.control.kind === 'rollback-prepared')
        return true;
      else if (statement.control.kind === 'begin') inTransaction = true;
      else if (statement.control.kind === 'rollback') {
        inTransaction = statement.control.chain;
        hasWritten = false;
      }
    } else if (group.destination !== 'replica' && statementMayWrite(statement)) hasWritten = true;
  }
  return !inTransaction && hasWritten;
}

/** Returns the transaction status after the statements, assuming that none fails. */
export function predictStatusAfterStatements(
  statements: readonly Statement[],
  initialStatus: ReadyForQueryStatus,
): ReadyForQueryStatus {
  let status = initialStatus;
  for (const statement of statements) {
    if (statement.kind !== 'transaction') continue;
    if (statement.control.kind === 'begin') status = status === 'I' ? 'T' : status;
    else if (statement.control.kind === 'commit' || statement.control.kind === 'rollback')
      status = statement.control.chain ? 'T' : 'I';
    else if (statement.control.kind === 'prepare-transaction') status = 'I';
  }
  return status;
}

/**
 * Returns `commit` or `rollback` if the list consists of exactly one COMMIT or ROLLBACK, otherwise null. After the
 * server of an open transaction is lost, the router treats the transaction as failed, and either command ends it.
 */
export function getTransactionEndCommand(statements: readonly Statement[]): 'commit' | 'rollback' | null {
  const soleStatement = statements.length === 1 ? statements[0] : undefined;
  if (soleStatement?.kind !== 'transaction') return null;
  return soleStatement.control.kind === 'commit' || soleStatement.control.kind === 'rollback'
    ? soleStatement.control.kind
    : null;
}
