// Writes a request's protocol messages to a backend connection. It translates the client's statement names to the backend's, and registers the expected response to each message, so that internal messages stay hidden from the client.

import { isIdentity, isSeenByParser, type LearnedFacts, type SessionEffect, type Statement } from '@understudy/core/sql';
import { frontend, Frontend, HEADER_BYTES } from '@understudy/wire';
import { type ClientMessage, type ClientUnit, forgetsAll, leftovers } from './client-unit.ts';
import { insertInGroup, sendWithInserted } from './inserted.ts';
import { HIDDEN_CLOSE, HIDDEN_PARSE, nameOnServer, onServersOf, sendDeallocate, sendFailure, sendParse, type Sending } from './prepare.ts';
import { type Expectation, VISIBLE } from '../servers/expectations.ts';
import { CLOSE_NOTHING, nameForUnknown, type PreparedStatement } from '../servers/prepared.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { resolvesNames } from '../servers/settings-set.ts';
import type { Texts } from '../servers/statements.ts';

/** What sending a request needs besides the connection. */
export interface SendContext {
  readonly texts: Texts;
  readonly maxServerStatements: number;
  readonly facts: LearnedFacts;
}

/**
 * Writes the request's unsent messages to a backend, using the backend's names for prepared statements, and registers the expected responses. Statements that the backend lacks are prepared first.
 *
 * `beforeSync` may add internal messages just before the Sync. A simple Query is then converted to the extended protocol, because it would otherwise commit before they run. It must be a single statement without parameters.
 */
export function sendUnit(unit: ClientUnit, to: ServerConnection, context: SendContext, beforeSync: (() => void) | null = null): void {
  closeRetired(to, context.maxServerStatements);
  if (unit.sent === 0) unit.isOutdated = false;
  if (unit.invalid?.on !== to) unit.invalid = null;
  noteEffects(unit, to);
  if (leavesPlans(unit, context.facts)) to.hasOldPlans = true;
  if (leftovers(unit) !== 'nothing') to.prepared.forgetIdQuestion();
  const sending: Sending = { unit, to, texts: context.texts };
  if (beforeSync !== null && unit.kind === 'query') {
    sendInParts(unit.messages[0] as ClientMessage, to, beforeSync);
    unit.sent = 1;
    return;
  }
  for (let i = unit.sent; i < unit.messages.length; i++) {
    if (beforeSync !== null && i === unit.messages.length - 1) beforeSync();
    sendMessage(unit.messages[i] as ClientMessage, sending);
  }
  unit.sent = unit.messages.length;
  unit.invalid = null;
  // Forget the statements when the command is sent, not when it completes, so that later pipelined requests prepare them again.
  if (unit.effects.length > 0 && unit.texts.some(forgetsAll)) to.prepared.forgetAll();
}

/** Returns true if code run by the request may cache plans that another client must not use. */
export function leavesPlans({ texts }: ClientUnit, { evidence }: LearnedFacts): boolean {
  return texts.some(({ unit }) => unit.leaves !== 'nothing' && (evidence?.leavesPlans === true || unit.statements.some(isBlock)));
}

/** The catalog does not show what a DO block sets. */
const isBlock = ({ reason }: Statement): boolean => reason.code === 'do-block';

/** Records the request's visible effects on how the backend parses later texts. */
function noteEffects({ effects, statements }: ClientUnit, to: ServerConnection): void {
  const { prepared } = to;
  for (const effect of effects) {
    if (changesParsing(effect)) {
      prepared.inDoubt = true;
      to.hasOldPlans = true;
    }
    if (changesRole(effect)) to.hasOldPlans = true;
    if (changesNames(effect)) prepared.ownNames = true;
    if (effect.kind === 'temporary-object') prepared.hasTemporary = true;
  }
  for (const { reason } of statements) if (reason.code === 'ddl') prepared.ownNames = true;
}

/** Returns true if names in SQL may resolve to other objects after this effect. */
export function changesNames(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
      return resolvesNames(effect.name);
    case 'set-config':
      return effect.name === null || resolvesNames(effect.name);
    case 'reset-all':
      return true;
    default:
      return false;
  }
}

function changesRole(effect: SessionEffect): boolean {
  return (effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config') && isIdentity(effect.name ?? 'role');
}

/** Returns true if, after this effect, the backend may parse texts differently than its known settings imply. */
function changesParsing(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
      return isSeenByParser(effect.name);
    case 'set-config':
      return effect.name === null || isSeenByParser(effect.name);
    case 'reset-all':
      return true;
    case 'discard':
      return effect.target === 'all';
    default:
      return false;
  }
}

