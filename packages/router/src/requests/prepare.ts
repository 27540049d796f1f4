// Makes a client's prepared statements available on whichever backend runs them.
//
// PostgreSQL fixes a statement's parameter types and result columns when it parses the statement. The router therefore remembers the description that the first backend returned for the client's Parse ({@link PreparedStatement.backendStatement}). On any other backend, the router prepares the same text with the same parameter types and describes it, hidden from the client. If the columns differ, the client gets the error that a single server would give.
//
// If the same text was parsed recently, the router may answer a Parse from that cached result, which saves the backend the work.

import { performance } from 'node:perf_hooks';
import type { CachedStatement, Statement } from '@understudy/core/sql';
import { type ErrorFields, errorResponse, Frontend, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { toQueryError } from '../backend/errors.ts';
import { CLIENT_RESPONSES, type PendingResponse, SYNTHETIC_PARSE_COMPLETE } from '../backend/pending-responses.ts';
import type { PreparedStatement, PrepareOutcome } from '../backend/prepared-statements.ts';
import {
  type BackendStatement,
  isWorthPreparing,
  type QueryTextCache,
  STATEMENT_NAME_PREFIX,
} from '../backend/query-text-cache.ts';
import { expectDescription, type StatementDescription } from '../backend/statement-description.ts';
import type { ClientMessage, ClientRequest } from './client-request.ts';

/** A request and the connection on which it is being sent. */
export interface SendTarget {
  readonly request: ClientRequest;
  readonly connection: BackendConnection;
  readonly texts: QueryTextCache;
}

export const HIDDEN_CLOSE: PendingResponse = { ...CLIENT_RESPONSES.close, hidden: true };

/**
 * PostgreSQL's error for a statement whose result columns have changed since it was parsed. Drivers recognize it by the
 * routine name, and prepare the statement again.
 */
export const RESULT_CHANGED_ERROR: ErrorFields = {
  severity: 'ERROR',
  code: '0A000',
  message: 'cached plan must not change result type',
  others: new Map([
    [0x46, 'plancache.c'],
    [0x52, 'RevalidateCachedQuery'],
  ]),
};
export const RESULT_CHANGED_FRAME: Buffer = errorResponse(RESULT_CHANGED_ERROR);

/** The description of any utility command, which has no parameters and no columns at this stage. PostgreSQL only stores its text (stmt_requires_parse_analysis in analyze.c). */
const EMPTY_DESCRIPTION: StatementDescription = { parameters: Buffer.alloc(2), result: '' };
const ANALYZED_KINDS: ReadonlySet<string> = new Set(['read', 'write', 'unknown']);

/** Returns true if PostgreSQL analyzes the statement at Parse time. That includes DECLARE and EXPLAIN, because they contain a query. */
const isAnalyzed = (statement: Statement): boolean =>
  ANALYZED_KINDS.has(statement.kind) ||
  statement.reason.code === 'explain-write' ||
  (statement.kind === 'session' && statement.effect.kind === 'declare-cursor');

/** Sends the client's Parse to the backend. If the same text was parsed recently and cannot have changed its meaning since, responds from the cache instead. */
export function sendParse(message: ClientMessage, statement: PreparedStatement, target: SendTarget): void {
  const { request, connection, texts } = target;
  const { text } = statement;
  const { prepared } = connection;
  const { change } = message;
  change?.settle(true, 0);
  // After an error, the backend skips the remaining messages of a request, so any message but the first may be skipped.
  const mayBeSkipped = change !== null && request.messages[0] !== message;
  const passedOver = mayBeSkipped ? { onSkipped: () => change.settle(false, 0) } : null;
  const isShareable =
    connection.status !== 'E' && prepared.canShareStatements && !prepared.mustParse && texts.isReusable(text);
  prepared.mustParse = false;
  const atMs = performance.now();
  if (
    isShareable &&
    statement.clientName === '' &&
    !request.mustReparse &&
    !connection.appliedSettings.receivesLogMessages
  ) {
    const known = texts.findRecentParse(text, connection.resolutionScope, atMs);
    if (known !== null && (isRetryable(request) || known.description?.result === '') && prepared.has(known)) {
      statement.backendStatement = known;
      statement.state = 'accepted';
      statement.parsedFromCache = true;
      texts.counts.reused += 1;
      connection.expect(
        passedOver === null ? SYNTHETIC_PARSE_COMPLETE : { ...SYNTHETIC_PARSE_COMPLETE, ...passedOver },
      );
      return;
    }
  }
  texts.counts.sent += 1;
  const parse = passedOver === null ? CLIENT_RESPONSES.parse : { ...CLIENT_RESPONSES.parse, ...passedOver };
  statement.parsedFromCache = false;
  statement.state = 'pending';
  const scope = connection.appliedSettings.parseScope;
  const sent = isShareable
    ? { resolutionScope: connection.resolutionScope, catalogVersion: texts.catalogVersion, atMs }
    : null;
  const recordDescription = (description: StatementDescription): BackendStatement => {
    statement.state = 'accepted';
    return (statement.backendStatement = texts.recordParse(text, description, scope, sent));
  };
  const isShared =
    isShareable &&
    (statement.clientName !== '' || (isWorthPreparing(text) && !connection.appliedSettings.receivesLogMessages));
  const likely = isShared ? texts.predictStatement(text, scope, connection.resolutionScope) : null;
  if (likely !== null && !prepared.has(likely)) {
    const settled = prepared.add(likely);
    statement.backendStatement = likely;
    closeStatementName(likely, connection);
    connection.out.add(frontend.parseWithTail(likely.serverName, text.tail));
    expectParseAndDescribe(text.sql, parse, likely.describe, connection, description => {
      if (description === null) markRejected(statement);
      settled(description === null ? 'absent' : recordDescription(description) === likely ? 'there' : 'another');
    });
    return;
  }
  const settled = prepared.setUnnamed(statement);
  statement.backendStatement = null;
  if (statement.clientName === '') connection.out.addRange(message.chunk, message.start, message.end);
  else connection.out.add(frontend.parseWithTail('', text.tail));
  expectParseAndDescribe(text.sql, parse, DESCRIBE_UNNAMED, connection, description => {
    if (description === null) markRejected(statement);
    else recordDescription(description);
    settled(description !== null);
  });
}

/**
 * A cached parse is safe only if the request can be retried unnoticed when the result columns turn out to have changed.
 */
function isRetryable(request: ClientRequest): boolean {
  return request.complete && !request.inTransaction;
}

/**
 * Call this after a request has failed. Returns true, and marks the request, if it relied on a cached parse and must be
 * retried with a real one.
 */
export function markForReparse(request: ClientRequest): boolean {
  if (
    request.mustReparse ||
    !request.messages.some(({ type, statement }) => type === Frontend.parse && statement?.parsedFromCache === true)
  )
    return false;
  request.mustReparse = true;
  return true;
}

const DESCRIBE_UNNAMED: Buffer = frontend.describe({ kind: 'statement', name: '' });

function markRejected(statement: PreparedStatement): void {
  if (statement.state === 'pending') statement.state = 'refused';
}

/**
 * Registers the responses to a Parse that was just sent, and adds a hidden Describe where needed. `onDescription`
 * receives the statement's description, or null if the Parse failed.
 */
function expectParseAndDescribe(
  sql: CachedStatement,
  parse: PendingResponse,
  describe: Buffer,
  connection: BackendConnection,
  onDescription: (description: StatementDescription | null) => void,
): void {
  if (!sql.parsed.statements.some(isAnalyzed)) {
    connection.expect({ ...parse, settle: ok => onDescription(ok ? EMPTY_DESCRIPTION : null) });
    return;
  }
  connection.expect(parse);
  connection.out.add(describe);
  connection.expect(expectDescription(parse, onDescription));
}

/** Closes the statement on the backend before it is prepared, because an earlier attempt to prepare it may have left its name in use. */
function closeStatementName(statement: BackendStatement, connection: BackendConnection): void {
  connection.out.add(statement.close);
  connection.expect(HIDDEN_CLOSE);
}

/** Prepares the statement on the backend if necessary, and returns its name there. */
export function ensurePrepared(statement: PreparedStatement, target: SendTarget): string {
  const { connection } = target;
  const { backendStatement } = statement;
  if (backendStatement !== null && connection.prepared.has(backendStatement)) return backendStatement.serverName;
  if (connection.prepared.hasUnnamed(statement)) return '';
  if (backendStatement !== null) return ensurePreparedWithName(statement, target).serverName;
  // The client parsed this statement earlier in the request, and it became the backend's unnamed statement. A later Parse has replaced it, so parse it again.
  connection.out.add(frontend.parseWithTail('', statement.text.tail));
  connection.expect({ ...HIDDEN_PARSE, settle: connection.prepared.setUnnamed(statement) });
  return '';
}

export const HIDDEN_PARSE: PendingResponse = { ...CLIENT_RESPONSES.parse, hidden: true };

/** Like {@link ensurePrepared}, but always uses a named statement. */
function ensurePreparedWithName(
  statement: PreparedStatement,
  { request, connection, texts }: SendTarget,
): BackendStatement {
  const wanted = resolveBackendStatement(statement, connection, texts);
  if (connection.prepared.has(wanted)) return wanted;
  prepareOnBackend(wanted, HIDDEN_PARSE, connection, outcome => {
    if (outcome === 'another') request.resultTypeChanged = true;
  });
  return wanted;
}

/** Returns the backend statement for a client's statement, and creates one if no backend has described it yet. */
export function getBackendStatement(
  statement: PreparedStatement,
  connection: BackendConnection,
  texts: QueryTextCache,
): BackendStatement {
  statement.backendStatement ??= texts.createPrivateStatement(statement.text, connection.appliedSettings.parseScope);
  return statement.backendStatement;
}

/** Returns the backend statement to use on this connection. If the connection's parser settings differ from those of the original Parse, constants in the text (such as dates) may be read differently. In that case, creates a backend statement that is not shared with other clients. */
function resolveBackendStatement(
  statement: PreparedStatement,
  connection: BackendConnection,
  texts: QueryTextCache,
): BackendStatement {
  const { backendStatement } = statement;
  if (backendStatement !== null && connection.prepared.has(backendStatement)) return backendStatement;
  const scope = connection.appliedSettings.parseScope;
  if (backendStatement === null || connection.prepared.hasUnknownSettings || backendStatement.scope !== scope) {
    statement.backendStatement = texts.createPrivateStatement(
      statement.text,
      scope,
      backendStatement?.description ?? null,
    );
    return statement.backendStatement;
  }
  return backendStatement;
}

/** Prepares a statement that another backend has parsed, and reports whether the result columns match. */
function prepareOnBackend(
  statement: BackendStatement,
  parse: PendingResponse,
  connection: BackendConnection,
  onOutcome: (outcome: PrepareOutcome) => void,
): void {
  const settled = connection.prepared.add(statement);
  closeStatementName(statement, connection);
  connection.out.add(statement.parse);
  expectParseAndDescribe(statement.text.sql, parse, statement.describe, connection, description => {
    statement.description ??= description;
    const outcome =
      description === null ? 'absent' : description.result === statement.description?.result ? 'there' : 'another';
    settled(outcome);
    onOutcome(outcome);
  });
}

/** Sends the client's Parse of a DEALLOCATE, rewritten to use the backend's name for the statement. */
export function sendDeallocate(statement: PreparedStatement, deallocated: PreparedStatement, target: SendTarget): void {
  const { connection, texts } = target;
  const text = Buffer.from(`DEALLOCATE "${getBackendStatement(deallocated, connection, texts).serverName}"\0`);
  const renamed = {
    ...statement.text,
    tail: Buffer.concat([text, EMPTY_DESCRIPTION.parameters]),
    textBytes: text.length,
  };
  statement.backendStatement = texts.createPrivateStatement(
    renamed,
    connection.appliedSettings.parseScope,
    EMPTY_DESCRIPTION,
  );
  prepareOnBackend(statement.backendStatement, CLIENT_RESPONSES.parse, connection, outcome => {
    statement.state = outcome === 'there' ? 'accepted' : 'refused';
  });
}

/** Returns the request's statements that are not prepared on this backend and whose result columns were already described to the client. Unless the request only reads, the caller must check before it runs that those columns are unchanged. */
export function findStatementsToValidate(
  { messages, invalidStatement }: ClientRequest,
  connection: BackendConnection,
): readonly PreparedStatement[] {
  if (invalidStatement?.connection === connection) return NONE;
  let found: PreparedStatement[] | null = null;
  for (const { type, statement, targetsPortal } of messages) {
    if (statement === null || targetsPortal || (type !== Frontend.bind && type !== Frontend.describe)) continue;
    const { backendStatement } = statement;
    if (statement.state !== 'accepted' || backendStatement === null || !backendStatement.description?.result) continue;
    if (connection.prepared.has(backendStatement) || connection.prepared.hasUnnamed(statement)) continue;
    if (!messages.some(other => other.type === Frontend.parse && other.statement === statement))
      (found ??= []).push(statement);
  }
  return found ?? NONE;
}

const NONE: readonly PreparedStatement[] = [];

/**
 * Prepares the statements on an idle connection. Returns the first one that PostgreSQL would refuse to run, or null if
 * all are valid. Rejects with `StatementRefused` if this failed the open transaction or was cancelled.
 */
export async function validateStatements(
  statements: readonly PreparedStatement[],
  connection: BackendConnection,
  texts: QueryTextCache,
): Promise<ClientRequest['invalidStatement']> {
  let rejection = null as ErrorFields | null;
  let first = null as { readonly statement: PreparedStatement; readonly outcome: PrepareOutcome } | null;
  const parse = { ...HIDDEN_PARSE, onError: (fields: ErrorFields) => (rejection = fields) };
  await new Promise<void>((resolve, reject) => {
    for (const statement of statements) {
      const wanted = resolveBackendStatement(statement, connection, texts);
      if (connection.prepared.has(wanted)) continue;
      prepareOnBackend(wanted, parse, connection, outcome => {
        if (outcome !== 'there') first ??= { statement, outcome };
      });
    }
    const settle = (ok: boolean): void => (ok ? resolve() : reject(new Error('the connection was lost')));
    connection.expect({ ...CLIENT_RESPONSES.sync, hidden: true, settle });
    connection.prepared.endGroup();
    connection.out.add(frontend.SYNC);
    connection.out.flush();
  });
  if (first === null) return null;
  const error = first.outcome === 'another' || rejection === null ? RESULT_CHANGED_ERROR : rejection;
  // Throw if the error failed the open transaction, or is of class 57 (such as a cancel), which concerns the whole request and not one statement.
  if (connection.status === 'E' || error.code.startsWith('57')) throw toQueryError(error);
  return { statement: first.statement, error: errorResponse(error), connection: connection };
}

/** Sends an invalid Parse in place of a client's message, so that the backend runs the earlier messages and skips the later ones. The client receives `error` instead of the backend's syntax error. */
export function sendFailure(error: Buffer, connection: BackendConnection): void {
  connection.out.add(FAILING_PARSE);
  connection.expect({ ...HIDDEN_PARSE, failsWith: error });
}

/** Deliberately invalid SQL. The wording is for readers of the server log. */
const FAILING_PARSE: Buffer = frontend.parse(
  `${STATEMENT_NAME_PREFIX}none`,
  'this prepared statement is no longer valid',
);
