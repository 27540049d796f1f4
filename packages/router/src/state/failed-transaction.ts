// Decides how the router answers the requests of a transaction that it has failed.
//
// PostgreSQL answers the COMMIT of a failed transaction with the tag ROLLBACK, and most drivers take that for success.
// On one server the application has seen the error before. The router's error may instead reach a request that the
// driver has sent by itself, so the router repeats the error until the transaction ends, and fails the COMMIT too.
//
// A transaction that is on no server any more acts like a SERIALIZABLE one that is doomed (SXACT_FLAG_DOOMED in
// predicate.c): whatever uses no data succeeds, so that a framework can unwind its nested transactions as usual.

import type { NextCommand, NextRequestFacts } from '@understudy/core/continuity';
import type { Statement } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { type ClientRequest, hasValidStatementNames } from '../requests/client-request.ts';

export type FailedTransactionRequest =
  /** Begins with COMMIT or PREPARE TRANSACTION, whose failure ends the transaction. */
  | 'commit'
  /** Begins with that statement. */
  | 'rollback'
  | 'rollback-to'
  /** Only closes statements, is empty, or prepares the transaction's end (IsTransactionExitStmt in postgres.c). */
  | 'no-statement'
  | 'other';

export function classifyInFailedTransaction(request: ClientRequest): FailedTransactionRequest {
  const [first] = request.statements.map(getCommand);
  if (first !== undefined) return isExitCommand(first) ? first : 'other';
  const isValid = !request.runsUnknownSql && hasValidStatementNames(request);
  return isValid && listMentionedCommands(request).every(isExitCommand) ? 'no-statement' : 'other';
}

/** Returns the facts for `decideAfterLostWrite`. */
export const describeNextRequest = (request: ClientRequest): NextRequestFacts => ({
  commands: request.statements.map(getCommand).map(toNextCommand),
  mentionedCommands: listMentionedCommands(request).map(toNextCommand),
  runsUnknownSql: request.runsUnknownSql,
  isPoolReset: isPoolReset(request),
});

function toNextCommand(command: string): NextCommand {
  if (command === 'begin' || command === 'rollback') return command;
  return command.startsWith('deallocate') ? 'deallocate' : 'other';
}

const isPoolReset = ({ effects, executedTexts }: ClientRequest): boolean =>
  effects.some(effect => effect.kind === 'reset-all' || (effect.kind === 'discard' && effect.target === 'all')) &&
  executedTexts.every(({ parsed }) =>
    parsed.statements.every(
      ({ kind }, i) => kind === 'session' || parsed.effectsByStatement[i]?.[0]?.kind === 'advisory-unlock',
    ),
  );

export const setsSavepoint = ({ statements }: ClientRequest): boolean =>
  statements.some(each => getCommand(each) === 'savepoint');

export const onlySetsOrReleasesSavepoints = ({ statements }: ClientRequest): boolean =>
  statements.length > 0 && statements.map(getCommand).every(each => each === 'savepoint' || each === 'release');

/** The outcome of a request in a lost transaction. `status` is the transaction status afterwards. */
export type LostTransactionOutcome =
  /** `tags` has the command tag of each statement, which is empty for an empty query. */
  | { readonly kind: 'success'; readonly tags: readonly string[]; readonly status: 'I' | 'T' | 'E' }
  | { readonly kind: 'failure'; readonly status: 'I' | 'E' };

const FAILURE: LostTransactionOutcome = { kind: 'failure', status: 'E' };

/**
 * Returns the outcome of a request in a lost transaction with this status. Any savepoint counts as existing, because
 * the transaction cannot commit anyway. `mayDeallocate` is false if a backend has statements that SQL has prepared.
 */
export function runInLostTransaction(
  request: ClientRequest,
  status: 'I' | 'T' | 'E',
  mayDeallocate: boolean,
): LostTransactionOutcome {
  const tags: string[] = [];
  for (const { parsed } of request.executedTexts) {
    if (parsed.statements.length === 0) tags.push('');
    for (const statement of parsed.statements) {
      const command = getCommand(statement);
      if (status === 'I') return FAILURE;
      if (command === 'commit') return { kind: 'failure', status: 'I' };
      if (command === 'rollback') status = 'I';
      else if (command === 'rollback-to') status = 'T';
      else if (status === 'E' || !DATALESS_COMMANDS.has(command)) return FAILURE;
      else if (command.startsWith('deallocate') && !mayDeallocate) return FAILURE;
      tags.push(isExitCommand(command) ? 'ROLLBACK' : command.toUpperCase());
    }
  }
  const usesNoData = listMentionedCommands(request).every(each => isExitCommand(each) || DATALESS_COMMANDS.has(each));
  return usesNoData && !request.runsUnknownSql && namesExist(request) ? { kind: 'success', tags, status } : FAILURE;
}

const DATALESS_COMMANDS: ReadonlySet<string> = new Set(['savepoint', 'release', 'deallocate', 'deallocate all']);

/** The loss of a connection marks a Parse as refused, which does not count if that Parse is being answered now. */
function namesExist({ messages }: ClientRequest): boolean {
  const parsed = new Set(messages.filter(({ type }) => type === FrontendMessageType.parse).map(each => each.statement));
  return messages.every(({ type, statement, targetsPortal }) =>
    statement
      ? statement.conflictsWith === null && (statement.state !== 'refused' || parsed.has(statement))
      : type !== FrontendMessageType.bind && (type !== FrontendMessageType.describe || targetsPortal),
  );
}

const isExitCommand = (command: string): command is 'commit' | 'rollback' | 'rollback-to' =>
  command === 'commit' || command === 'rollback' || command === 'rollback-to';

/** Includes the statements that the request only prepares. */
const listMentionedCommands = ({ texts }: ClientRequest): readonly string[] =>
  texts.flatMap(text => text.parsed.statements).map(getCommand);

function getCommand(statement: Statement): string {
  if (statement.kind === 'session') {
    const { effect } = statement;
    return effect.kind === 'deallocate' && effect.name === null ? 'deallocate all' : effect.kind;
  }
  if (statement.kind !== 'transaction') return statement.kind;
  return statement.control.kind === 'prepare-transaction' ? 'commit' : statement.control.kind;
}