function sendMessage(message: ClientMessage, sending: Sending): void {
  const { to } = sending;
  switch (message.type) {
    case Frontend.query:
      return sendQuery(message, sending);
    case Frontend.functionCall:
      to.prepared.groupEnds();
      return raw(message, to, VISIBLE.function);
    case Frontend.sync:
      to.prepared.groupEnds();
      return raw(message, to, VISIBLE.sync);
    case Frontend.flush:
      if (!sending.unit.endsInFlush) return raw(message, to, null);
      to.prepared.groupEnds();
      to.out.add(frontend.SYNC);
      return to.expect(VISIBLE.sync);
    case Frontend.execute:
      return sendExecute(message, sending);
    case Frontend.parse:
      return sendAnyParse(message, sending);
    case Frontend.bind:
      return sendBind(message, sending);
    case Frontend.describe:
      return sendDescribe(message, sending);
    case Frontend.close:
      return sendClose(message, to);
    case Frontend.copyDone:
    case Frontend.copyFail:
      to.expectations.copyEnded();
      return raw(message, to, null);
    default:
      return raw(message, to, null);
  }
}

function raw(message: ClientMessage, to: ServerConnection, expectation: Expectation | null): void {
  to.out.range(message.chunk, message.start, message.end);
  if (expectation !== null) to.expect(expectation);
}

function sendExecute(message: ClientMessage, sending: Sending): void {
  const { statement } = message;
  const { unit, to } = sending;
  if (statement !== null && statement.deallocates !== null) drop(statement.deallocates, sending);
  // Rows that a portal changed before it was suspended become visible with the next Parse (exec_parse_message in postgres.c).
  to.prepared.mustParse = hasRowLimit(message);
  raw(message, to, telling(VISIBLE.execute, message));
  // Later statements in the same request must be prepared again too.
  if (statement !== null && forgetsAll(statement.sql)) to.prepared.forgetAll();
  if (unit.inserts === null || statement === null) return;
  for (const command of statement.sql.unit.statements.flatMap(unit.inserts)) insertInGroup(command, to);
}

/** The row limit is the last field of an Execute. Zero means all rows. */
const hasRowLimit = ({ chunk, end }: ClientMessage): boolean => chunk.readInt32BE(end - 4) > 0;

/** Reports the message's outcome to its name change. A statement that fails or is skipped removes no names. */
function telling(expected: Expectation, { change }: ClientMessage): Expectation {
  return change === null ? expected : { ...expected, settle: (ok, done = 0) => change.settle(ok, done) };
}

function sendAnyParse(message: ClientMessage, sending: Sending): void {
  const { statement } = message;
  const { to } = sending;
  if (statement === null) return raw(message, to, VISIBLE.parse);
  const { conflictsWith, deallocates } = statement;
  if (conflictsWith === null || conflictsWith.state === 'refused') {
    if (deallocates === null) sendParse(message, statement, sending);
    else sendDeallocate(statement, deallocates, sending);
    return;
  }
  // Let the backend reject the duplicate name, at the right position in the pipeline. Any statement with that name will do, and an empty text is accepted even in a failed transaction.
  statement.onServers = sending.texts.statementAlone(statement.text, to.applied.parseScope);
  const settled = to.prepared.add(statement.onServers);
  to.out.add(frontend.parse(statement.onServers.serverName, ''));
  to.expect({ ...HIDDEN_PARSE, settle: ok => settled(ok ? 'another' : 'absent') });
  to.out.add(frontend.parseWithTail(statement.onServers.serverName, statement.text.tail));
  to.expect({ ...VISIBLE.parse, settle: () => (statement.state = 'refused') });
}

/** Sends a simple Query as Parse, Bind, Describe, Execute and Sync. The response is the same, apart from acknowledgements such as ParseComplete. */
function sendInParts({ chunk, start, end }: ClientMessage, to: ServerConnection, beforeSync: () => void): void {
  to.prepared.dropUnnamed();
  to.out.add(frontend.parseHead(end - start - HEADER_BYTES));
  to.out.range(chunk, start + HEADER_BYTES, end);
  to.out.add(RUN_UNNAMED);
  for (const kind of ['parse', 'bind', 'describe', 'execute'] as const) to.expect(VISIBLE[kind]);
  beforeSync();
  to.prepared.groupEnds();
  to.out.add(frontend.SYNC);
  to.expect(VISIBLE.sync);
}

/** The bytes that follow the text: an empty list of parameter types, then Bind, Describe and Execute. */
const RUN_UNNAMED: Buffer = Buffer.concat([
  Buffer.alloc(2),
  frontend.bind('', ''),
  frontend.describe({ kind: 'portal', name: '' }),
  frontend.execute(),
]);

