// Writes a request's protocol messages to a backend connection. It translates the client's statement names to the
// backend's, and registers the expected response to each message, so that internal messages stay hidden from the
// client.

import {
  type CurrentDatabaseFacts,
  isParserSetting,
  isRoleSetting,
  type SessionEffect,
  type Statement,
} from '@understudy/core/sql';
import { Frontend, frontend, HEADER_BYTES } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { CLIENT_RESPONSES, type PendingResponse } from '../backend/pending-responses.ts';
import {
  escapeUnknownStatementName,
  NOOP_CLOSE_MESSAGE,
  type PreparedStatement,
} from '../backend/prepared-statements.ts';
import type { QueryTextCache } from '../backend/query-text-cache.ts';
import { affectsNameResolution } from '../backend/settings-set.ts';
import { type ClientMessage, type ClientRequest, hiddenSideEffects, textDeallocatesAll } from './client-request.ts';
import { injectExtendedCommand, sendQueryWithInjections } from './injected-commands.ts';
import {
  ensurePrepared,
  getBackendStatement,
  HIDDEN_CLOSE,
  HIDDEN_PARSE,
  type SendTarget,
  sendDeallocate,
  sendFailure,
  sendParse,
} from './prepare.ts';

/** The per-database state and limits that are needed to send a request. */
export interface SendContext {
  readonly texts: QueryTextCache;
  readonly maxServerStatements: number;
  readonly facts: CurrentDatabaseFacts;
}

/**
 * Writes the request's unsent messages to a backend, using the backend's names for prepared statements, and registers
 * the expected responses. Statements that the backend lacks are prepared first.
 *
 * `beforeSync` may add internal messages just before the Sync. A simple Query is then converted to the extended
 * protocol, because it would otherwise commit before they run. It must be a single statement without parameters.
 */
export function sendRequest(
  request: ClientRequest,
  connection: BackendConnection,
  context: SendContext,
  beforeSync: (() => void) | null = null,
): void {
  closeRetired(connection, context.maxServerStatements);
  if (request.sent === 0) request.resultTypeChanged = false;
  if (request.invalidStatement?.connection !== connection) request.invalidStatement = null;
  applyEffectsToConnection(request, connection);
  if (mayLeavePrivatePlans(request, context.facts)) connection.hasStalePlans = true;
  if (hiddenSideEffects(request) !== 'nothing') connection.prepared.forgetXidQuery();
  const target: SendTarget = { request, connection, texts: context.texts };
  if (beforeSync !== null && request.kind === 'query') {
    sendAsExtended(request.messages[0] as ClientMessage, connection, beforeSync);
    request.sent = 1;
    return;
  }
  for (let i = request.sent; i < request.messages.length; i++) {
    if (beforeSync !== null && i === request.messages.length - 1) beforeSync();
    sendMessage(request.messages[i] as ClientMessage, target);
  }
  request.sent = request.messages.length;
  request.invalidStatement = null;
  // After DEALLOCATE ALL or DISCARD ALL, forget the backend's prepared statements as soon as the command is sent, so that requests pipelined behind it prepare them again.
  if (request.effects.length > 0 && request.texts.some(textDeallocatesAll)) connection.prepared.forgetAll();
}

/** Returns true if functions run by the request may cache plans that another client must not use, for example plans made under a different role. */
export function mayLeavePrivatePlans({ texts }: ClientRequest, { snapshot }: CurrentDatabaseFacts): boolean {
  return texts.some(
    ({ parsed }) =>
      parsed.sideEffects !== 'nothing' && (snapshot?.leavesPrivatePlans === true || parsed.statements.some(isDoBlock)),
  );
}

/** A DO block is not in the catalog, so the router must assume that it changes the role or other settings. */
const isDoBlock = ({ reason }: Statement): boolean => reason.code === 'do-block';

/** Records on the connection those effects of the request's SQL that change how the backend parses and plans later statements. */
function applyEffectsToConnection({ effects, statements }: ClientRequest, connection: BackendConnection): void {
  const { prepared } = connection;
  for (const effect of effects) {
    if (changesParsing(effect)) {
      prepared.hasUnknownSettings = true;
      connection.hasStalePlans = true;
    }
    if (changesRole(effect)) connection.hasStalePlans = true;
    if (changesNameResolution(effect)) prepared.hasPrivateNameResolution = true;
    if (effect.kind === 'temporary-object') prepared.hasTempObjects = true;
  }
  for (const { reason } of statements) if (reason.code === 'ddl') prepared.hasPrivateNameResolution = true;
}

