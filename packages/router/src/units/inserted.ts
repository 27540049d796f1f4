import { statementEnds } from '@understudy/core/sql';
import { Backend, frontend, HEADER_BYTES } from '@understudy/wire';
import { type Expectation, VISIBLE } from '../servers/expectations.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { SERVER_NAME_PREFIX } from '../servers/statements.ts';
import type { ClientMessage } from './client-unit.ts';

/* Commands of the router's own between a client's statements, in their transaction. The client sees nothing of them but an error. */

const NAME = `${SERVER_NAME_PREFIX}inserted`;
const RUN: readonly Expectation[] = (['close', 'parse', 'bind', 'execute', 'close'] as const).map(kind => ({
  ...VISIBLE[kind],
  hidden: true,
}));

/** In a group of the extended protocol. It has names of its own: the client may go on with its unnamed statement and portal. */
export function insertInGroup(command: string, to: ServerConnection): void {
  to.out.add(frontend.close({ kind: 'statement', name: NAME }));
  to.out.add(frontend.parse(NAME, command));
  to.out.add(frontend.bind(NAME, NAME));
  to.out.add(frontend.execute(NAME));
  to.out.add(frontend.close({ kind: 'portal', name: NAME }));
  for (const expected of RUN) to.expect(expected);
}

/** Sends a simple Query with `commands[i]` behind its statement i. `expected` hears of the client's statements alone. */
export function sendWithInserted(
  { chunk, start, end }: ClientMessage,
  commands: readonly (readonly string[])[],
  expected: Expectation,
  to: ServerConnection,
): void {
  const text = chunk.subarray(start + HEADER_BYTES, end);
  const parts = [chunk.subarray(start, start + HEADER_BYTES)];
  /** For each tag that is to come, the characters that were inserted for it; 0: it is the client's. */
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

/** All other fields stay as they are, in whatever encoding. */
function withPositionBack(error: Buffer, characters: number): Buffer {
  const fields = error.toString('latin1', HEADER_BYTES).replace(/(?<=\0P)\d+/, at => String(Number(at) - characters));
  return framed([error.subarray(0, HEADER_BYTES), Buffer.from(fields, 'latin1')]);
}

function framed(parts: readonly Buffer[]): Buffer {
  const frame = Buffer.concat(parts);
  frame.writeInt32BE(frame.length - 1, 1);
  return frame;
}
