// Writes a request's protocol messages to a backend connection. It translates the client's statement names to the
// backend's.

import {
  isParserSetting,
  isRoleSetting,
  type LatestCatalogLookup,
  type ParsedQuery,
  type Statement,
} from '@understudy/sql';
import { backend, FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { FOR_CLIENT, INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import {
  type ClientPreparedStatement,
  escapeReservedStatementName,
  linkStatement,
  NOOP_CLOSE_MESSAGE,
  refuseParse,
} from '../backend/prepared-statements.ts';
import { encodeCloseOfStatement, type QueryTextCache } from '../backend/query-text-cache.ts';
import { affectsNameResolution } from '../backend/settings-set.ts';
import { requestTransactionId } from '../backend/transaction-id.ts';
import { type ClientMessage, type ClientRequest, containsDeallocateAll } from './client-request.ts';
import { checkCommitSettings } from './commit-settings.ts';
import { type CheckedCatalog, getDefinitionCheck } from './definition-check.ts';
import { describeRequest } from './description/describe-request.ts';
import { type RequestDescription } from './description/request-description.ts';
import { bindSettingNames, changesNameResolution, isCommit, mayChangeSetting } from './description/statements.ts';
import {
  encodeQueryWithDeallocateSql,
  prepareForDeallocate,
  sendParameterCheck,
  sendRecordedDescription,
} from './empty-statement.ts';
import { listInsertions, sendInternalExtendedCommand, sendQueryWithInternalCommands } from './internal-commands.ts';
import { recordUse } from './parse-settings.ts';
import { type PendingCommit } from './pending-commit.ts';
import { returnsNoRows } from './portals.ts';
import {
  analyzesQuery,
  ensurePrepared,
  findRefusal,
  isPrepared,
  REFUSED_MESSAGE_TYPE,
  type RequestOnConnection,
  sendFailingParse,
  sendParse,
  sendParseForDeallocate,
} from './prepare.ts';
import { type StatementNameChange } from './statement-names.ts';

/** The per-database state and limits that are needed to send a request. */
export interface SendContext {
  readonly textCache: QueryTextCache;
  readonly maxServerStatements: number;
  readonly catalogLookup: LatestCatalogLookup;
  readonly catalog: CheckedCatalog;
  /** True on a lane, where every read can be retried unnoticed. */
  readonly isLane?: boolean;
}

/**
 * Writes the request's unsent messages to a backend, using the backend's names for prepared statements.
 * Statements that the backend lacks are prepared first.
 *
 * With `commit`, the query for the transaction's ID precedes the Sync or the COMMIT. A simple Query is converted to
 * the extended protocol, because the Query would otherwise commit before that query runs. Such a Query must
 * be a single statement without parameters.
 */
export function sendRequest(
  request: ClientRequest,
  connection: BackendConnection,
  context: SendContext,
  commit: PendingCommit | null = null,
): void {
  for (const id of connection.statementCache.takeStatementsToClose(context.maxServerStatements))
    connection.exchange(encodeCloseOfStatement(id), INTERNAL);
  if (connection.statementCache.takeInvalidUnnamedPortal()) connection.exchange(CLOSE_UNNAMED_PORTAL, INTERNAL);
  request.progress.beginSending(connection);
  recordEffectsOnConnection(request, connection, context);
  const target: RequestOnConnection = {
    request,
    connection,
    textCache: context.textCache,
    isLane: context.isLane === true,
  };
  if (commit !== null && request.kind === 'query') {
    sendAsExtended(request, connection, commit);
    request.progress.markSent(1);
    return;
  }
  const commitAt =
    commit === null
      ? -1
      : commit.idQueryTiming === 'after-statement'
        ? request.messages.length - 1
        : findCommitMessage(request);
  for (let i = request.progress.sentMessageCount; i < request.messages.length; i++) {
    if (i === commitAt) requestCommitId(commit!, connection);
    sendMessage(request.messages[i] as ClientMessage, target);
  }
  if (!request.complete) connection.exchange(frontend.FLUSH);
  request.progress.markSent(request.messages.length);
  // After DEALLOCATE ALL or DISCARD ALL, forget the backend's prepared statements as soon as the command is sent.
  // Requests pipelined behind the command will then prepare their statements again.
  if (request.effects.length > 0 && request.texts.some(containsDeallocateAll)) connection.statementCache.forgetAll();
}

/**
 * Returns true if functions run by the request may cache plans that another client must not use, for example plans made
 * under a different role. A DO block with side effects always counts, because its body is not in the catalog and may
 * change the role or other settings.
 */
export const mayCacheClientSpecificPlans = (
  { callsStatefulCode, queries }: RequestDescription,
  { snapshot }: LatestCatalogLookup,
): boolean => callsStatefulCode && (snapshot?.mayCacheUnshareablePlans || queries.some(isStatefulDoBlock));

const isStatefulDoBlock = ({ sideEffects, statements }: ParsedQuery): boolean =>
  sideEffects !== 'nothing' && statements.some(isDoBlock);

/** True if the statement is a DO block. */
export const isDoBlock = ({ type }: Statement): boolean => type === 'do-block';

/** Returns the settings that the functions which the request can reach may set, also for a transaction or a call. */
export const listSettingsSetByCode = (
  { callsStatefulCode, queries }: RequestDescription,
  { snapshot }: LatestCatalogLookup,
): readonly string[] =>
  (callsStatefulCode ? queries : [])
    .flatMap(each => [each.referencedNames, each.namesOfWrites])
    .flatMap(names => snapshot?.getReach(names).settingNames ?? []);

/** Records the request for the definition check, and its SQL that may change how the backend parses and plans. */
export function recordEffectsOnConnection(
  request: ClientRequest,
  connection: BackendConnection,
  { catalogLookup, catalog, isLane }: SendContext,
): void {
  getDefinitionCheck(connection).add(request, catalog, isLane === true);
  const { effects, statements } = request;
  const description = describeRequest(request);
  if (description.isOnlyQueriesOrDml && !description.mayChangeSettings) return;
  const { statementCache } = connection;
  if (mayCacheClientSpecificPlans(description, catalogLookup)) connection.record({ kind: 'plans-became-stale' });
  if (catalogLookup.snapshot !== null && description.callsStatefulCode)
    connection.record({ kind: 'search-path-changed' });
  if (description.sideEffects !== 'nothing') statementCache.forgetInternalStatements();
  const inCode = listSettingsSetByCode(description, catalogLookup);
  if (description.sideEffects === 'unknown' || inCode.some(isParserSetting))
    statementCache.recordChange('parser-settings');
  if (inCode.some(affectsNameResolution)) statementCache.recordChange('name-resolution');
  for (const effect of effects.length === 0 ? effects : bindSettingNames(effects, request)) {
    if (mayChangeSetting(effect, isParserSetting) || (effect.kind === 'discard' && effect.target === 'all')) {
      statementCache.recordChange('parser-settings');
      connection.record({ kind: 'plans-became-stale' });
    }
    if (mayChangeSetting(effect, isRoleSetting)) connection.record({ kind: 'plans-became-stale' });
    if (changesNameResolution(effect)) {
      statementCache.recordChange('name-resolution');
      connection.record({ kind: 'search-path-changed' });
    }
    if (effect.kind === 'temporary-object') statementCache.recordChange('temporary-objects');
  }
  for (const { type } of statements) if (type === 'ddl') statementCache.recordChange('name-resolution');
}

function sendMessage(message: ClientMessage, target: RequestOnConnection): void {
  const { connection } = target;
  switch (message.type) {
    case FrontendMessageType.query:
      return sendQuery(message, target);
    case FrontendMessageType.flush:
      return connection.exchange(frontend.SYNC);
    case FrontendMessageType.execute:
      return sendExecute(message, target);
    case FrontendMessageType.parse:
      return sendParseMessage(message, target);
    case FrontendMessageType.bind:
      return sendBind(message, target);
    case FrontendMessageType.describe:
      return message.targetsPortal ? connection.forward(message) : sendDescribe(message, target);
    case FrontendMessageType.close:
      return sendClose(message, connection);
    case REFUSED_MESSAGE_TYPE:
      return sendFailingParse([message.chunk], target);
    default:
      return connection.forward(message);
  }
}

function sendExecute(message: ClientMessage, target: RequestOnConnection): void {
  const { statement } = message;
  const { request, connection } = target;
  if (statement !== null && statement.deallocates !== null)
    prepareForDeallocate(message.nameChange !== null, connection);
  connection.forward(
    message,
    message.nameChange ? createNameChangeHandler(message.nameChange) : (request.progress.signalHandler ?? FOR_CLIENT),
  );
  // DEALLOCATE ALL drops the backend's statements, so later messages of the same request must prepare their statements
  // again.
  if (statement !== null && request.effects.length > 0 && containsDeallocateAll(statement.classification))
    connection.statementCache.forgetAll();
  if (request.progress.internalCommands === null || statement === null) return;
  for (const command of statement.classification.parsed.statements.flatMap(request.progress.internalCommands))
    sendInternalExtendedCommand(command, connection);
}

/**
 * Returns a handler that confirms or reverts the message's change to the client's prepared statement
 * names. For example, a DEALLOCATE or Close that fails or is skipped must not remove the name.
 */
const createNameChangeHandler = (nameChange: StatementNameChange): ResponseHandler => ({
  onDone: (ok, completedCount = 0) => nameChange.reportOutcome(ok, completedCount),
});

function sendParseMessage(message: ClientMessage, target: RequestOnConnection): void {
  const { statement } = message;
  if (statement === null) target.connection.forward(message);
  else if (statement.conflictsWith !== null && statement.conflictsWith.state !== 'refused')
    sendDuplicateParse(statement, target);
  else if (statement.deallocates === null) sendParse(message, statement, target);
  else sendParseForDeallocate(statement, target);
}

function sendDuplicateParse(statement: ClientPreparedStatement, target: RequestOnConnection): void {
  const { connection } = target;
  // The client is preparing a statement under a name that is already in use. To get the duplicate-name error at the
  // right position in the pipeline, make the backend raise the error: first prepare an empty text under a new backend
  // name, then send the client's text under that same name. An empty text is accepted even in a failed transaction.
  const unshared = target.textCache.createUnsharedStatement(
    statement.text,
    connection.appliedSettings.parserSettingsKey,
  );
  const recordOutcome = connection.statementCache.add(linkStatement(statement, unshared));
  connection.exchange(frontend.encodeParse(unshared.backendStatementName, ''), {
    isInternal: true,
    onDone: ok => recordOutcome(ok ? 'mismatched' : 'absent'),
  });
  connection.exchange(
    frontend.encodeParseWithName(unshared.backendStatementName, statement.text.textAndParameterTypes),
    { onDone: () => refuseParse(statement) },
  );
}

/**
 * Sends a simple Query as Parse, Bind, Describe, Execute and Sync. The client gets the same response.
 */
function sendAsExtended(
  { messages, statements, progress }: ClientRequest,
  connection: BackendConnection,
  commit: PendingCommit,
): void {
  const { chunk, start, end } = messages[0]!;
  connection.exchange(frontend.convertQueryToParse(chunk, start, end), WITHOUT_ACKNOWLEDGEMENT);
  connection.exchange(BIND_AND_DESCRIBE, WITHOUT_ACKNOWLEDGEMENT);
  connection.exchange(EXECUTE);
  if (progress.internalCommands !== null)
    for (const command of statements.flatMap(progress.internalCommands))
      sendInternalExtendedCommand(command, connection);
  requestCommitId(commit, connection);
  connection.exchange(frontend.SYNC);
}

const BIND_AND_DESCRIBE = Buffer.concat([
  frontend.encodeBind('', ''),
  frontend.encodeDescribe({ kind: 'portal', name: '' }),
]);
const EXECUTE = frontend.encodeExecute();
/** Drops ParseComplete, BindComplete and NoData, which have no body. */
const WITHOUT_ACKNOWLEDGEMENT: ResponseHandler = {
  rewrite: frame => (frame.length > FRAME_HEADER_BYTES ? frame : null),
};

/** Returns the index of the request's first Execute of a COMMIT, or -1. */
export const findCommitMessage = ({ messages }: ClientRequest): number =>
  messages.findIndex(
    ({ type, statement }) =>
      type === FrontendMessageType.execute && statement?.classification.parsed.statements.some(isCommit),
  );

/** Has the backend send the transaction's ID before it starts to commit. */
export function requestCommitId(commit: PendingCommit, connection: BackendConnection): void {
  if (commit.checksSettings) checkCommitSettings(commit, connection);
  requestTransactionId(connection, 'flush-immediately', xid => void (commit.xid = xid));
}

/**
 * Sends a simple Query. `message.statement` is set only if the Query deallocates a prepared statement. Such a Query
 * is rewritten.
 */
function sendQuery(message: ClientMessage, target: RequestOnConnection): void {
  const { request, connection } = target;
  const deallocatedStatement = message.statement;
  const handler = message.nameChange
    ? createNameChangeHandler(message.nameChange)
    : (request.progress.signalHandler ?? FOR_CLIENT);
  // A Query is always the last message of its request, so the Query's text is the last of `executedTexts`.
  const { statements = [], effects = [] } = request.executedTexts.at(-1)?.parsed ?? {};
  if (request.progress.internalCommands !== null) {
    // No internal command is added after a lone DISCARD, because PostgreSQL rejects DISCARD ALL in a Query with several
    // statements.
    const insertions = listInsertions(message, statements, request.progress.internalCommands);
    const isLoneDiscard = statements.length === 1 && effects[0]?.kind === 'discard';
    if (insertions.length > 0 && !isLoneDiscard)
      return sendQueryWithInternalCommands(message, insertions, handler, connection);
  }
  if (deallocatedStatement === null) return connection.forward(message, handler);
  prepareForDeallocate(true, connection);
  connection.exchange(encodeQueryWithDeallocateSql(message, statements), handler);
}

/**
 * Returns true if the statement does not exist for the client: it was never parsed, or its Parse failed or was skipped.
 */
function isMissingStatement(statement: ClientPreparedStatement | null): statement is null {
  return statement === null || statement.state === 'refused';
}

function sendBind(message: ClientMessage, target: RequestOnConnection): void {
  const { statement } = message;
  const { connection } = target;
  if (isMissingStatement(statement)) {
    const { statement: name } = frontend.readBindNames(message.chunk, message.start, message.end);
    if (name === '') connection.exchange(CLOSE_UNNAMED, INTERNAL);
    if (name === '' || escapeReservedStatementName(name) === name) return connection.forward(message);
    connection.forwardBind(message, escapeReservedStatementName(name));
    return;
  }
  const isOnBackend = isPrepared(statement, connection);
  if (!isOnBackend) sendParameterCheck(message, connection);
  const refusal = findRefusal(message, statement, target, isOnBackend);
  if (refusal !== null) return sendFailingParse(refusal, target);
  const name = ensurePrepared(message, statement, target);
  if (statement.conversion !== undefined) recordUse(statement, statement.conversion, connection);
  connection.statementCache.recordRun(statement, name);
  if (name === statement.clientName) connection.forward(message);
  else connection.forwardBind(message, name);
}

function sendDescribe(message: ClientMessage, target: RequestOnConnection): void {
  const { statement } = message;
  const { connection } = target;
  if (isMissingStatement(statement)) return sendDescribeOrCloseOfMissingStatement(message, connection);
  const refusal = findRefusal(message, statement, target, isPrepared(statement, connection));
  if (refusal !== null) return sendFailingParse(refusal, target);
  // A Parse would fail in a failed transaction, and otherwise take the transaction's snapshot.
  const { textAndParameterTypes, textBytes } = statement.text;
  const shared = statement.backendStatement?.description;
  const description = statement.classification.parsed.statements.every(returnsNoRows)
    ? { parameterTypes: textAndParameterTypes.subarray(textBytes), resultColumnsKey: '', response: backend.NO_DATA }
    : shared?.resultColumnsKey === ''
      ? shared
      : statement.description;
  const avoidsParse =
    description?.resultColumnsKey === '' ||
    (target.request.progress.inTransaction && connection.status !== 'E' && !analyzesQuery(target.request));
  if (avoidsParse && description?.response && !isPrepared(statement, connection))
    return sendRecordedDescription(description, connection);
  const name = ensurePrepared(message, statement, target);
  if (statement.conversion !== undefined && statement.state === 'accepted' && !avoidsParse)
    recordUse(statement, statement.conversion, connection);
  connection.exchange(frontend.encodeDescribe({ kind: 'statement', name }));
}

/**
 * Closes the backend's unnamed statement. Used when a client refers to the unnamed statement without having prepared
 * it. The client must then get an error instead of running a statement that another client left on the backend.
 */
const CLOSE_UNNAMED: Buffer = frontend.encodeClose({ kind: 'statement', name: '' });

const CLOSE_UNNAMED_PORTAL: Buffer = frontend.encodeClose({ kind: 'portal', name: '' });

function sendDescribeOrCloseOfMissingStatement(message: ClientMessage, connection: BackendConnection): void {
  const { name } = frontend.readDescribeOrCloseTarget(message.chunk, message.start, message.end);
  if (name === '') connection.exchange(CLOSE_UNNAMED, INTERNAL);
  const target = { kind: 'statement', name: escapeReservedStatementName(name) } as const;
  const encode = message.type === FrontendMessageType.describe ? frontend.encodeDescribe : frontend.encodeClose;
  connection.exchange(encode(target));
}

/**
 * Handles the client's Close. A prepared statement is not really closed, because other clients may share it. The
 * backend gets a no-op Close instead, and keeps the statement until the statement cache evicts it.
 */
function sendClose(message: ClientMessage, connection: BackendConnection): void {
  if (message.targetsPortal) return connection.forward(message);
  if (message.statement === null) return sendDescribeOrCloseOfMissingStatement(message, connection);
  connection.exchange(
    NOOP_CLOSE_MESSAGE,
    message.nameChange ? createNameChangeHandler(message.nameChange) : FOR_CLIENT,
  );
}
