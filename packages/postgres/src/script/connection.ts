// A connection that runs the statements of a script with the simple query protocol, including COPY in both directions.

import { connect, type Socket } from 'node:net';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';
import pg from 'pg';

export interface ScriptLogin {
  readonly host: string;
  readonly port: number;
  readonly user: string;
  readonly password: string;
  readonly database: string;
}

export interface StatementResult {
  /** Null if the statement returns no rows. */
  readonly columns: readonly { readonly name: string; readonly dataTypeID: number }[] | null;
  readonly rows: readonly (readonly (string | null)[])[];
  /** The command tag, such as `INSERT 0 1`. */
  readonly tag: string;
}

export interface ScriptOutput {
  onResult(result: StatementResult): void;
  onCopyData(data: Buffer): void;
  onNotice(text: string): void;
}

/** The connection could not be opened, or it has ended. */
export class ScriptConnectionError extends Error {}

const CONNECT_TIMEOUT_MS = 60_000;
const CANCEL_REQUEST_CODE = 80_877_102;
const MESSAGE_TYPES = { query: 0x51, copyData: 0x64, copyDone: 0x63, copyFail: 0x66 } as const;

type ServerMessage = Partial<Pick<pg.DatabaseError, 'severity' | 'message' | 'detail' | 'hint' | 'where'>>;

/** Formats an error or a notice as psql does. */
export function formatServerMessage({ severity, message, detail, hint, where }: ServerMessage): string {
  const context = severity === 'ERROR' ? where : undefined;
  return Object.entries({ [severity ?? 'ERROR']: message, DETAIL: detail, HINT: hint, CONTEXT: context })
    .flatMap(([label, text]) => (text === undefined ? [] : [`${label}:  ${text}`]))
    .join('\n');
}

export class ScriptConnection {
  readonly login: ScriptLogin;
  /** The server's standard_conforming_strings. */
  hasStandardStrings = true;
  isInTransaction = false;
  readonly #client: pg.Client;

  private constructor(login: ScriptLogin) {
    this.login = login;
    // This client stands in for psql, for which a full router keeps its last slots.
    this.#client = new pg.Client({
      ...login,
      fallback_application_name: 'psql',
      connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
    });
    closeIfPeerIsLost(this.#client.connection.stream as Socket);
    // The running or the next statement reports the error.
    this.#client.on('error', () => undefined);
    this.#client.connection.on('readyForQuery', ({ status }: { status: string }) => {
      this.isInTransaction = status !== 'I';
    });
    this.#client.connection.on('parameterStatus', (status: { parameterName: string; parameterValue: string }) => {
      if (status.parameterName === 'standard_conforming_strings')
        this.hasStandardStrings = status.parameterValue === 'on';
    });
  }

  /** Throws ScriptConnectionError. */
  static async open(login: ScriptLogin, onNotice: ScriptOutput['onNotice']): Promise<ScriptConnection> {
    const connection = new ScriptConnection(login);
    connection.#client.on('notice', notice => onNotice(formatServerMessage(notice as ServerMessage)));
    await connection.#client.connect().catch((error: Error) => {
      connection.close();
      throw new ScriptConnectionError(`connection to ${login.host}:${login.port} failed: ${error.message}`);
    });
    return connection;
  }

  /**
   * Runs `sql`, a byte string. `readCopyData` is called for each COPY FROM STDIN. Throws pg.DatabaseError,
   * ScriptConnectionError, and the errors of `readCopyData`.
   */
  async execute(sql: string, readCopyData: () => AsyncIterable<Buffer>, output: ScriptOutput): Promise<void> {
    let columns: StatementResult['columns'] = null;
    let rows: StatementResult['rows'][number][] = [];
    let isCopyOut = false;
    let hasFailed = false;
    let copying: Promise<unknown> = Promise.resolve(null);
    const failure = await new Promise<Error | null>(resolve => {
      // `pg` calls these methods of a custom query (Submittable) for the server's messages.
      const query = {
        submit: () => void this.#send('query', Buffer.from(`${sql}\0`, 'latin1')),
        handleRowDescription: ({ fields }: { fields: StatementResult['columns'] }) => {
          columns = fields;
        },
        handleDataRow: ({ fields }: { fields: (string | null)[] }) => rows.push(fields),
        handleCommandComplete: ({ text }: { text: string }) => {
          if (!isCopyOut) output.onResult({ columns, rows, tag: text });
          [columns, rows, isCopyOut] = [null, [], false];
        },
        handleCopyInResponse: () => {
          copying = this.#sendCopyData(readCopyData(), () => hasFailed);
        },
        handleCopyData: ({ chunk }: { chunk: Buffer }) => {
          isCopyOut = true;
          output.onCopyData(Buffer.from(chunk));
        },
        handleEmptyQuery: () => undefined,
        handleReadyForQuery: () => resolve(null),
        handleError: (error: Error) => {
          hasFailed = true;
          resolve(error);
        },
      };
      this.#client.query(query);
    });
    const readError = await copying;
    if (readError !== null) throw readError;
    if (failure === null) return;
    if (failure instanceof pg.DatabaseError && failure.severity !== 'FATAL') throw failure;
    throw new ScriptConnectionError(`the connection to the server was lost: ${failure.message}`);
  }

  /** Asks the server to cancel the running statement ("Canceling Requests in Progress" in the protocol's manual). */
  cancel(): void {
    const { processID, secretKey } = this.#client as unknown as { processID: number; secretKey: number };
    const request = Buffer.alloc(16);
    for (const [i, value] of [request.length, CANCEL_REQUEST_CODE, processID, secretKey].entries())
      request.writeInt32BE(value, 4 * i);
    connect(this.login.port, this.login.host)
      .on('error', () => undefined)
      .end(request);
  }

  close(): void {
    this.#client.end().catch(() => undefined);
  }

  /**
   * Returns the error of reading the data, or null. After the server has failed, the rest of the data is still read, so
   * that it is not taken for SQL.
   */
  async #sendCopyData(chunks: AsyncIterable<Buffer>, hasFailed: () => boolean): Promise<unknown> {
    try {
      for await (const chunk of chunks) if (!hasFailed()) await this.#send('copyData', chunk);
      if (!hasFailed()) await this.#send('copyDone', Buffer.alloc(0));
      return null;
    } catch (error) {
      await this.#send('copyFail', Buffer.from('the input could not be read\0'));
      return error;
    }
  }

  /** Resolves when the system has taken the message, which keeps a fast reader from filling the memory. */
  #send(type: keyof typeof MESSAGE_TYPES, body: Buffer): Promise<void> {
    const header = Buffer.from([MESSAGE_TYPES[type], 0, 0, 0, 0]);
    header.writeInt32BE(body.length + 4, 1);
    const socket = this.#client.connection.stream as Socket;
    return new Promise(resolve => socket.write(Buffer.concat([header, body]), () => resolve()));
  }
}
