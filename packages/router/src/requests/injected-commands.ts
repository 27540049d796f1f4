// Injects internal commands between a client's statements, in the same transaction. The router uses this to restore the client's startup settings after a RESET. The client sees no response to an injected command unless it fails.

import { findStatementEnds } from '@understudy/core/sql';
import { Backend, frontend, HEADER_BYTES } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { CLIENT_RESPONSES, type PendingResponse } from '../backend/pending-responses.ts';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';
import type { ClientMessage } from './client-request.ts';

const INJECTED_NAME = `${STATEMENT_NAME_PREFIX}inserted`;
const HIDDEN_RESPONSES: readonly PendingResponse[] = (['close', 'parse', 'bind', 'execute', 'close'] as const).map(
  kind => ({
    ...CLIENT_RESPONSES[kind],
    hidden: true,
  }),
);

/**
 * Injects a command into an extended-protocol request. It uses its own statement and portal name, so that the client's
 * unnamed ones survive.
 */
export function injectExtendedCommand(command: string, connection: BackendConnection): void {
  connection.out.add(frontend.close({ kind: 'statement', name: INJECTED_NAME }));
  connection.out.add(frontend.parse(INJECTED_NAME, command));
  connection.out.add(frontend.bind(INJECTED_NAME, INJECTED_NAME));
  connection.out.add(frontend.execute(INJECTED_NAME));
  connection.out.add(frontend.close({ kind: 'portal', name: INJECTED_NAME }));
  for (const expected of HIDDEN_RESPONSES) connection.expect(expected);
}

/**
 * Sends a simple Query with `commands[i]` inserted after statement i. `expected` sees only the responses to the
 * client's statements.
 */
export function sendQueryWithInjections(
  { chunk, start, end }: ClientMessage,
  commands: readonly (readonly string[])[],
  expected: PendingResponse,
  connection: BackendConnection,
): void {
  const text = chunk.subarray(start + HEADER_BYTES, end);
  const parts = [chunk.subarray(start, start + HEADER_BYTES)];
  /** One element per expected CommandComplete: the length of the injected command that produces it, or 0 for a statement of the client. */
  const injectedLengths: number[] = [];
  let from = 0;
  for (const [i, at] of findStatementEnds(text.subarray(0, -1)).entries()) {
    const injected = (commands[i] ?? []).map(command => `; ${command}`);
    parts.push(text.subarray(from, at), Buffer.from(injected.join('')));
    injectedLengths.push(0, ...injected.map(({ length }) => length));
    from = at;
  }
  connection.out.add(buildFrame([...parts, text.subarray(from)]));

  let [seen, done, shift] = [0, 0, 0];
  const rewrite = (frame: Buffer): Buffer | null => {
    if (frame[0] === Backend.errorResponse) return shiftErrorPosition(frame, shift);
    if (frame[0] !== Backend.commandComplete) return frame;
    const characters = injectedLengths[seen++] ?? 0;
    shift += characters;
    if (characters > 0) return null;
    done += 1;
    return frame;
  };
  connection.expect({ ...expected, rewrite, settle: ok => expected.settle?.(ok, done) });
}

/** Moves the error's position back by `characters`. All other fields stay unchanged, in any encoding. */
function shiftErrorPosition(error: Buffer, characters: number): Buffer {
  const fields = error.toString('latin1', HEADER_BYTES).replace(/(?<=\0P)\d+/, at => String(Number(at) - characters));
  return buildFrame([error.subarray(0, HEADER_BYTES), Buffer.from(fields, 'latin1')]);
}

function buildFrame(parts: readonly Buffer[]): Buffer {
  const frame = Buffer.concat(parts);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}
