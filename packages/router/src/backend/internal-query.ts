// Cheap ways to run the queries that the router needs frequently, such as those that read a server's WAL position.

import { BackendMessageType, backend, type ErrorFields, frontend } from '@understudy/wire';
import type { BackendConnection } from './connection.ts';
import { toQueryError } from './errors.ts';

type Rows = (string | null)[][];

let lastQueryId = 0;

/**
 * A query that the router runs repeatedly on its internal connections. The query is prepared once per connection, on
 * first use, because parsing and planning it each time would cost more than executing it.
 */
export class PreparedInternalQuery {
  readonly #parseMessage: Buffer;
  readonly #executeMessages: Buffer;
  readonly #preparedConnections = new WeakSet<BackendConnection>();

  constructor(sql: string) {
    const name = `question_${++lastQueryId}`;
    this.#parseMessage = frontend.encodeParse(name, sql);
    this.#executeMessages = Buffer.concat([
      frontend.encodeBind('', name),
      frontend.encodeExecute(),
      // Inside a transaction, the portal would keep its snapshot and hold back VACUUM.
      frontend.encodeClose({ kind: 'portal', name: '' }),
      frontend.SYNC,
    ]);
  }

  /**
   * Runs the query and returns its rows as text. Rejects with the server's error, or the error that closed the
   * connection.
   */
  run(connection: BackendConnection): Promise<Rows> {
    const { closeReason } = connection;
    if (closeReason.error !== null) return Promise.reject(closeReason.error);
    const isPrepared = this.#preparedConnections.has(connection);
    const rows: Rows = [];
    return new Promise((resolve, reject) => {
      let error: Error | null = null;
      const onError = (fields: ErrorFields): void => void (error = toQueryError(fields));
      if (!isPrepared) {
        // The statement exists once it is parsed, even if its first execution fails.
        const onParsed = (ok: boolean): void => void (ok && this.#preparedConnections.add(connection));
        connection.writeBuffer.add(this.#parseMessage);
        connection.expectResponse({ kind: 'parse', isInternal: true, onDone: onParsed, rows: null, onError });
      }
      connection.writeBuffer.add(this.#executeMessages);
      connection.expectResponse({ kind: 'bind', isInternal: true, onDone: null, rows: null, onError });
      connection.expectResponse({ kind: 'execute', isInternal: true, onDone: null, rows, onError });
      connection.expectResponse({ kind: 'close', isInternal: true, onDone: null, rows: null, onError });
      const onDone = (): void => {
        error ??= closeReason.error;
        if (error !== null) return reject(error);
        resolve(rows);
      };
      connection.expectResponse({ kind: 'sync', isInternal: true, onDone, rows: null, onError });
      connection.writeBuffer.flush();
    });
  }
}

/**
 * A call of a function without arguments through the protocol's fast path, for which the server needs no plan, portal
 * or executor.
 *
 * Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-FUNCTION-CALL
 */
export class InternalFunctionCall<Result> {
  readonly #message: Buffer;
  readonly #decode: (value: Buffer) => Result;

  /** `decode` receives the result in the binary format of its type. The function must never return NULL. */
  constructor(functionOid: number, decode: (value: Buffer) => Result) {
    this.#message = frontend.encodeFunctionCall(functionOid);
    this.#decode = decode;
  }

  /**
   * Adds the call to the connection's write buffer, which the caller must flush. Rejects as
   * {@link PreparedInternalQuery.run} does.
   */
  enqueue(connection: BackendConnection): Promise<Result> {
    const { closeReason } = connection;
    if (closeReason.error !== null) return Promise.reject(closeReason.error);
    return new Promise((resolve, reject) => {
      let result: Result | undefined;
      let error: Error | null = null;
      connection.expectResponse({
        kind: 'function',
        isInternal: true,
        onDone: ok =>
          ok && result !== undefined
            ? resolve(result)
            : reject(error ?? closeReason.error ?? new Error('the function returned no result')),
        rows: null,
        onError: fields => void (error = toQueryError(fields)),
        onMessage: (type, chunk, start, end) => {
          if (type !== BackendMessageType.functionCallResponse) return;
          const value = backend.readFunctionCallResponse(chunk, start, end);
          if (value !== null) result = this.#decode(value);
        },
      });
      connection.writeBuffer.add(this.#message);
    });
  }
}
