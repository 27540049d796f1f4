// Adds the router's own commands between a client's statements, in the same transaction. The router uses these internal
// commands to restore the client's startup settings after a RESET. The client sees no response to an internal command
// unless the command fails.

import { findStatementEnds } from '@understudy/core/sql';
import { BackendMessageType, FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';
import type { ClientMessage } from './client-request.ts';

const INTERNAL_STATEMENT_NAME = `${STATEMENT_NAME_PREFIX}inserted`;

/**
 * Sends an internal command in the middle of an extended-protocol request. The command uses its own statement and
 * portal name, so that the client's unnamed statement and portal survive.
 */
export function sendInternalExtendedCommand(command: string, connection: BackendConnection): void {
  connection.exchange(frontend.encodeClose({ kind: 'statement', name: INTERNAL_STATEMENT_NAME }), INTERNAL);
  connection.exchange(frontend.encodeParse(INTERNAL_STATEMENT_NAME, command), INTERNAL);
  connection.exchange(frontend.encodeBind(INTERNAL_STATEMENT_NAME, INTERNAL_STATEMENT_NAME), INTERNAL);
  connection.exchange(frontend.encodeExecute(INTERNAL_STATEMENT_NAME), INTERNAL);
  connection.exchange(frontend.encodeClose({ kind: 'portal', name: INTERNAL_STATEMENT_NAME }), INTERNAL);
}

/**
 * Sends the client's simple Query with the internal commands `commands[i]` added after statement i.
 * `handler` receives only the responses to the client's statements.
 */
export function sendQueryWithInternalCommands(
  { chunk, start, end }: ClientMessage,
  commands: readonly (readonly string[])[],
  handler: ResponseHandler,
  connection: BackendConnection,
): void {
  const text = chunk.subarray(start + FRAME_HEADER_BYTES, end);
  const parts = [chunk.subarray(start, start + FRAME_HEADER_BYTES)];
  /**
   * One element per expected CommandComplete: the text length of the internal command, or 0 for one of the client's
   * statements.
   */
  const internalCommandLengths: number[] = [];
  let copiedUpTo = 0;
  for (const [i, statementEnd] of findStatementEnds(text.subarray(0, -1)).entries()) {
    const internalCommands = (commands[i] ?? []).map(command => `; ${command}`);
    parts.push(text.subarray(copiedUpTo, statementEnd), Buffer.from(internalCommands.join('')));
    internalCommandLengths.push(0, ...internalCommands.map(({ length }) => length));
    copiedUpTo = statementEnd;
  }

  let [completedCommands, completedClientStatements, addedCharacters] = [0, 0, 0];
  let clientTag: Buffer | null = null;
  const rewrite = (frame: Buffer): Buffer | null => {
    if (frame[0] === BackendMessageType.errorResponse) return shiftErrorPosition(frame, addedCharacters);
    if (frame[0] !== BackendMessageType.commandComplete) return frame;
    const internalCommandLength = internalCommandLengths[completedCommands++] ?? 0;
    addedCharacters += internalCommandLength;
    if (internalCommandLength === 0) clientTag = frame;
    // The last CommandComplete of a Query confirms its commit, so a statement's tag waits for the commands after it.
    if (internalCommandLengths[completedCommands]) return null;
    completedClientStatements += 1;
    return clientTag;
  };
  connection.exchange(buildFrame([...parts, text.subarray(copiedUpTo)]), {
    rewrite,
    onDone: ok => handler.onDone?.(ok, completedClientStatements),
  });
}

/**
 * Moves the position field of an ErrorResponse back by `characters`, so that the position refers to the client's
 * original text. The other fields keep their bytes, whatever the encoding.
 */
function shiftErrorPosition(error: Buffer, characters: number): Buffer {
  const fields = error
    .toString('latin1', FRAME_HEADER_BYTES)
    .replace(/(?<=\0P)\d+/, position => String(Number(position) - characters));
  return buildFrame([error.subarray(0, FRAME_HEADER_BYTES), Buffer.from(fields, 'latin1')]);
}

function buildFrame(parts: readonly Buffer[]): Buffer {
  const frame = Buffer.concat(parts);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}
