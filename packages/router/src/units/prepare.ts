// Makes a client's prepared statements available on whichever backend runs them.
//
// PostgreSQL fixes a statement's parameter types and result columns when it parses it. The client's Parse is therefore bound to the description that the first backend returned ({@link PreparedStatement.backendStatement}). Any other backend prepares the text with the same parameter types and describes it, hidden from the client. If the columns differ, the client gets the error that a single server would give. A recent parse of the same text can stand in for a new Parse, which saves the backend that work.

import { performance } from 'node:perf_hooks';
import type { CachedStatement, Statement } from '@understudy/core/sql';
import { type ErrorFields, errorResponse, frontend, Frontend } from '@understudy/wire';
import type { ClientMessage, ClientUnit } from './client-unit.ts';
import { type Description, describing } from '../servers/description.ts';
import { type Expectation, GIVEN_PARSE_COMPLETE, VISIBLE } from '../servers/expectations.ts';
import type { Outcome, PreparedStatement } from '../servers/prepared.ts';
import { refusal } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { isWorthPreparing, SERVER_NAME_PREFIX, type ServerStatement, type Texts } from '../servers/statements.ts';


/** A request and the connection on which it is being sent. */
export interface Sending {
  readonly unit: ClientUnit;
  readonly to: ServerConnection;
  readonly texts: Texts;
}

export const HIDDEN_CLOSE: Expectation = { ...VISIBLE.close, hidden: true };

/** PostgreSQL's error for a statement whose result columns have changed since it was parsed. Drivers recognize it by the routine name, and prepare the statement again. */
export const RESULT_CHANGED: ErrorFields = {
  severity: 'ERROR',
  code: '0A000',
  message: 'cached plan must not change result type',
  others: new Map([
    [0x46, 'plancache.c'],
    [0x52, 'RevalidateCachedQuery'],
  ]),
};
export const RESULT_CHANGED_FRAME: Buffer = errorResponse(RESULT_CHANGED);

/** For utility commands PostgreSQL keeps only the text (stmt_requires_parse_analysis in analyze.c). */
const NOTHING: Description = { parameters: Buffer.alloc(2), result: '' };
const ANALYZED: ReadonlySet<string> = new Set(['read', 'write', 'unknown']);

/** DECLARE and EXPLAIN count too, because they contain a query with its parameters. */
const isAnalyzed = (statement: Statement): boolean =>
  ANALYZED.has(statement.kind) ||
  statement.reason.code === 'explain-write' ||
  (statement.kind === 'session' && statement.effect.kind === 'declare-cursor');

/** Sends the client's Parse, or responds to it from a recent parse of the same text. The result must reflect what the text means now. */
export function sendParse(message: ClientMessage, statement: PreparedStatement, sending: Sending): void {
  const { unit, to, texts } = sending;
  const { text } = statement;
  const { prepared } = to;
  const { change } = message;
  change?.settle(true, 0);
  // The first message of a request is never skipped.
  const isLater = change !== null && unit.messages[0] !== message;
  const passedOver = isLater ? { passedOver: () => change.settle(false, 0) } : null;
  const isAlike = to.status !== 'E' && prepared.readsLikeOthers && !prepared.mustParse && texts.mayKeep(text);
  prepared.mustParse = false;
  const atMs = performance.now();
  if (isAlike && statement.clientName === '' && !unit.parsesAnew && !to.applied.hearsLog) {
    const known = texts.asReadNow(text, to.readScope, atMs);
    if (known !== null && (mayRunAgain(unit) || known.description?.result === '') && prepared.has(known)) {
      statement.onServers = known;
      statement.state = 'accepted';
      statement.taken = true;
      texts.counts.reused += 1;
      to.expect(passedOver === null ? GIVEN_PARSE_COMPLETE : { ...GIVEN_PARSE_COMPLETE, ...passedOver });
      return;
    }
  }
  texts.counts.sent += 1;
  const parse = passedOver === null ? VISIBLE.parse : { ...VISIBLE.parse, ...passedOver };
  statement.taken = false;
  statement.state = 'pending';
  const scope = to.applied.parseScope;
  const sent = isAlike ? { readScope: to.readScope, definitions: texts.definitions, atMs } : null;
  const read = (description: Description): ServerStatement => {
    statement.state = 'accepted';
    return (statement.onServers = texts.read(text, description, scope, sent));
  };
  const isShared = isAlike && (statement.clientName !== '' || (isWorthPreparing(text) && !to.applied.hearsLog));
  const likely = isShared ? texts.likely(text, scope, to.readScope) : null;
  if (likely !== null && !prepared.has(likely)) {
    const settled = prepared.add(likely);
    statement.onServers = likely;
    free(likely, to);
    to.out.add(frontend.parseWithTail(likely.serverName, text.tail));
    learn(text.sql, parse, likely.describe, to, description => {
      if (description === null) refuse(statement);
      settled(description === null ? 'absent' : read(description) === likely ? 'there' : 'another');
    });
    return;
  }
  const settled = prepared.setUnnamed(statement);
  statement.onServers = null;
  if (statement.clientName === '') to.out.range(message.chunk, message.start, message.end);
  else to.out.add(frontend.parseWithTail('', text.tail));
  learn(text.sql, parse, DESCRIBE_UNNAMED, to, description => {
    if (description === null) refuse(statement);
    else read(description);
    settled(description !== null);
  });
}