/** Returns true if names in SQL may resolve to other objects after this effect. */
export function changesNameResolution(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
      return affectsNameResolution(effect.name);
    case 'set-config':
      return effect.name === null || affectsNameResolution(effect.name);
    case 'reset-all':
      return true;
    default:
      return false;
  }
}

function changesRole(effect: SessionEffect): boolean {
  return (
    (effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config') &&
    isRoleSetting(effect.name ?? 'role')
  );
}

/** Returns true if, after this effect, the backend may parse texts differently than its known settings imply. */
function changesParsing(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
      return isParserSetting(effect.name);
    case 'set-config':
      return effect.name === null || isParserSetting(effect.name);
    case 'reset-all':
      return true;
    case 'discard':
      return effect.target === 'all';
    default:
      return false;
  }
}

function sendMessage(message: ClientMessage, target: SendTarget): void {
  const { connection } = target;
  switch (message.type) {
    case Frontend.query:
      return sendQuery(message, target);
    case Frontend.functionCall:
      connection.prepared.endGroup();
      return forwardUnchanged(message, connection, CLIENT_RESPONSES.function);
    case Frontend.sync:
      connection.prepared.endGroup();
      return forwardUnchanged(message, connection, CLIENT_RESPONSES.sync);
    case Frontend.flush:
      if (!target.request.endsInFlush) return forwardUnchanged(message, connection, null);
      connection.prepared.endGroup();
      connection.out.add(frontend.SYNC);
      return connection.expect(CLIENT_RESPONSES.sync);
    case Frontend.execute:
      return sendExecute(message, target);
    case Frontend.parse:
      return sendAnyParse(message, target);
    case Frontend.bind:
      return sendBind(message, target);
    case Frontend.describe:
      return sendDescribe(message, target);
    case Frontend.close:
      return sendClose(message, connection);
    case Frontend.copyDone:
    case Frontend.copyFail:
      connection.pendingResponses.copyEnded();
      return forwardUnchanged(message, connection, null);
    default:
      return forwardUnchanged(message, connection, null);
  }
}

function forwardUnchanged(
  message: ClientMessage,
  connection: BackendConnection,
  expectation: PendingResponse | null,
): void {
  connection.out.addRange(message.chunk, message.start, message.end);
  if (expectation !== null) connection.expect(expectation);
}

function sendExecute(message: ClientMessage, target: SendTarget): void {
  const { statement } = message;
  const { request, connection } = target;
  if (statement !== null && statement.deallocates !== null) prepareForDeallocate(statement.deallocates, target);
  // If a row limit suspends the portal, rows that it has changed become visible only when the backend handles the next Parse (exec_parse_message in postgres.c). That Parse must therefore not be answered from the cache.
  connection.prepared.mustParse = hasRowLimit(message);
  forwardUnchanged(message, connection, withNameChange(CLIENT_RESPONSES.execute, message));
  // DEALLOCATE ALL drops the backend's statements, so later messages of the same request must prepare theirs again.
  if (statement !== null && textDeallocatesAll(statement.sql)) connection.prepared.forgetAll();
  if (request.injectedCommands === null || statement === null) return;
  for (const command of statement.sql.parsed.statements.flatMap(request.injectedCommands))
    injectExtendedCommand(command, connection);
}

/** The row limit is the last field of an Execute. Zero means all rows. */
const hasRowLimit = ({ chunk, end }: ClientMessage): boolean => chunk.readInt32BE(end - 4) > 0;

/** Returns `expected` with a callback that confirms or reverts the message's change to statement names. A DEALLOCATE or Close that fails or is skipped removes no name. */
function withNameChange(expected: PendingResponse, { change }: ClientMessage): PendingResponse {
  return change === null ? expected : { ...expected, settle: (ok, done = 0) => change.settle(ok, done) };
}

