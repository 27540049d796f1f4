// Prepared statements for queries that the router runs frequently, such as position probes.

import { type ErrorFields, frontend } from '@understudy/wire';
import { refusal } from './refusals.ts';
import type { ServerConnection } from './server-connection.ts';

type Rows = (string | null)[][];

let questions = 0;

/** A query that the router runs repeatedly on its internal connections. It is prepared on first use on each connection, because parsing and planning would cost more than executing it. */
export class OwnQuestion {
  readonly #parse: Buffer;
  readonly #run: Buffer;
  readonly #prepared = new WeakSet<ServerConnection>();

  constructor(sql: string) {
    const name = `question_${++questions}`;
    this.#parse = frontend.parse(name, sql);
    this.#run = Buffer.concat([frontend.bind('', name), frontend.execute(), frontend.SYNC]);
  }

  /** Runs the query and returns its rows as text. Rejects with the server's error, or the error that closed the connection. */
  ask(connection: ServerConnection): Promise<Rows> {
    const { ending } = connection;
    if (ending.why !== null) return Promise.reject(ending.why);
    const isPrepared = this.#prepared.has(connection);
    const rows: Rows = [];
    return new Promise((resolve, reject) => {
      let why: Error | null = null;
      const refused = (fields: ErrorFields): void => void (why = refusal(fields));
      if (!isPrepared) {
        connection.out.add(this.#parse);
        connection.expect({ kind: 'parse', hidden: true, settle: null, rows: null, refused });
      }
      connection.out.add(this.#run);
      connection.expect({ kind: 'bind', hidden: true, settle: null, rows: null, refused });
      connection.expect({ kind: 'execute', hidden: true, settle: null, rows, refused });
      const settle = (): void => {
        why ??= ending.why;
        if (why !== null) return reject(why);
        this.#prepared.add(connection);
        resolve(rows);
      };
      connection.expect({ kind: 'sync', hidden: true, settle, rows: null, refused });
      connection.out.flush();
    });
  }
}