/** A cached parse is safe only if the request can be retried unnoticed when the result columns turn out to have changed. */
function mayRunAgain(unit: ClientUnit): boolean {
  return unit.complete && !unit.inTransaction;
}

/** Call this after a request has failed. Returns true, and marks the request, if it relied on a cached parse and must be retried with a real one. */
export function parsesAnew(unit: ClientUnit): boolean {
  if (unit.parsesAnew || !unit.messages.some(({ type, statement }) => type === Frontend.parse && statement?.taken === true)) return false;
  unit.parsesAnew = true;
  return true;
}

const DESCRIBE_UNNAMED: Buffer = frontend.describe({ kind: 'statement', name: '' });

function refuse(statement: PreparedStatement): void {
  if (statement.state === 'pending') statement.state = 'refused';
}

/** Registers the responses to a Parse that was just sent, and adds a hidden Describe where needed. `onDescription` receives the statement's description, or null if the Parse failed. */
function learn(
  sql: CachedStatement,
  parse: Expectation,
  describe: Buffer,
  to: ServerConnection,
  told: (description: Description | null) => void,
): void {
  if (!sql.unit.statements.some(isAnalyzed)) {
    to.expect({ ...parse, settle: ok => told(ok ? NOTHING : null) });
    return;
  }
  to.expect(parse);
  to.out.add(describe);
  to.expect(describing(parse, told));
}

/** Closes the name, so that it is free whatever happened to an earlier attempt. */
function free(statement: ServerStatement, to: ServerConnection): void {
  to.out.add(statement.close);
  to.expect(HIDDEN_CLOSE);
}

/** Prepares the statement on the backend if necessary, and returns its name there. */
export function nameOnServer(statement: PreparedStatement, sending: Sending): string {
  const { to } = sending;
  const { onServers } = statement;
  if (onServers !== null && to.prepared.has(onServers)) return onServers.serverName;
  if (to.prepared.hasUnnamed(statement)) return '';
  if (onServers !== null) return ownOnServer(statement, sending).serverName;
  // The statement was parsed earlier in this request, and another has replaced it as the unnamed statement since.
  to.out.add(frontend.parseWithTail('', statement.text.tail));
  to.expect({ ...HIDDEN_PARSE, settle: to.prepared.setUnnamed(statement) });
  return '';
}

export const HIDDEN_PARSE: Expectation = { ...VISIBLE.parse, hidden: true };

/** Like {@link ensurePrepared}, but always uses a named statement. */
function ownOnServer(statement: PreparedStatement, { unit, to, texts }: Sending): ServerStatement {
  const wanted = statementFor(statement, to, texts);
  if (to.prepared.has(wanted)) return wanted;
  prepareAnew(wanted, HIDDEN_PARSE, to, outcome => {
    if (outcome === 'another') unit.isOutdated = true;
  });
  return wanted;
}

/** Returns the backend statement for a client's statement, and creates one if no backend has described it yet. */
export function onServersOf(statement: PreparedStatement, to: ServerConnection, texts: Texts): ServerStatement {
  statement.onServers ??= texts.statementAlone(statement.text, to.applied.parseScope);
  return statement.onServers;
}

/** Returns the backend statement to use on this connection. Under different settings the text's constants may have another meaning, so it then gets a private statement that other clients do not share. */
function statementFor(statement: PreparedStatement, to: ServerConnection, texts: Texts): ServerStatement {
  const { onServers } = statement;
  if (onServers !== null && to.prepared.has(onServers)) return onServers;
  const scope = to.applied.parseScope;
  if (onServers === null || to.prepared.inDoubt || onServers.scope !== scope) {
    statement.onServers = texts.statementAlone(statement.text, scope, onServers?.description ?? null);
    return statement.onServers;
  }
  return onServers;
}