function sendAnyParse(message: ClientMessage, target: SendTarget): void {
  const { statement } = message;
  const { connection } = target;
  if (statement === null) return forwardUnchanged(message, connection, CLIENT_RESPONSES.parse);
  const { conflictsWith, deallocates } = statement;
  if (conflictsWith === null || conflictsWith.state === 'refused') {
    if (deallocates === null) sendParse(message, statement, target);
    else sendDeallocate(statement, deallocates, target);
    return;
  }
  // The client is reusing a statement name. To get the duplicate-name error at the right position in the pipeline, make the backend raise it: first prepare an empty text under a new backend name, then send the client's text under that same name. An empty text is accepted even in a failed transaction.
  statement.backendStatement = target.texts.createPrivateStatement(
    statement.text,
    connection.appliedSettings.parseScope,
  );
  const settled = connection.prepared.add(statement.backendStatement);
  connection.out.add(frontend.parse(statement.backendStatement.serverName, ''));
  connection.expect({ ...HIDDEN_PARSE, settle: ok => settled(ok ? 'another' : 'absent') });
  connection.out.add(frontend.parseWithTail(statement.backendStatement.serverName, statement.text.tail));
  connection.expect({ ...CLIENT_RESPONSES.parse, settle: () => (statement.state = 'refused') });
}

/**
 * Sends a simple Query as Parse, Bind, Describe, Execute and Sync. The response is the same, apart from
 * acknowledgements such as ParseComplete.
 */
function sendAsExtended(
  { chunk, start, end }: ClientMessage,
  connection: BackendConnection,
  beforeSync: () => void,
): void {
  connection.prepared.dropUnnamed();
  connection.out.add(frontend.parseHead(end - start - HEADER_BYTES));
  connection.out.addRange(chunk, start + HEADER_BYTES, end);
  connection.out.add(RUN_UNNAMED);
  for (const kind of ['parse', 'bind', 'describe', 'execute'] as const) connection.expect(CLIENT_RESPONSES[kind]);
  beforeSync();
  connection.prepared.endGroup();
  connection.out.add(frontend.SYNC);
  connection.expect(CLIENT_RESPONSES.sync);
}

/** The bytes that follow the text: an empty list of parameter types, then Bind, Describe and Execute. */
const RUN_UNNAMED: Buffer = Buffer.concat([
  Buffer.alloc(2),
  frontend.bind('', ''),
  frontend.describe({ kind: 'portal', name: '' }),
  frontend.execute(),
]);

/** Sends a simple Query. If the message refers to a prepared statement, the Query is a DEALLOCATE of that statement, and is rewritten to use the backend's name for it. */
function sendQuery(message: ClientMessage, target: SendTarget): void {
  const { request, connection } = target;
  const deallocates = message.statement;
  // A simple Query drops the unnamed statement.
  connection.prepared.dropUnnamed();
  connection.prepared.endGroup();
  const expected = withNameChange(CLIENT_RESPONSES.query, message);
  if (request.injectedCommands !== null) {
    // A Query is always the last message of its request, so its text is the last one. Nothing is injected after a lone DISCARD, because PostgreSQL rejects DISCARD ALL in a Query with several statements.
    const { statements = [], effects = [] } = request.executedTexts.at(-1)?.parsed ?? {};
    const commands = statements.map(request.injectedCommands);
    const isLoneDiscard = statements.length === 1 && effects[0]?.kind === 'discard';
    if (commands.some(({ length }) => length > 0) && !isLoneDiscard)
      return sendQueryWithInjections(message, commands, expected, connection);
  }
  if (deallocates === null) return forwardUnchanged(message, connection, expected);
  connection.out.add(frontend.query(`DEALLOCATE "${prepareForDeallocate(deallocates, target)}"`));
  connection.expect(expected);
}

/** Ensures that the backend has the statement that a DEALLOCATE is about to drop. Returns its name on the backend. */
function prepareForDeallocate(statement: PreparedStatement, { connection, texts }: SendTarget): string {
  const dropped = getBackendStatement(statement, connection, texts);
  if (connection.status !== 'E' && !connection.prepared.has(dropped)) {
    // Prepare an empty text under the statement's name. The real text could fail, because the objects in it may have been dropped, and after that error the backend would skip the DEALLOCATE.
    connection.out.add(dropped.close);
    connection.expect(HIDDEN_CLOSE);
    connection.out.add(frontend.parse(dropped.serverName, ''));
    connection.expect(HIDDEN_PARSE);
  }
  connection.prepared.forget(dropped);
  return dropped.serverName;
}

