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

/**
 * Statements on their way to a server, which may know them or not. PostgreSQL fixes the parameters and the result of a statement when it parses it. So what a client's
 * Parse has led to ({@link PreparedStatement.onServers}) is what it has wherever it runs later: there it is prepared with the same types, and looked at.
 */

/** A unit, and where it goes. */
export interface Sending {
  readonly unit: ClientUnit;
  readonly to: ServerConnection;
  readonly texts: Texts;
}

export const HIDDEN_CLOSE: Expectation = { ...VISIBLE.close, hidden: true };

/** What PostgreSQL answers when a statement would give other columns than when it was parsed. Drivers know it by the routine, and prepare anew. */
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

/** Of commands that are no queries PostgreSQL keeps nothing but the text (stmt_requires_parse_analysis in analyze.c). */
const NOTHING: Description = { parameters: Buffer.alloc(2), result: '' };
const ANALYZED: ReadonlySet<string> = new Set(['read', 'write', 'unknown']);

/** DECLARE and EXPLAIN have a query in them, and its parameters. */
const isAnalyzed = (statement: Statement): boolean =>
  ANALYZED.has(statement.kind) ||
  statement.reason.code === 'explain-write' ||
  (statement.kind === 'session' && statement.effect.kind === 'declare-cursor');

/** The client's own Parse: it must lead to what the server makes of the text now. */
export function sendParse(message: ClientMessage, statement: PreparedStatement, sending: Sending): void {
  const { unit, to, texts } = sending;
  const { text } = statement;
  const { prepared } = to;
  const { change } = message;
  change?.settle(true, 0);
  // What comes first in its group is never passed over.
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

/** Where a server finds that a result has changed since it was last read, nobody but the router is to know. */
function mayRunAgain(unit: ClientUnit): boolean {
  return unit.complete && !unit.inTransaction;
}

/**
 * The unit has failed, or was refused. True: it relied on what a server had made of a text a moment ago, and must be run again, parsed by a server now.
 */
export function parsesAnew(unit: ClientUnit): boolean {
  if (unit.parsesAnew || !unit.messages.some(({ type, statement }) => type === Frontend.parse && statement?.taken === true)) return false;
  unit.parsesAnew = true;
  return true;
}

const DESCRIBE_UNNAMED: Buffer = frontend.describe({ kind: 'statement', name: '' });

function refuse(statement: PreparedStatement): void {
  if (statement.state === 'pending') statement.state = 'refused';
}

/** A Parse was sent. `told`: what the server has made of the text; null: nothing. */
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

/** Whatever became of an earlier attempt, the name is free after this. */
function free(statement: ServerStatement, to: ServerConnection): void {
  to.out.add(statement.close);
  to.expect(HIDDEN_CLOSE);
}

/** After this the server has the statement under the name that is returned. */
export function nameOnServer(statement: PreparedStatement, sending: Sending): string {
  const { to } = sending;
  const { onServers } = statement;
  if (onServers !== null && to.prepared.has(onServers)) return onServers.serverName;
  if (to.prepared.hasUnnamed(statement)) return '';
  if (onServers !== null) return ownOnServer(statement, sending).serverName;
  // Its Parse is a part of the same unit, and another one has taken the place since.
  to.out.add(frontend.parseWithTail('', statement.text.tail));
  to.expect({ ...HIDDEN_PARSE, settle: to.prepared.setUnnamed(statement) });
  return '';
}

export const HIDDEN_PARSE: Expectation = { ...VISIBLE.parse, hidden: true };

/** The same, under a name that is not empty. */
function ownOnServer(statement: PreparedStatement, { unit, to, texts }: Sending): ServerStatement {
  const wanted = statementFor(statement, to, texts);
  if (to.prepared.has(wanted)) return wanted;
  prepareAnew(wanted, HIDDEN_PARSE, to, outcome => {
    if (outcome === 'another') unit.isOutdated = true;
  });
  return wanted;
}

/** What the client's statement is on servers, though none may have said so yet. */
export function onServersOf(statement: PreparedStatement, to: ServerConnection, texts: Texts): ServerStatement {
  statement.onServers ??= texts.statementAlone(statement.text, to.applied.parseScope);
  return statement.onServers;
}

/** What the client's statement is on this connection. Under other settings constants in the text may mean something else: others must not take it for theirs. */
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

/** Prepares on a server what another one has parsed: it must come to the same there. */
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

/** The client's Parse of a DEALLOCATE of a statement, which the server knows by another name. */
export function sendDeallocate(statement: PreparedStatement, target: PreparedStatement, sending: Sending): void {
  const { to, texts } = sending;
  const text = Buffer.from(`DEALLOCATE "${onServersOf(target, to, texts).serverName}"\0`);
  const renamed = { ...statement.text, tail: Buffer.concat([text, NOTHING.parameters]), textBytes: text.length };
  statement.onServers = texts.statementAlone(renamed, to.applied.parseScope, NOTHING);
  prepareAnew(statement.onServers, VISIBLE.parse, to, outcome => {
    statement.state = outcome === 'there' ? 'accepted' : 'refused';
  });
}

/**
 * Statements that the unit uses, that the server lacks, and whose result its client knows. Where it does more than to read, what they have become must be known
 * before they run.
 */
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

/**
 * Prepares them on a connection that nothing is under way on, and returns the first that PostgreSQL would have refused to run. Rejects with StatementRefused when the
 * transaction that is open has failed by that.
 */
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
  // A cancel is meant for all of the unit.
  if (to.status === 'E' || error.code.startsWith('57')) throw refusal(error);
  return { statement: first.statement, error: errorResponse(error), on: to };
}

/** Has the server fail in the place of a message, so that what came before it is done and what follows is passed over. The client gets `error`. */
export function sendFailure(error: Buffer, to: ServerConnection): void {
  to.out.add(FAIL);
  to.expect({ ...HIDDEN_PARSE, failsWith: error });
}

/** No SQL; the words are for whoever reads the server's log. */
const FAIL: Buffer = frontend.parse(`${SERVER_NAME_PREFIX}none`, 'this prepared statement is no longer valid');
