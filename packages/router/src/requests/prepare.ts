// Makes a client's prepared statements available on whichever backend runs them.
//
// PostgreSQL fixes a statement's parameter types and result columns when it parses the statement. The router therefore
// remembers the description that the first backend returned for the client's Parse ({@link
// ClientPreparedStatement.backendStatement}). On any other backend, the router prepares the same text with the same
// parameter types and describes it, hidden from the client. If the columns differ, the client gets the error that a
// single server would give.
//
// Sharing a statement must not give a client a generic plan sooner than its own statement would get one. An unnamed
// statement therefore stays unnamed. key-lookups.ts has the exception.

import { isAscii } from 'node:buffer';
import type { Statement } from '@understudy/sql';
import { type ErrorFields, encodeErrorResponse, FrontendMessageType, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { append, EMPTY_LIST } from '../backend/deque.ts';
import { toQueryError } from '../backend/errors.ts';
import { prependStatement } from '../backend/internal-query.ts';
import { FOR_CLIENT, INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import {
  acceptParse,
  beginParse,
  type ClientPreparedStatement,
  EMPTY_STATEMENT_NAME,
  linkStatement,
  type PrepareOutcome,
  refuseParse,
  startTrackingCopies,
} from '../backend/prepared-statements.ts';
import {
  type BackendPreparedStatement,
  type CachedQueryText,
  isWorthPreparing,
  type QueryTextCache,
  STATEMENT_NAME_PREFIX,
} from '../backend/query-text-cache.ts';
import { DESCRIBE_UNNAMED, DescribeHandler, type StatementDescription } from '../backend/statement-description.ts';
import { cannotPrepareError } from '../errors.ts';
import type { ClientMessage, ClientRequest } from './client-request.ts';
import { describeRequest } from './description/describe-request.ts';
import { sendParameterCheck, withDeallocateSql } from './empty-statement.ts';
import { sendKeyLookupParse } from './key-lookups.ts';
import { mayParseDifferently, rememberParseSettings, withParseSettings } from './parse-settings.ts';
import { getRowLimit } from './portals.ts';
import type { InvalidStatement } from './request-progress.ts';
import { listMessagesBeforeError, toRevalidationError, toRevalidationResponse } from './revalidation-error.ts';

/** A request and the connection on which it is being sent. */
export interface RequestOnConnection {
  readonly request: ClientRequest;
  readonly connection: BackendConnection;
  readonly textCache: QueryTextCache;
  readonly isLane: boolean;
}

/**
 * PostgreSQL's error for a statement whose result columns have changed since it was parsed. Drivers recognize it by the
 * routine name, and prepare the statement again.
 */
export const RESULT_TYPE_CHANGED_ERROR: ErrorFields = {
  severity: 'ERROR',
  code: '0A000',
  message: 'cached plan must not change result type',
  others: new Map([
    [0x46, 'plancache.c'],
    [0x52, 'RevalidateCachedQuery'],
  ]),
};
export const RESULT_TYPE_CHANGED_FRAME: Buffer = encodeErrorResponse(RESULT_TYPE_CHANGED_ERROR);

/**
 * The description used for all utility commands. At Parse time they have no parameters and no columns, because
 * PostgreSQL only stores their text (stmt_requires_parse_analysis in analyze.c).
 */
const EMPTY_DESCRIPTION: StatementDescription = { parameterTypes: Buffer.alloc(2), resultColumnsKey: '' };
const KINDS_ANALYZED_AT_PARSE: ReadonlySet<string> = new Set(['read', 'write', 'unknown']);

/**
 * Returns true if PostgreSQL analyzes the statement at Parse time. That includes DECLARE and EXPLAIN, because they
 * contain a query.
 */
const needsParseAnalysis = (statement: Statement): boolean =>
  KINDS_ANALYZED_AT_PARSE.has(statement.kind) ||
  statement.type === 'explain' ||
  (statement.kind === 'session' && statement.effect.kind === 'declare-cursor');

/** Sends the client's Parse to the backend. */
export function sendParse(
  message: ClientMessage,
  statement: ClientPreparedStatement,
  target: RequestOnConnection,
): void {
  const { request, connection, textCache } = target;
  const { text } = statement;
  const { statementCache } = connection;
  const { nameChange } = message;
  nameChange?.reportOutcome(true, 0);
  // After an error, the backend skips the remaining messages of a request, so any message but the first may be skipped.
  const mayBeSkipped = nameChange !== null && request.messages[0] !== message;
  const handler = mayBeSkipped ? { onSkipped: nameChange.reportOutcome.bind(nameChange, false, 0) } : FOR_CLIENT;
  const canUseSharedCache =
    connection.status !== 'E' && statementCache.canShareStatements && textCache.isReusable(text);
  const isKeyLookup =
    statement.clientName === '' && text.classification.parsed.isKeyLookup && !mayBeSkipped && isWorthPreparing(text);
  if (isKeyLookup && target.isLane && canUseSharedCache && sendKeyLookupParse(message, request, connection, textCache))
    return;
  textCache.counts.sent += 1;
  beginParse(statement, connection.parameters.get('client_encoding'), 'backend');
  parseOnBackend(statement, handler, target, canUseSharedCache ? connection.nameResolutionKey : null);
  if (text.classification.parsed.statements.some(needsParseAnalysis)) rememberParseSettings(statement, connection);
}

/**
 * Sends a client's Parse under the name of a shared statement, or else as the unnamed statement. `nameResolutionKey` is
 * null if the result must not be shared.
 */
function parseOnBackend(
  statement: ClientPreparedStatement,
  handler: ResponseHandler,
  { connection, textCache }: RequestOnConnection,
  nameResolutionKey: string | null,
): void {
  const { text, clientName } = statement;
  const { statementCache } = connection;
  const { parserSettingsKey } = connection.appliedSettings;
  // Under unknown settings, the statement gets a name, because it cannot be parsed again before the router knows them.
  const predicted =
    clientName !== '' &&
    (nameResolutionKey !== null
      ? textCache.predictStatement(text, parserSettingsKey, nameResolutionKey)
      : connection.hasUnknownParserSettings && textCache.createUnsharedStatement(text, parserSettingsKey));
  const shared = linkStatement(statement, predicted && !statementCache.has(predicted) ? predicted : null);
  const recordOutcome = shared ? statementCache.add(shared) : statementCache.setUnnamed(statement);
  if (shared) connection.exchange(shared.closeMessage, INTERNAL);
  const parse = shared
    ? frontend.encodeParseWithName(shared.backendStatementName, text.textAndParameterTypes)
    : text.unnamedParse;
  parseAndDescribe(text, parse, handler, shared?.describeMessage ?? DESCRIBE_UNNAMED, connection, description => {
    if (description === null && statement.state === 'pending') refuseParse(statement);
    if (description === null) return recordOutcome('absent');
    acceptParse(statement, description);
    if (shared !== null && nameResolutionKey === null) {
      shared.description = description;
      return recordOutcome('prepared');
    }
    const found = linkStatement(
      statement,
      textCache.recordParse(text, description, parserSettingsKey, nameResolutionKey),
    );
    recordOutcome(shared === null || found === shared ? 'prepared' : 'mismatched');
  });
}

/** Returns true if the request relied on a cached Parse result, and so may succeed when a backend parses it. */
export const usedCachedParse = ({ messages }: ClientRequest): boolean =>
  messages.some(({ type, statement }) => type === FrontendMessageType.parse && statement?.parsedFromCache === true);

/**
 * Sends a Parse, and a hidden Describe where needed. `onDescription` receives the statement's description,
 * or null if the Parse failed.
 */
function parseAndDescribe(
  { classification, statements }: CachedQueryText,
  parse: Buffer,
  handler: ResponseHandler,
  describe: Buffer,
  connection: BackendConnection,
  onDescription: (description: StatementDescription | null) => void,
): void {
  if (!classification.parsed.statements.some(needsParseAnalysis))
    return connection.exchange(parse, { onDone: ok => onDescription(ok ? EMPTY_DESCRIPTION : null), ...handler });
  connection.exchange(parse, handler);
  connection.exchange(describe, new DescribeHandler(handler, onDescription, statements.at(-1)?.description));
}

/** Returns true if the backend has the statement, under a name or as its unnamed statement. */
export const isPrepared = (statement: ClientPreparedStatement, { statementCache }: BackendConnection): boolean =>
  (statement.backendStatement !== null && statementCache.has(statement.backendStatement)) ||
  statementCache.hasUnnamed(statement);

/** Returns true if the request parses or binds a query. A Describe alone takes no snapshot. */
export const analyzesQuery = ({ messages }: ClientRequest): boolean =>
  messages.some(
    ({ type, statement }) =>
      (type === FrontendMessageType.parse || type === FrontendMessageType.bind) &&
      statement?.classification.parsed.statements.some(needsParseAnalysis),
  );

/** The changes of a suspended write stay invisible until the next Parse or completed Execute. */
const maySuspendWrite = (message: ClientMessage): boolean =>
  message.type === FrontendMessageType.execute &&
  getRowLimit(message) > 0 &&
  message.statement?.classification.parsed.statements[0]?.kind === 'write' &&
  message.statement.classification.parsed.hasReturning;

/** Returns the response to a Bind or Describe whose statement is invalid or cannot be prepared exactly, or null. */
export function findRefusal(
  message: ClientMessage,
  statement: ClientPreparedStatement,
  { request, connection }: RequestOnConnection,
  isOnBackend: boolean,
): readonly Buffer[] | null {
  const {
    messages,
    progress: { invalidStatement },
  } = request;
  const { text, encoding } = statement;
  if (statement === invalidStatement?.statement) return toRevalidationResponse(message, invalidStatement.error);
  if (
    encoding &&
    encoding !== connection.parameters.get('client_encoding') &&
    !isAscii(text.textAndParameterTypes.subarray(0, text.textBytes))
  )
    return [cannotPrepareError('client_encoding has changed').toErrorResponse()];
  if (isOnBackend || !text.classification.parsed.statements.some(needsParseAnalysis)) return null;
  const previous = messages
    .slice(0, messages.indexOf(message))
    .findLast(({ type }) => type === FrontendMessageType.execute || type === FrontendMessageType.parse);
  return previous && maySuspendWrite(previous)
    ? [cannotPrepareError('it follows a write with a row limit').toErrorResponse()]
    : null;
}

/**
 * A shared statement is used only under the settings of its Parse, because any use may convert its constants again. A
 * statement whose own Parse is still pending on this backend is exact as it is.
 */
const needsOwnCopy = (statement: ClientPreparedStatement, connection: BackendConnection): boolean =>
  statement.conversion !== undefined &&
  statement.state === 'accepted' &&
  statement.backendStatement !== null &&
  (statement.copies !== undefined || mayParseDifferently(statement, connection));

/**
 * Returns true if the statement must be prepared again although the backend may have it: so that its constants keep
 * their values, or so that the client's next run of a shared statement gets a plan of its own.
 */
function needsNewPlan(statement: ClientPreparedStatement, connection: BackendConnection): boolean {
  const { statementCache, appliedSettings } = connection;
  const { backendStatement } = statement;
  if (needsOwnCopy(statement, connection))
    return statement.copies?.get(connection) !== statement.conversion || !statementCache.hasAsParsed(backendStatement!);
  return (
    !statement.classification.parsed.isKeyLookup &&
    statementCache.mayReusePlanEarly(statement) &&
    statement.classification.parsed.statements.some(needsParseAnalysis) &&
    // Under other settings, a new Parse could read the text's constants differently.
    !statementCache.hasUnknownSettings &&
    backendStatement?.parserSettingsKey === appliedSettings.parserSettingsKey
  );
}

/** Prepares the statement of a Bind or Describe on the backend if necessary, and returns the backend's name for it. */
export function ensurePrepared(
  message: ClientMessage,
  statement: ClientPreparedStatement,
  target: RequestOnConnection,
): string {
  const { connection } = target;
  const { backendStatement } = statement;
  const isOwn = statement.conversion !== undefined && needsOwnCopy(statement, connection);
  const mustReplan = (isOwn || message.type === FrontendMessageType.bind) && needsNewPlan(statement, connection);
  if (backendStatement !== null && !mustReplan && connection.statementCache.has(backendStatement))
    return backendStatement.backendStatementName;
  if (!isOwn && connection.statementCache.hasUnnamed(statement)) return '';
  if (backendStatement !== null) return prepareWithName(message, statement, target).backendStatementName;
  // The client parsed this statement earlier in the request, as the backend's unnamed statement. A later Parse has
  // replaced the unnamed statement, so parse the text again.
  const recordOutcome = connection.statementCache.setUnnamed(statement);
  const onDone = (ok: boolean): void => recordOutcome(ok ? 'prepared' : 'absent');
  withParseSettings(statement, connection, INTERNAL, () =>
    connection.exchange(statement.text.unnamedParse, { isInternal: true, onDone }),
  );
  return '';
}

function prepareWithName(
  message: ClientMessage,
  statement: ClientPreparedStatement,
  { request, connection, textCache }: RequestOnConnection,
): BackendPreparedStatement {
  const backendStatement = resolveBackendStatement(statement, connection, textCache);
  const handler: ResponseHandler = {
    isInternal: true,
    translateError: (error: Buffer) => toRevalidationResponse(message, error),
  };
  withParseSettings(statement, connection, handler, () =>
    prepareOnBackend(backendStatement, handler, connection, outcome => {
      if (outcome === 'mismatched') request.progress.recordResultTypeChange();
    }),
  );
  return backendStatement;
}

/**
 * Returns the backend statement to use on this connection. Creates one that is not shared with other clients if the
 * client's statement has none yet, or if the connection's parser settings are unknown or differ from those of the
 * original Parse. With other parser settings, PostgreSQL may read constants in the text (such as dates) differently.
 */
function resolveBackendStatement(
  statement: ClientPreparedStatement,
  connection: BackendConnection,
  textCache: QueryTextCache,
): BackendPreparedStatement {
  const { backendStatement } = statement;
  const leavesSharing = statement.copies === undefined && needsOwnCopy(statement, connection);
  if (leavesSharing) startTrackingCopies(statement);
  else if (backendStatement !== null && (statement.copies || connection.statementCache.has(backendStatement)))
    return backendStatement;
  const parserSettingsKey = connection.appliedSettings.parserSettingsKey;
  if (
    leavesSharing ||
    backendStatement === null ||
    connection.statementCache.hasUnknownSettings ||
    backendStatement.parserSettingsKey !== parserSettingsKey
  ) {
    return linkStatement(
      statement,
      textCache.createUnsharedStatement(statement.text, parserSettingsKey, backendStatement?.description ?? null),
    );
  }
  return backendStatement;
}

/**
 * Prepares a named statement on this backend. `onOutcome` receives `absent` if the Parse failed, `mismatched` if the
 * result columns differ from those recorded earlier, and `prepared` otherwise.
 */
function prepareOnBackend(
  statement: BackendPreparedStatement,
  handler: ResponseHandler,
  connection: BackendConnection,
  onOutcome: (outcome: PrepareOutcome) => void,
): void {
  const recordOutcome = connection.statementCache.add(statement);
  // An earlier attempt may have left the name in use.
  connection.exchange(statement.closeMessage, INTERNAL);
  parseAndDescribe(
    statement.text,
    statement.parseMessage,
    handler,
    statement.describeMessage,
    connection,
    description => {
      statement.description ??= description;
      const outcome =
        description === null
          ? 'absent'
          : description.resultColumnsKey === statement.description?.resultColumnsKey
            ? 'prepared'
            : 'mismatched';
      recordOutcome(outcome);
      onOutcome(outcome);
    },
  );
}

/** Sends the client's Parse of a DEALLOCATE, with the text `DEALLOCATE_SQL`. */
export function sendParseForDeallocate(
  statement: ClientPreparedStatement,
  { connection, textCache }: RequestOnConnection,
): void {
  const unshared = textCache.createUnsharedStatement(
    withDeallocateSql(statement.text),
    connection.appliedSettings.parserSettingsKey,
    EMPTY_DESCRIPTION,
  );
  prepareOnBackend(linkStatement(statement, unshared), FOR_CLIENT, connection, outcome => {
    if (outcome === 'prepared') acceptParse(statement);
    else refuseParse(statement);
  });
}

/**
 * Returns the request's statements that are not prepared on this backend and whose result columns were already
 * described to the client. Before sending a request that may write, the caller must check that those columns are
 * unchanged. Statements behind a write that may be suspended are included too, because they cannot be prepared there.
 */
export function findStatementsNeedingColumnCheck(
  request: ClientRequest,
  connection: BackendConnection,
  losesUnnamedStatement: boolean,
): readonly ClientPreparedStatement[] {
  const { messages, progress } = request;
  if (progress.invalidStatement?.connection === connection) return EMPTY_LIST;
  let found: readonly ClientPreparedStatement[] = EMPTY_LIST;
  let followsLimitedWrite = false;
  for (const message of messages) {
    const { type, statement, targetsPortal } = message;
    followsLimitedWrite ||= type === FrontendMessageType.execute && maySuspendWrite(message);
    if (
      statement === null ||
      targetsPortal ||
      (type !== FrontendMessageType.bind && type !== FrontendMessageType.describe)
    )
      continue;
    const { backendStatement } = statement;
    if (statement.state !== 'accepted' || backendStatement === null) continue;
    // After the statements that switch the settings, CALL and similar commands could not commit.
    const needsOwnGroup = mayParseDifferently(statement, connection) && !describeRequest(request).isOnlyQueriesOrDml;
    if (!backendStatement.description?.resultColumnsKey && !followsLimitedWrite && !needsOwnGroup) continue;
    const mustReplan = type === FrontendMessageType.bind && needsNewPlan(statement, connection);
    if (!mustReplan && connection.statementCache.has(backendStatement)) continue;
    if (
      !losesUnnamedStatement &&
      !needsOwnCopy(statement, connection) &&
      connection.statementCache.hasUnnamed(statement)
    )
      continue;
    if (!parses(request, statement)) found = append(found, statement);
  }
  return found;
}

const parses = ({ messages }: ClientRequest, wanted: ClientPreparedStatement): boolean =>
  messages.some(({ type, statement }) => type === FrontendMessageType.parse && statement === wanted);

/**
 * Prepares the statements on an idle connection. Returns the first statement that PostgreSQL would refuse to run, or
 * null if all are valid. Rejects with `StatementRefused` if preparing aborted the open transaction or was cancelled.
 * The messages that precede that error are passed to `sendToClient` first.
 */
export async function prepareAndFindInvalidStatement(
  request: ClientRequest,
  statements: readonly ClientPreparedStatement[],
  connection: BackendConnection,
  isInTransaction: boolean,
  textCache: QueryTextCache,
  sendToClient: (message: Buffer) => void,
): Promise<InvalidStatement | null> {
  const [first] = request.messages;
  // The commands for a savepoint end the unnamed portal, so the request must not need that.
  const usesSavepoint =
    isInTransaction && runsStatementBefore(request, statements) && describeRequest(request).beginsByEndingUnnamedPortal;
  if (usesSavepoint) prependStatement(connection, `SAVEPOINT ${SAVEPOINT_NAME}`);
  let rejection = null as ErrorFields | null;
  let firstInvalid = null as { readonly statement: ClientPreparedStatement; readonly outcome: PrepareOutcome } | null;
  const onError = (fields: ErrorFields) => (rejection = toRevalidationError(fields));
  // The error of a later Bind must not overtake the responses to the messages before it.
  if (first?.type === FrontendMessageType.bind && first.statement !== null && statements.includes(first.statement)) {
    const name = first.statement.clientName;
    sendParameterCheck(first, connection, {
      isInternal: true,
      onError: fields => {
        rejection = { ...fields, message: fields.message.replace(`"${EMPTY_STATEMENT_NAME}"`, () => `"${name}"`) };
      },
    });
  }
  for (const statement of statements) {
    const backendStatement = resolveBackendStatement(statement, connection, textCache);
    if (connection.statementCache.has(backendStatement) && !needsNewPlan(statement, connection)) continue;
    const handler: ResponseHandler = { isInternal: true, onError };
    withParseSettings(statement, connection, handler, () =>
      prepareOnBackend(backendStatement, handler, connection, outcome => {
        if (outcome !== 'prepared') firstInvalid ??= { statement, outcome };
      }),
    );
  }
  await connection.run(frontend.SYNC);
  if (usesSavepoint) await endSavepoint(connection);
  if (firstInvalid === null) return null;
  const error = firstInvalid.outcome === 'mismatched' || rejection === null ? RESULT_TYPE_CHANGED_ERROR : rejection;
  // Outside a transaction, an error of class 57 (such as a cancel) concerns the whole request, not one statement.
  if (connection.status === 'E' || (connection.status === 'I' && error.code.startsWith('57'))) {
    if (first?.statement === firstInvalid.statement) listMessagesBeforeError(first, error).forEach(sendToClient);
    throw toQueryError(error);
  }
  return { statement: firstInvalid.statement, error: encodeErrorResponse(error), connection };
}

const SAVEPOINT_NAME = `${STATEMENT_NAME_PREFIX}check`;

function endSavepoint(connection: BackendConnection): Promise<unknown> {
  const release = `RELEASE ${SAVEPOINT_NAME}`;
  return connection.query(connection.status === 'E' ? `ROLLBACK TO ${SAVEPOINT_NAME}; ${release}` : release);
}

/**
 * Returns true if the request executes something before it uses one of the statements. That must still run if the
 * statement is invalid, so the check must not fail the transaction.
 */
function runsStatementBefore({ messages }: ClientRequest, statements: readonly ClientPreparedStatement[]): boolean {
  const executeIndex = messages.findIndex(({ type }) => type === FrontendMessageType.execute);
  if (executeIndex < 0) return false;
  const later = statements.filter(statement => statement !== messages[executeIndex]?.statement);
  return messages.some(({ statement }, index) => index > executeIndex && later.some(each => each === statement));
}

/**
 * The type of a `ClientMessage` that stands for a message that the router refuses. Its bytes are the ErrorResponse for
 * the client. The value is not a byte, so no client can send it.
 */
export const REFUSED_MESSAGE_TYPE = -1;

/**
 * Sends an invalid Parse in place of a client's message, so that the backend runs the earlier messages and skips the
 * later ones. The client receives `response`, which ends with an error, instead of the backend's syntax error.
 */
export function sendFailingParse(response: readonly Buffer[], { request, connection }: RequestOnConnection): void {
  request.progress.recordRefusedMessage();
  connection.exchange(FAILING_PARSE, { isInternal: true, translateError: () => response });
}

/** Deliberately invalid SQL. The wording is for readers of the server log. */
const FAILING_PARSE: Buffer = frontend.encodeParse(`${STATEMENT_NAME_PREFIX}none`, 'the router has refused a message');
