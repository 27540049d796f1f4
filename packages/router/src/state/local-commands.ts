// Recognizes the requests that concern only state that the router keeps for the session, so that no server has to run
// them. Drivers and pools send many of these: PDO a DEALLOCATE after each statement, psycopg 3 a DEALLOCATE ALL after a
// rollback, and pools an empty query before they hand out a connection and DISCARD ALL when they get it back.
//
// A request that would fail goes to a server, which reports PostgreSQL's own error. The exception is a simple Query in
// a failed transaction.

import type { Statement, StatementCacheEntry } from '@understudy/sql';
import { FrontendMessageType, frontend } from '@understudy/wire';
import { type ClientMessage, type ClientRequest, listMessageTypes } from '../requests/client-request.ts';
import type { SessionState } from './session-state.ts';

/**
 * A command that the router runs itself, named by its command tag. The tag is empty for an empty query, and for a
 * request that only closes statements. `SELECT 1` is the tag of `SELECT pg_advisory_unlock_all()`.
 */
export type LocalCommand =
  '' | 'DEALLOCATE' | 'DEALLOCATE ALL' | 'DISCARD ALL' | 'RESET' | 'CLOSE CURSOR ALL' | 'UNLISTEN' | 'SELECT 1';

/**
 * Returns the request's commands if each of its statements is one, or null if it needs a server. `hasDedicatedBackend`
 * means that the session keeps its backend, which may hold state that the router does not track.
 */
export function findLocalCommands(
  request: ClientRequest,
  state: SessionState,
  hasDedicatedBackend: boolean,
): readonly LocalCommand[] | null {
  const text = request.texts[0];
  const commands = text?.parsed.statements.length
    ? text.parsed.statements.map((each, i) => toLocalCommand(request, text, each, i))
    : ['' as const];
  if (!commands.every(command => command !== null) || state.settings.receivesLogMessages || !isSingleExecution(request))
    return null;
  if (state.status === 'E') return request.kind === 'query' ? commands : null;
  // A server rejects several statements in a Parse, and DISCARD ALL beside others.
  if (commands.length > 1 && (request.kind !== 'query' || commands.includes('DISCARD ALL'))) return null;
  const mayHaveBackendState = hasDedicatedBackend || state.mayHaveUnauditedState;
  const needsServer = (command: LocalCommand): boolean => {
    switch (command) {
      case '':
        // A pinned client sends an empty query to check its own backend, or to receive the pending notifications.
        return request.texts.length > 0 && state.pins.isPinned;
      case 'DEALLOCATE':
        return !dropsProtocolStatement(request) || wouldFixSnapshot(state);
      case 'DEALLOCATE ALL':
        return mayHaveBackendState || state.pins.has('statements prepared with SQL') || wouldFixSnapshot(state);
      default:
        return mayHaveBackendState || state.pins.isPinned || state.status !== 'I';
    }
  };
  return commands.some(needsServer) ? null : commands;
}

function toLocalCommand(
  { kind }: ClientRequest,
  text: StatementCacheEntry,
  statement: Statement,
  index: number,
): LocalCommand | null {
  const effect = text.parsed.effectsByStatement[index]?.[0];
  if (effect?.kind === 'advisory-unlock' && kind === 'query') {
    // An alias or a clause would change the result.
    const sql = Buffer.from(text.fingerprint).toString().split(';').filter(Boolean)[index];
    return sql?.trim().toLowerCase() === 'select pg_advisory_unlock_all()' ? 'SELECT 1' : null;
  }
  if (effect === undefined || statement.kind !== 'session') return null;
  if (effect.kind === 'deallocate') return effect.name === null ? 'DEALLOCATE ALL' : 'DEALLOCATE';
  if (effect.kind === 'discard' && effect.target === 'all') return 'DISCARD ALL';
  if (effect.kind === 'close-cursor' && effect.name === null) return 'CLOSE CURSOR ALL';
  if (effect.kind === 'unlisten' && effect.channel === null) return 'UNLISTEN';
  return effect.kind === 'reset-all' ? 'RESET' : null;
}

/**
 * DEALLOCATE takes a snapshot (PlannedStmtRequiresSnapshot in pquery.c). Above READ COMMITTED, the first
 * snapshot determines what the whole transaction sees, and only a server can take it.
 */
const wouldFixSnapshot = ({ transaction, transactionHasWritten, isTransactionReadCommitted }: SessionState): boolean =>
  transaction !== null && !transaction.hasRunQuery && !transactionHasWritten && !isTransactionReadCommitted;

/** The extended protocol qualifies only if it parses and executes the DEALLOCATE at once, as the unnamed statement. */
function dropsProtocolStatement({ kind, messages, statements }: ClientRequest): boolean {
  if (kind === 'query') return messages[0]?.statement?.state === 'accepted';
  const parsed = messages.find(({ type }) => type === FrontendMessageType.parse)?.statement;
  return statements.length === 1 && parsed?.clientName === '' && parsed.deallocates?.state === 'accepted';
}

const SINGLE_EXECUTION = /^(?:Q|C*P?D?(?:Bd?E)?C*[SH])$/;

/** Returns true if the request runs at most one statement, once, and none of its messages can fail. */
function isSingleExecution(request: ClientRequest): boolean {
  const { complete, runsUnknownSql, kind, messages, texts } = request;
  if (!complete || runsUnknownSql) return false;
  // The router's own request that starts a replay is a Query without a text.
  if (kind === 'query') return texts.length === 1 && messages.length <= 1;
  const { statement = null } = messages.find(({ type }) => type !== FrontendMessageType.close) ?? {};
  return (
    SINGLE_EXECUTION.test(listMessageTypes(request)) &&
    messages.every(
      message => ALWAYS_SUCCEED.has(message.type) || (message.statement === statement && succeeds(message)),
    )
  );
}

const ALWAYS_SUCCEED: ReadonlySet<number> = new Set([
  FrontendMessageType.close,
  FrontendMessageType.flush,
  FrontendMessageType.sync,
]);

/** Returns true for a message about a valid statement without parameters, and about no portal but the unnamed one. */
function succeeds({ type, chunk, start, end, statement, targetsPortal }: ClientMessage): boolean {
  if (statement === null || statement.state === 'refused' || statement.conflictsWith !== null) return false;
  const { textAndParameterTypes, textBytes } = statement.text;
  if (!textAndParameterTypes.subarray(textBytes).equals(ZERO_COUNT)) return false;
  if (targetsPortal) return frontend.readDescribeOrCloseTarget(chunk, start, end).name === '';
  if (type === FrontendMessageType.execute) return frontend.readExecute(chunk, start, end).portal === '';
  if (type !== FrontendMessageType.bind) return true;
  const parameters = chunk.toString('hex', frontend.findBindParametersOffset(chunk, start, end), end);
  return frontend.readBindNames(chunk, start, end).portal === '' && NO_PARAMETERS.test(parameters);
}

const ZERO_COUNT: Buffer = Buffer.alloc(2);
/** The end of a Bind in hexadecimal: at most one parameter format, no parameters, and at most one result format. */
const NO_PARAMETERS = /^(?:0000|0001000[01])0000(?:0000|0001000[01])$/;
