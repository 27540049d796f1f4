// A preamble consists of the router's statements that a request relies on, such as those that restore its settings.
// They are written together with the request, with no Sync in between. If one fails, the server therefore skips the
// request. The router then closes the connection, and retries the request with one exchange for each step.
// A position report has a Sync, so the speculative read behind it may still run. Its response is discarded.
//
// Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-PIPELINING

import { frontend } from '@understudy/wire';
import type { BackendConnection } from './connection.ts';
import type { ResponseHandler } from './pending-responses.ts';
import type { SettingValueMap } from './settings-set.ts';

/** A refusal costs a connection, and its cause may last, such as a missing privilege. */
const BACKOFF_MS = 10_000;
const backoffEndsAtMs = new WeakMap<object, number>();

/** A cancel, a timeout and a conflict with recovery say nothing about the next statement. */
const TRANSIENT_SQLSTATES: ReadonlySet<string> = new Set(['57014', '40001']);

/** Records that the server has refused a statement that the router had pipelined with a client's. */
export function recordRefusal(connection: BackendConnection, sqlstate: string): void {
  if (TRANSIENT_SQLSTATES.has(sqlstate)) return;
  backoffEndsAtMs.set(connection.pool ?? connection, performance.now() + BACKOFF_MS);
}

/** Returns false for a while after {@link recordRefusal} for any connection of the same pool. */
export function mayPipelineOwnStatements(connection: BackendConnection): boolean {
  const endsAtMs = backoffEndsAtMs.get(connection.pool ?? connection);
  return endsAtMs === undefined || performance.now() >= endsAtMs;
}

/** Returns true if a preamble may apply these settings. The encoding must stay, because a Parse depends on it. */
export function mayApplyInPreamble(connection: BackendConnection, { values }: SettingValueMap): boolean {
  const encoding = values.get('client_encoding');
  return (
    mayPipelineOwnStatements(connection) &&
    (encoding === connection.appliedSettings.values.get('client_encoding') ||
      encoding?.toUpperCase() === connection.parameters.get('client_encoding'))
  );
}

const BIND_AND_EXECUTE: Buffer = Buffer.concat([frontend.encodeBind('', ''), frontend.encodeExecute()]);
const encodeStatement = (sql: string): Buffer[] => [frontend.encodeParse('', sql), BIND_AND_EXECUTE];
/** The session's defaults might make the transaction wait for a safe snapshot. */
const BEGIN = encodeStatement('BEGIN ISOLATION LEVEL READ COMMITTED');
const COMMIT = encodeStatement('COMMIT');

/** Queues statements in a transaction of their own, without a Sync. No transaction may be open. */
export function queueTransaction(
  connection: BackendConnection,
  statements: readonly string[],
  handler: ResponseHandler,
): void {
  connection.exchange(Buffer.concat([...BEGIN, ...statements.flatMap(encodeStatement), ...COMMIT]), handler);
}
