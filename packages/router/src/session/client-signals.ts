// Serves pg_cancel_backend() and pg_terminate_backend() for the process ID that a client got at its login. No server
// knows such an ID. The router therefore checks the caller's rights as pg_signal_backend in signalfuncs.c does,
// lets the statement run, and turns the server's `false` into the signal and `true`.

import { tokenizeSql } from '@understudy/sql';
import { BackendMessageType, backend, FrontendMessageType, frontend } from '@understudy/wire';
import { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { FOR_CLIENT, type ResponseHandler } from '../backend/pending-responses.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import { type SessionComponents } from '../frontend/session-components.ts';
import { type ClientSignal } from '../frontend/session-context.ts';
import { type ClientMessage, type ClientRequest } from '../requests/client-request.ts';
import { readParameters } from '../requests/setting-names.ts';

/** The largest PID on Linux (PID_MAX_LIMIT). The process IDs of clients start here, so no backend has one of them. */
export const MIN_CLIENT_PROCESS_ID = 4_194_304;
const MAX_PROCESS_ID = 0x7fffffff;
/** For further IDs in one statement, the caller gets only the server's warning. */
const MAX_CHECKED_IDS = 100;

const SIGNATURES = {
  cancel: 'pg_catalog.pg_cancel_backend(integer)',
  terminate: 'pg_catalog.pg_terminate_backend(integer, bigint)',
} as const;

/** IDs are looked for in this many bytes of a text or a parameter. */
const MAX_SEARCHED_BYTES = 64 * 1024;

/**
 * Call this for a request that `signalsBackend`, on its idle connection. Resolves to the handler of its execution.
 * Rejects with `StatementRefused` if the caller lacks the right, or the router cannot deliver the signal.
 */
export async function prepareClientSignal(
  { context, state, backends }: SessionComponents<'context' | 'state' | 'backends'>,
  request: ClientRequest,
  connection: BackendConnection,
): Promise<ResponseHandler> {
  const executions = request.messages.flatMap(describeExecution);
  const ids = executions.flatMap(each => each.ids).filter(id => id >= MIN_CLIENT_PROCESS_ID && id <= MAX_PROCESS_ID);
  const [processId] = ids;
  if (processId === undefined || state.status === 'E') return FOR_CLIENT;
  const { isBareCall, functions } = request.executedTexts[0]!.parsed;
  const isLoneCall = isBareCall && functions.length === 1 && executions[0]!.hasOneArgument;
  const signal = (Object.keys(SIGNATURES) as ClientSignal[]).find(
    each => isLoneCall && functions[0]!.name === `pg_${each}_backend`,
  );
  const roles = await Promise.all(ids.slice(0, MAX_CHECKED_IDS).map(id => context.signalClient(id, null)));
  // The connection may belong to another client by now.
  if (backends.primary !== connection) throw new Error('the connection is gone');
  // In another statement, a number may be anything, such as an OID.
  if (signal === undefined && roles.every(each => each === null)) return FOR_CLIENT;
  const [role = null] = roles;
  if (signal !== undefined && role === null)
    throw refuse('42704', `process ${processId} is not a client of any proxy that answers`);
  if (signal === undefined || executions.length > 1 || !request.complete || state.transaction?.mayHaveChangedSettings)
    throw refuse('0A000', "a client's process ID needs a statement of its own, such as SELECT pg_cancel_backend($1)");
  const allowed = await connection.query(`SELECT FROM pg_catalog.pg_roles caller, pg_catalog.pg_roles target
    WHERE caller.rolname OPERATOR(pg_catalog.=) CURRENT_USER AND target.rolname OPERATOR(pg_catalog.=) ${quoteAsciiLiteral(role!)}
      AND pg_catalog.has_function_privilege(${quoteAsciiLiteral(SIGNATURES[signal])}, 'EXECUTE')
      AND (caller.rolsuper OR NOT target.rolsuper
        AND (pg_catalog.pg_has_role(target.oid, 'USAGE') OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE')))`);
  if (allowed.length === 0)
    throw refuse('42501', `permission denied to ${signal === 'cancel' ? 'cancel query' : 'terminate process'}`);
  return {
    dropsNoticesOf: 'pg_signal_backend',
    rewrite: frame => {
      if (frame[0] !== BackendMessageType.dataRow) return frame;
      queueMicrotask(() => void context.signalClient(processId, signal));
      return backend.encodeDataRow([frame.at(-1) === 0 ? '\x01' : 't']);
    },
  };
}

const refuse = (code: string, message: string): StatementRefused =>
  new StatementRefused({ severity: 'ERROR', code, message });

/** Returns the numbers among the constants and parameters of a Query or a Bind. */
function describeExecution(message: ClientMessage): { hasOneArgument: boolean; ids: number[] }[] {
  const { type, chunk, start, end, statement } = message;
  const isBind = type === FrontendMessageType.bind && statement !== null;
  if (!isBind && type !== FrontendMessageType.query) return [];
  const text = isBind
    ? statement.text.textAndParameterTypes.toString('latin1', 0, statement.text.textBytes - 1)
    : frontend.readQuery(chunk, start, end);
  const tokens = tokenizeSql(text.slice(0, MAX_SEARCHED_BYTES));
  const constants = tokens.filter(({ kind }) => kind === 'number' || kind === 'string').map(each => each.text);
  const parameters = isBind ? readParameters(message) : [];
  const values = parameters.map(({ value, isBinary }) =>
    isBinary && value?.length === 4 ? value.readInt32BE() : value?.subarray(0, MAX_SEARCHED_BYTES),
  );
  return [
    {
      hasOneArgument: tokens.every(each => each.text !== ','),
      ids: (`${constants} ${values}`.match(/\d+/g) ?? []).map(Number),
    },
  ];
}