/** If the message has a statement, the text is a DEALLOCATE of it, and is rewritten to use the backend's name. */
function sendQuery(message: ClientMessage, sending: Sending): void {
  const { unit, to } = sending;
  const deallocates = message.statement;
  // A simple Query drops the unnamed statement.
  to.prepared.dropUnnamed();
  to.prepared.groupEnds();
  const expected = telling(VISIBLE.query, message);
  if (unit.inserts !== null) {
    // A Query is always the last message of its request. DISCARD ALL is rejected unless it is the only statement.
    const { statements = [], effects = [] } = unit.runs.at(-1)?.unit ?? {};
    const commands = statements.map(unit.inserts);
    const isLoneDiscard = statements.length === 1 && effects[0]?.kind === 'discard';
    if (commands.some(({ length }) => length > 0) && !isLoneDiscard) return sendWithInserted(message, commands, expected, to);
  }
  if (deallocates === null) return raw(message, to, expected);
  to.out.add(frontend.query(`DEALLOCATE "${drop(deallocates, sending)}"`));
  to.expect(expected);
}

/** Ensures that the backend has the statement that a DEALLOCATE is about to drop. Returns its name on the backend. */
function drop(statement: PreparedStatement, { to, texts }: Sending): string {
  const dropped = onServersOf(statement, to, texts);
  if (to.status !== 'E' && !to.prepared.has(dropped)) {
    // Prepare an empty text under that name. The objects in the real text may be gone, and an error here would make the backend skip the Query.
    to.out.add(dropped.close);
    to.expect(HIDDEN_CLOSE);
    to.out.add(frontend.parse(dropped.serverName, ''));
    to.expect(HIDDEN_PARSE);
  }
  to.prepared.forget(dropped);
  return dropped.serverName;
}

/** Returns true if the statement does not exist for the client: it was never parsed, or its Parse failed or was skipped. */
function isUnknown(statement: PreparedStatement | null): statement is null {
  return statement === null || statement.state === 'refused';
}

function sendBind(message: ClientMessage, sending: Sending): void {
  const { statement } = message;
  const { to } = sending;
  if (isUnknown(statement)) {
    const { statement: name } = frontend.readBindTarget(message.chunk, message.start, message.end);
    if (name === '') closeUnnamed(to);
    if (name === '' || nameForUnknown(name) === name) return raw(message, to, VISIBLE.bind);
    sendRenamedBind(message, nameForUnknown(name), to);
    return;
  }
  if (statement === sending.unit.invalid?.statement) return sendFailure(sending.unit.invalid.error, to);
  const name = nameOnServer(statement, sending);
  if (name === statement.clientName) raw(message, to, VISIBLE.bind);
  else sendRenamedBind(message, name, to);
}

function sendRenamedBind(message: ClientMessage, name: string, to: ServerConnection): void {
  const { chunk, start, end } = message;
  to.out.add(frontend.renamedBindHead(chunk, start, end, name));
  to.out.range(chunk, frontend.bindTailStart(chunk, start, end), end);
  to.expect(VISIBLE.bind);
}

function sendDescribe(message: ClientMessage, sending: Sending): void {
  const { statement } = message;
  const { to } = sending;
  if (message.ofPortal) return raw(message, to, VISIBLE.describe);
  if (isUnknown(statement)) return sendUnknownTarget(message, to);
  if (statement === sending.unit.invalid?.statement) return sendFailure(sending.unit.invalid.error, to);
  to.out.add(frontend.describe({ kind: 'statement', name: nameOnServer(statement, sending) }));
  to.expect(VISIBLE.describe);
}

/** The client has no unnamed statement, so the backend's belongs to another client and must be closed. */
function closeUnnamed(to: ServerConnection): void {
  to.prepared.dropUnnamed();
  to.out.add(CLOSE_UNNAMED);
  to.expect(HIDDEN_CLOSE);
}

const CLOSE_UNNAMED: Buffer = frontend.close({ kind: 'statement', name: '' });

function sendUnknownTarget(message: ClientMessage, to: ServerConnection): void {
  const { name } = frontend.readNamedTarget(message.chunk, message.start, message.end);
  if (name === '') closeUnnamed(to);
  const target = { kind: 'statement', name: nameForUnknown(name) } as const;
  if (message.type === Frontend.describe) to.out.add(frontend.describe(target));
  else to.out.add(frontend.close(target));
  to.expect(message.type === Frontend.describe ? VISIBLE.describe : VISIBLE.close);
}

/** Other clients may share the statement, so it stays on the backend until it is evicted for disuse. */
function sendClose(message: ClientMessage, to: ServerConnection): void {
  if (message.ofPortal) return raw(message, to, VISIBLE.close);
  if (message.statement === null) return sendUnknownTarget(message, to);
  to.out.add(CLOSE_NOTHING);
  to.expect(telling(VISIBLE.close, message));
}

function closeRetired(to: ServerConnection, limit: number): void {
  for (const { close } of to.prepared.takeClosable(limit)) {
    to.out.add(close);
    to.expect(HIDDEN_CLOSE);
  }
}