/**
 * Returns true if the statement does not exist for the client: it was never parsed, or its Parse failed or was skipped.
 */
function isUnknown(statement: PreparedStatement | null): statement is null {
  return statement === null || statement.state === 'refused';
}

function sendBind(message: ClientMessage, target: SendTarget): void {
  const { statement } = message;
  const { connection } = target;
  if (isUnknown(statement)) {
    const { statement: name } = frontend.readBindTarget(message.chunk, message.start, message.end);
    if (name === '') closeUnnamed(connection);
    if (name === '' || escapeUnknownStatementName(name) === name)
      return forwardUnchanged(message, connection, CLIENT_RESPONSES.bind);
    sendRenamedBind(message, escapeUnknownStatementName(name), connection);
    return;
  }
  if (statement === target.request.invalidStatement?.statement)
    return sendFailure(target.request.invalidStatement.error, connection);
  const name = ensurePrepared(statement, target);
  if (name === statement.clientName) forwardUnchanged(message, connection, CLIENT_RESPONSES.bind);
  else sendRenamedBind(message, name, connection);
}

function sendRenamedBind(message: ClientMessage, name: string, connection: BackendConnection): void {
  const { chunk, start, end } = message;
  connection.out.add(frontend.renamedBindHead(chunk, start, end, name));
  connection.out.addRange(chunk, frontend.bindTailStart(chunk, start, end), end);
  connection.expect(CLIENT_RESPONSES.bind);
}

function sendDescribe(message: ClientMessage, target: SendTarget): void {
  const { statement } = message;
  const { connection } = target;
  if (message.targetsPortal) return forwardUnchanged(message, connection, CLIENT_RESPONSES.describe);
  if (isUnknown(statement)) return sendUnknownTarget(message, connection);
  if (statement === target.request.invalidStatement?.statement)
    return sendFailure(target.request.invalidStatement.error, connection);
  connection.out.add(frontend.describe({ kind: 'statement', name: ensurePrepared(statement, target) }));
  connection.expect(CLIENT_RESPONSES.describe);
}

/** Closes the backend's unnamed statement. Used when the client refers to an unnamed statement that it does not have, so that it gets an error and not another client's statement. */
function closeUnnamed(connection: BackendConnection): void {
  connection.prepared.dropUnnamed();
  connection.out.add(CLOSE_UNNAMED);
  connection.expect(HIDDEN_CLOSE);
}

const CLOSE_UNNAMED: Buffer = frontend.close({ kind: 'statement', name: '' });

function sendUnknownTarget(message: ClientMessage, connection: BackendConnection): void {
  const { name } = frontend.readNamedTarget(message.chunk, message.start, message.end);
  if (name === '') closeUnnamed(connection);
  const target = { kind: 'statement', name: escapeUnknownStatementName(name) } as const;
  if (message.type === Frontend.describe) connection.out.add(frontend.describe(target));
  else connection.out.add(frontend.close(target));
  connection.expect(message.type === Frontend.describe ? CLIENT_RESPONSES.describe : CLIENT_RESPONSES.close);
}

/** Sends the client's Close. A prepared statement is not really closed, because other clients may share it: the backend gets a no-op Close, and keeps the statement until it is evicted for disuse. */
function sendClose(message: ClientMessage, connection: BackendConnection): void {
  if (message.targetsPortal) return forwardUnchanged(message, connection, CLIENT_RESPONSES.close);
  if (message.statement === null) return sendUnknownTarget(message, connection);
  connection.out.add(NOOP_CLOSE_MESSAGE);
  connection.expect(withNameChange(CLIENT_RESPONSES.close, message));
}

function closeRetired(connection: BackendConnection, limit: number): void {
  for (const { close } of connection.prepared.takeClosable(limit)) {
    connection.out.add(close);
    connection.expect(HIDDEN_CLOSE);
  }
}
