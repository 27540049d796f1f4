// Injects internal commands between a client's statements, in the same transaction. The client sees nothing of them unless they fail. They restore startup settings after a RESET.

import { statementEnds } from '@understudy/core/sql';
import { Backend, frontend, HEADER_BYTES } from '@understudy/wire';
import { type Expectation, VISIBLE } from '../servers/expectations.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { SERVER_NAME_PREFIX } from '../servers/statements.ts';
import type { ClientMessage } from './client-unit.ts';


const NAME = `${SERVER_NAME_PREFIX}inserted`;
const RUN: readonly Expectation[] = (['close', 'parse', 'bind', 'execute', 'close'] as const).map(kind => ({
  ...VISIBLE[kind],
  hidden: true,
}));

/** Injects a command into an extended-protocol request. It uses its own statement and portal name, so that the client's unnamed ones survive. */
export function insertInGroup(command: string, to: ServerConnection): void {
  to.out.add(frontend.close({ kind: 'statement', name: NAME }));
  to.out.add(frontend.parse(NAME, command));
  to.out.add(frontend.bind(NAME, NAME));
  to.out.add(frontend.execute(NAME));
  to.out.add(frontend.close({ kind: 'portal', name: NAME }));
  for (const expected of RUN) to.expect(expected);
}

/** Sends a simple Query with `commands[i]` inserted after statement i. `expected` sees only the responses to the client's statements. */
export function sendWithInserted(
  { chunk, start, end }: ClientMessage,
  commands: readonly (readonly string[])[],
  expected: Expectation,
  to: ServerConnection,
): void {
  const text = chunk.subarray(start + HEADER_BYTES, end);
  const parts = [chunk.subarray(start, start + HEADER_BYTES)];
  /** For each expected CommandComplete, the number of characters injected for it. 0 marks a client statement. */
  const tags: number[] = [];
  let from = 0;
  for (const [i, at] of statementEnds(text.subarray(0, -1)).entries()) {
    const inserted = (commands[i] ?? []).map(command => `; ${command}`);
    parts.push(text.subarray(from, at), Buffer.from(inserted.join('')));
    tags.push(0, ...inserted.map(({ length }) => length));
    from = at;
  }
  to.out.add(framed([...parts, text.subarray(from)]));

  let [seen, done, shift] = [0, 0, 0];
  const revise = (frame: Buffer): Buffer | null => {
    if (frame[0] === Backend.errorResponse) return withPositionBack(frame, shift);
    if (frame[0] !== Backend.commandComplete) return frame;
    const characters = tags[seen++] ?? 0;
    shift += characters;
    if (characters > 0) return null;
    done += 1;
    return frame;
  };
  to.expect({ ...expected, revise, settle: ok => expected.settle?.(ok, done) });
}

/** Moves the error's position back by `characters`. All other fields stay unchanged, in any encoding. */
function withPositionBack(error: Buffer, characters: number): Buffer {
  const fields = error.toString('latin1', HEADER_BYTES).replace(/(?<=\0P)\d+/, at => String(Number(at) - characters));
  return framed([error.subarray(0, HEADER_BYTES), Buffer.from(fields, 'latin1')]);
}

function framed(parts: readonly Buffer[]): Buffer {
  const frame = Buffer.concat(parts);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}
