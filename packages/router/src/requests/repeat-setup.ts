// Runs a transaction's savepoints and settings again, ahead of another request and hidden from the client.

import { findStatementEnds } from '@understudy/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { ResponseHandler } from '../backend/pending-responses.ts';
import { type ClientMessage, type ClientRequest } from './client-request.ts';
import { describeRequest } from './description/describe-request.ts';
/** Returns true if the setup request has the same response wherever it succeeds, so that it needs no comparison. */
export function isRepeatableUnseen(request: ClientRequest): boolean {
  const { kind, messages, statements, progress } = request;
  if (!describeRequest(request).isRepeatableSetup) return false;
  if (statements.some(statement => progress.internalCommands?.(statement).length)) return false;
  if (kind === 'extended') return true;
  // A server reads a whole query string under the settings from before it.
  const { chunk, start, end } = messages[0]!;
  return statements.length === 1 || !/[\\\x80-\xff]/.test(chunk.toString('latin1', start + FRAME_HEADER_BYTES, end));
}

/** Queues a request for which {@link isRepeatableUnseen} is true, without a Sync. */
export function repeatSetup(
  { messages }: ClientRequest,
  connection: BackendConnection,
  handler: ResponseHandler,
): void {
  for (const message of messages) repeatMessage(message, connection, handler);
}

const TEXT_END_WITHOUT_PARAMETERS: Buffer = Buffer.alloc(3);
const BIND: Buffer = frontend.encodeBind('', '');
const EXECUTE: Buffer = frontend.encodeExecute();

/** Runs a Query or a Bind again, as unnamed statements. A Query itself would let the server continue after an error. */
function repeatMessage(message: ClientMessage, connection: BackendConnection, handler: ResponseHandler): void {
  const { type, chunk, start, end, statement } = message;
  if (type === FrontendMessageType.bind) {
    connection.exchange(statement!.text.unnamedParse, handler);
    connection.forwardBind(message, '', handler);
    connection.exchange(EXECUTE, handler);
  } else if (type === FrontendMessageType.query) {
    const text = chunk.subarray(start + FRAME_HEADER_BYTES, end - 1);
    const ends = findStatementEnds(text);
    for (const [i, to] of ends.entries()) {
      const sql = Buffer.concat([text.subarray(ends[i - 1] ?? 0, to), TEXT_END_WITHOUT_PARAMETERS]);
      connection.exchange(Buffer.concat([frontend.encodeParseWithName('', sql), BIND, EXECUTE]), handler);
    }
  }
}
