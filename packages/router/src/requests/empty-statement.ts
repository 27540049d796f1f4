// Uses an empty statement with a client statement's parameter types, where a server would not look at that statement's
// text. The router may have to prepare the text on this backend first, which fails in a failed transaction or after a
// schema change, so the client would otherwise get a different error than from a server.
//
// Source: exec_bind_message and exec_describe_statement_message in src/backend/tcop/postgres.c

import { findStatementEnds, type Statement } from '@understudy/sql';
import { BackendMessageType, FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import { EMPTY_STATEMENT_NAME } from '../backend/prepared-statements.ts';
import { type CachedQueryText, copyText } from '../backend/query-text-cache.ts';
import { listUserDefinedTypes, type StatementDescription } from '../backend/statement-description.ts';
import type { ClientMessage } from './client-request.ts';

const CLOSE: Buffer = frontend.encodeClose({ kind: 'statement', name: EMPTY_STATEMENT_NAME });

/**
 * Checks the number and the values of a Bind's parameters, hidden from the client unless that fails. Does nothing for a
 * statement without result columns, or with a user-defined parameter type, whose input code must not run twice.
 */
export function sendParameterCheck(
  message: ClientMessage,
  connection: BackendConnection,
  handler: ResponseHandler = INTERNAL,
): void {
  const { statement, chunk, start, end } = message;
  const description = statement?.backendStatement?.description;
  if (!description?.resultColumnsKey || listUserDefinedTypes(description.parameterTypes).length > 0) return;
  const { portal } = frontend.readBindNames(chunk, start, end);
  prepareEmptyStatement(description, connection, handler);
  connection.forwardBind(message, EMPTY_STATEMENT_NAME, handler);
  connection.exchange(frontend.encodeClose({ kind: 'portal', name: portal }), handler);
  connection.exchange(CLOSE, handler);
}

/** Answers the client's Describe with the response that it got when it was parsed. */
export function sendRecordedDescription(description: StatementDescription, connection: BackendConnection): void {
  // A server refuses to describe rows in a failed transaction, and the error that fails it may not have arrived yet.
  // The Parse of a utility command is refused in the same way, and takes no snapshot.
  prepareEmptyStatement(description, connection, INTERNAL, description.resultColumnsKey === '' ? '' : DEALLOCATE_SQL);
  connection.exchange(frontend.encodeDescribe({ kind: 'statement', name: EMPTY_STATEMENT_NAME }), {
    rewrite: frame => (frame[0] === BackendMessageType.noData ? description.response! : frame),
  });
  connection.exchange(CLOSE, INTERNAL);
}

/** Takes the place of a client's DEALLOCATE. The real statement stays on the backend, where other clients share it. */
const DEALLOCATE_SQL: string = `DEALLOCATE "${EMPTY_STATEMENT_NAME}"`;

/** Returns a copy of a DEALLOCATE's text that has `DEALLOCATE_SQL` and no parameters. */
export function withDeallocateSql(text: CachedQueryText): CachedQueryText {
  const sql = Buffer.from(`${DEALLOCATE_SQL}\0`);
  return { ...text, ...copyText(Buffer.concat([sql, Buffer.alloc(2)]), sql.length) };
}

/** Returns the client's Query with `DEALLOCATE_SQL` in place of its DEALLOCATE. Its other statements are savepoints. */
export function encodeQueryWithDeallocateSql(
  { chunk, start, end }: ClientMessage,
  statements: readonly Statement[],
): Buffer {
  if (statements.length === 1) return frontend.encodeQuery(DEALLOCATE_SQL);
  const textStart = start + FRAME_HEADER_BYTES;
  const boundaries = [0, ...findStatementEnds(chunk.subarray(textStart, end - 1))];
  const index = statements.findIndex(({ kind }) => kind === 'session');
  const frame = Buffer.concat([
    chunk.subarray(start, textStart + boundaries[index]!),
    Buffer.from(`;${DEALLOCATE_SQL}`),
    chunk.subarray(textStart + boundaries[index + 1]!, end),
  ]);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}

/** Makes the next `DEALLOCATE_SQL` succeed or fail, depending on whether the client's statement exists. */
export function prepareForDeallocate(exists: boolean, connection: BackendConnection): void {
  if (exists) return prepareEmptyStatement({ parameterTypes: Buffer.alloc(2) }, connection);
  connection.exchange(CLOSE, INTERNAL);
}

/** An earlier error may have made the backend skip the last Close, so the name is closed first. */
function prepareEmptyStatement(
  { parameterTypes }: Pick<StatementDescription, 'parameterTypes'>,
  connection: BackendConnection,
  handler: ResponseHandler = INTERNAL,
  sql = '',
): void {
  connection.exchange(CLOSE, handler);
  connection.exchange(
    frontend.encodeParseWithName(EMPTY_STATEMENT_NAME, Buffer.concat([Buffer.from(`${sql}\0`), parameterTypes])),
    handler,
  );
}
