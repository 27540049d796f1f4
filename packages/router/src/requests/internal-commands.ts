// Adds the router's own commands between a client's statements, in the same transaction. The router uses these internal
// commands to restore the client's startup settings after a RESET, and to check them after code. The client sees no
// response to an internal command unless the command fails.

import { findStatementEnds, type Statement } from '@understudy/sql';
import { BackendMessageType, FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { INTERNAL, type ResponseHandler } from '../backend/pending-responses.ts';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';
import type { ClientMessage } from './client-request.ts';
import { type InternalCommands } from './request-progress.ts';

const INTERNAL_STATEMENT_NAME = `${STATEMENT_NAME_PREFIX}inserted`;

/**
 * Sends an internal command in the middle of an extended-protocol request. The command uses its own statement and
 * portal name, so that the client's unnamed statement and portal survive.
 */
export function sendInternalExtendedCommand(
  command: string,
  connection: BackendConnection,
  handler: ResponseHandler = INTERNAL,
): void {
  connection.exchange(frontend.encodeClose({ kind: 'statement', name: INTERNAL_STATEMENT_NAME }), INTERNAL);
  connection.exchange(frontend.encodeParse(INTERNAL_STATEMENT_NAME, command), INTERNAL);
  connection.exchange(frontend.encodeBind(INTERNAL_STATEMENT_NAME, INTERNAL_STATEMENT_NAME), INTERNAL);
  connection.exchange(frontend.encodeExecute(INTERNAL_STATEMENT_NAME), handler);
  connection.exchange(frontend.encodeClose({ kind: 'portal', name: INTERNAL_STATEMENT_NAME }), INTERNAL);
}

/** An internal command with its semicolon. It follows statement `index`, which ends at the byte offset `end`. */
interface Insertion {
  readonly sql: string;
  readonly index: number;
  readonly end: number;
}

/** Returns the internal commands for the statements of a simple Query, in order. */
export function listInsertions(
  { chunk, start, end }: ClientMessage,
  statements: readonly Statement[],
  getCommands: InternalCommands,
): readonly Insertion[] {
  const [first] = statements;
  if (first?.kind === 'unknown' && first.resets)
    return first.resets.commands.flatMap(({ statement, ...place }) =>
      getCommands(statement).map(sql => ({ ...place, sql: `; ${sql}` })),
    );
  const commands = statements.map(getCommands);
  if (commands.every(({ length }) => length === 0)) return [];
  return findStatementEnds(chunk.subarray(start + FRAME_HEADER_BYTES, end - 1)).flatMap((offset, index) =>
    (commands[index] ?? []).map(sql => ({ index, end: offset, sql: `; ${sql}` })),
  );
}

/**
 * Sends the client's simple Query with the internal commands added.
 * `handler` receives only the responses to the client's statements.
 */
export function sendQueryWithInternalCommands(
  { chunk, start, end }: ClientMessage,
  insertions: readonly Insertion[],
  handler: ResponseHandler,
  connection: BackendConnection,
): void {
  const text = chunk.subarray(start + FRAME_HEADER_BYTES, end);
  const parts = [chunk.subarray(start, start + FRAME_HEADER_BYTES)];
  let copiedUpTo = 0;
  for (const insertion of insertions) {
    parts.push(text.subarray(copiedUpTo, insertion.end), Buffer.from(insertion.sql));
    copiedUpTo = insertion.end;
  }

  let [completedInsertions, completedClientStatements] = [0, 0];
  let clientTag: Buffer | null = null;
  const isUtf8 = connection.parameters.get('client_encoding') === 'UTF8';
  const rewrite = (frame: Buffer): Buffer | null => {
    if (frame[0] === BackendMessageType.errorResponse && frame.includes('\0P', FRAME_HEADER_BYTES))
      return shiftErrorPosition(frame, isUtf8 ? countInCharacters(insertions, text) : insertions, completedInsertions);
    const isResult = frame[0] === BackendMessageType.rowDescription || frame[0] === BackendMessageType.dataRow;
    if (isResult && clientTag !== null) return null;
    if (frame[0] !== BackendMessageType.commandComplete) return frame;
    if (clientTag !== null) completedInsertions += 1;
    const tag = clientTag ?? frame;
    // The last CommandComplete of a Query confirms its commit, so a statement's tag waits for the commands after it.
    clientTag = insertions[completedInsertions]?.index === completedClientStatements ? tag : null;
    if (clientTag !== null) return null;
    completedClientStatements += 1;
    return tag;
  };
  connection.exchange(buildFrame([...parts, text.subarray(copiedUpTo)]), {
    rewrite,
    onDone: ok => handler.onDone?.(ok, completedClientStatements),
  });
}

/**
 * Makes the position field of an ErrorResponse refer to the client's original text. The other fields keep their bytes,
 * whatever the encoding. A syntax error comes before any command has completed, so the offsets decide there.
 */
function shiftErrorPosition(error: Buffer, insertions: readonly Insertion[], completed: number): Buffer {
  const shift = (position: number, { sql, end }: Insertion, i: number): number =>
    i < completed || end + sql.length < position ? position - sql.length : position;
  const fields = error
    .toString('latin1', FRAME_HEADER_BYTES)
    .replace(/(?<=\0P)\d+/, position => String(insertions.reduce(shift, Number(position))));
  return buildFrame([error.subarray(0, FRAME_HEADER_BYTES), Buffer.from(fields, 'latin1')]);
}

/** Converts each `end` from bytes of UTF-8 to characters. */
function countInCharacters(insertions: readonly Insertion[], text: Buffer): Insertion[] {
  let [at, end] = [0, 0];
  return insertions.map(insertion => {
    for (; at < insertion.end; at++) if (text[at]! >> 6 !== 0b10) end++;
    return { ...insertion, end };
  });
}

function buildFrame(parts: readonly Buffer[]): Buffer {
  const frame = Buffer.concat(parts);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}
