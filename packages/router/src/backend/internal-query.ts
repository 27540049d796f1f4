// Prepared statements for queries that the router runs frequently, such as position probes.

import { type ErrorFields, frontend } from '@understudy/wire';
import type { BackendConnection } from './connection.ts';
import { toQueryError } from './errors.ts';

type Rows = (string | null)[][];

let lastQueryId = 0;

/**
 * A query that the router runs repeatedly on its internal connections. It is prepared on first use on each connection,
 * because parsing and planning would cost more than executing it.
 */
export class InternalQuery {
  readonly #parseMessage: Buffer;
  readonly #executeMessages: Buffer;
  readonly #prepared = new WeakSet<BackendConnection>();

  constructor(sql: string) {
    const name = `question_${++lastQueryId}`;
    this.#parseMessage = frontend.parse(name, sql);
    this.#executeMessages = Buffer.concat([frontend.bind('', name), frontend.execute(), frontend.SYNC]);
  }

  /**
   * Runs the query and returns its rows as text. Rejects with the server's error, or the error that closed the
   * connection.
   */
  run(connection: BackendConnection): Promise<Rows> {
    const { closeReason } = connection;
    if (closeReason.error !== null) return Promise.reject(closeReason.error);
    const isPrepared = this.#prepared.has(connection);
    const rows: Rows = [];
    return new Promise((resolve, reject) => {
      let error: Error | null = null;
      const onError = (fields: ErrorFields): void => void (error = toQueryError(fields));
      if (!isPrepared) {
        connection.out.add(this.#parseMessage);
        connection.expect({ kind: 'parse', hidden: true, settle: null, rows: null, onError });
      }
      connection.out.add(this.#executeMessages);
      connection.expect({ kind: 'bind', hidden: true, settle: null, rows: null, onError });
      connection.expect({ kind: 'execute', hidden: true, settle: null, rows, onError });
      const settle = (): void => {
        error ??= closeReason.error;
        if (error !== null) return reject(error);
        this.#prepared.add(connection);
        resolve(rows);
      };
      connection.expect({ kind: 'sync', hidden: true, settle, rows: null, onError });
      connection.out.flush();
    });
  }
}
