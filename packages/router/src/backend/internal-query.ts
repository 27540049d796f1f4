// Cheap ways to run the queries that the router needs frequently, such as those that read a server's WAL position.

import { BackendMessageType, backend, frontend } from '@understudy/wire';
import type { BackendConnection } from './connection.ts';
import type { Rows } from './pending-responses.ts';

let lastQueryId = 0;

/**
 * A query that the router runs repeatedly on its internal connections. The query is prepared once per connection, on
 * first use, because parsing and planning it each time would cost more than executing it.
 */
export class PreparedInternalQuery {
  readonly #prepareMessages: Buffer;
  readonly #executeMessages: Buffer;
  readonly #preparedConnections = new WeakSet<BackendConnection>();

  constructor(sql: string) {
    const name = `question_${++lastQueryId}`;
    // The statement exists already if its first execution has failed.
    this.#prepareMessages = Buffer.concat([
      frontend.encodeClose({ kind: 'statement', name }),
      frontend.encodeParse(name, sql),
    ]);
    this.#executeMessages = Buffer.concat([
      frontend.encodeBind('', name),
      frontend.encodeExecute(),
      // Inside a transaction, the portal would keep its snapshot and hold back VACUUM.
      frontend.encodeClose({ kind: 'portal', name: '' }),
      frontend.SYNC,
    ]);
  }

  /** Runs the query, as `BackendConnection.run` does. */
  async run(connection: BackendConnection): Promise<Rows> {
    if (this.#preparedConnections.has(connection)) return await connection.run(this.#executeMessages);
    const rows = await connection.run(Buffer.concat([this.#prepareMessages, this.#executeMessages]));
    this.#preparedConnections.add(connection);
    return rows;
  }
}

/**
 * Calls functions without arguments through the protocol's fast path, for which the server needs no plan, portal or
 * executor. `calls` are FunctionCall messages, of functions that never return NULL. Returns the results in binary
 * format. Rejects as `BackendConnection.run` does.
 *
 * Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-FUNCTION-CALL
 */
export async function callFunctions(connection: BackendConnection, calls: Buffer): Promise<Buffer[]> {
  const results: Buffer[] = [];
  await connection.run(calls, (type, chunk, start, end) => {
    if (type === BackendMessageType.functionCallResponse)
      results.push(backend.readFunctionCallResponse(chunk, start, end)!);
  });
  return results;
}