/** Prepares a statement that another backend has parsed, and reports whether the result columns match. */
function prepareAnew(statement: ServerStatement, parse: Expectation, to: ServerConnection, became: (outcome: Outcome) => void): void {
  const settled = to.prepared.add(statement);
  free(statement, to);
  to.out.add(statement.parse);
  learn(statement.text.sql, parse, statement.describe, to, description => {
    statement.description ??= description;
    const outcome = description === null ? 'absent' : description.result === statement.description?.result ? 'there' : 'another';
    settled(outcome);
    became(outcome);
  });
}

/** Sends the client's Parse of a DEALLOCATE, rewritten to use the backend's name for the statement. */
export function sendDeallocate(statement: PreparedStatement, target: PreparedStatement, sending: Sending): void {
  const { to, texts } = sending;
  const text = Buffer.from(`DEALLOCATE "${onServersOf(target, to, texts).serverName}"\0`);
  const renamed = { ...statement.text, tail: Buffer.concat([text, NOTHING.parameters]), textBytes: text.length };
  statement.onServers = texts.statementAlone(renamed, to.applied.parseScope, NOTHING);
  prepareAnew(statement.onServers, VISIBLE.parse, to, outcome => {
    statement.state = outcome === 'there' ? 'accepted' : 'refused';
  });
}

/** Returns the request's statements that this backend lacks and whose result columns the client already knows. If the request does more than read, they must be validated before it runs. */
export function toConfirm({ messages, invalid }: ClientUnit, to: ServerConnection): readonly PreparedStatement[] {
  if (invalid?.on === to) return NONE;
  let found: PreparedStatement[] | null = null;
  for (const { type, statement, ofPortal } of messages) {
    if (statement === null || ofPortal || (type !== Frontend.bind && type !== Frontend.describe)) continue;
    const { onServers } = statement;
    if (statement.state !== 'accepted' || onServers === null || !onServers.description?.result) continue;
    if (to.prepared.has(onServers) || to.prepared.hasUnnamed(statement)) continue;
    if (!messages.some(other => other.type === Frontend.parse && other.statement === statement)) (found ??= []).push(statement);
  }
  return found ?? NONE;
}

const NONE: readonly PreparedStatement[] = [];

/** Prepares the statements on an idle connection. Returns the first one that PostgreSQL would refuse to run, or null if all are valid. Rejects with `StatementRefused` if this failed the open transaction or was cancelled. */
export async function confirm(
  statements: readonly PreparedStatement[],
  to: ServerConnection,
  texts: Texts,
): Promise<ClientUnit['invalid']> {
  let why = null as ErrorFields | null;
  let first = null as { readonly statement: PreparedStatement; readonly outcome: Outcome } | null;
  const parse = { ...HIDDEN_PARSE, refused: (fields: ErrorFields) => (why = fields) };
  await new Promise<void>((resolve, reject) => {
    for (const statement of statements) {
      const wanted = statementFor(statement, to, texts);
      if (to.prepared.has(wanted)) continue;
      prepareAnew(wanted, parse, to, outcome => {
        if (outcome !== 'there') first ??= { statement, outcome };
      });
    }
    const settle = (ok: boolean): void => (ok ? resolve() : reject(new Error('the connection was lost')));
    to.expect({ ...VISIBLE.sync, hidden: true, settle });
    to.prepared.groupEnds();
    to.out.add(frontend.SYNC);
    to.out.flush();
  });
  if (first === null) return null;
  const error = first.outcome === 'another' || why === null ? RESULT_CHANGED : why;
  // A cancel applies to the whole request.
  if (to.status === 'E' || error.code.startsWith('57')) throw refusal(error);
  return { statement: first.statement, error: errorResponse(error), on: to };
}

/** Makes the backend fail in place of a message, so that earlier messages run and later ones are skipped. The client receives `error`. */
export function sendFailure(error: Buffer, to: ServerConnection): void {
  to.out.add(FAIL);
  to.expect({ ...HIDDEN_PARSE, failsWith: error });
}

/** Deliberately invalid SQL. The wording is for readers of the server log. */
const FAIL: Buffer = frontend.parse(`${SERVER_NAME_PREFIX}none`, 'this prepared statement is no longer valid');
