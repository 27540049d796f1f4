// A faster replacement for pg's `Query`, used for single unnamed statements. `FastQuery` relies on pg internals, and
// returns ordinary pg results.

import { BackendMessageType, backend, type FrameHandler, FrameScanner } from '@understudy/wire';
import pg from 'pg';
import utils from 'pg/lib/utils.js';
import { getResultColumns, type ResultColumns } from './columns.ts';
import { type EncodedParameter, encodeQuery, isParseMessageCached } from './encode.ts';
import type { ResponseInterceptor, VirtualSocket } from './virtual-socket.ts';

export type QueryCallback = (error: Error | null | undefined, result?: unknown) => void;

/**
 * The object form of the argument of pg's `query()`. It is read property by property, because some libraries pass
 * objects with getters.
 */
export interface PgQueryConfig {
  readonly text?: string;
  readonly name?: string;
  readonly values?: unknown;
  readonly rowMode?: string;
  readonly types?: pg.CustomTypesConfig;
  readonly queryMode?: string;
  readonly binary?: boolean;
  readonly rows?: number;
  readonly portal?: string;
  readonly query_timeout?: number;
  readonly callback?: QueryCallback;
}

/** The part of pg's Connection that is used here. */
interface PgConnection {
  readonly stream: VirtualSocket;
  emit(event: string, message: unknown): boolean;
}

/** Internal members of pg's Result. */
interface PgResultInternals extends pg.QueryResult {
  _types: pg.CustomTypesConfig;
  _parsers: readonly ((text: string) => unknown)[];
  _prebuiltEmptyResultObject: object;
  parseRow(fields: readonly (string | null)[]): unknown;
  addCommandComplete(message: { readonly text: string }): void;
}

/** Matches a single query or DML statement. Other SQL may produce more than one result, so pg's own `Query` runs it. */
const SINGLE_QUERY_OR_DML_PATTERN = /^\s*(?:select|insert|update|delete|with|values)\b[^;]*;?\s*$/i;
/** A Bind message stores the number of parameters in two bytes. */
const MAX_PARAMETERS = 0xffff;

/**
 * Converts parameters with pg's own rules. Returns null if the parameters are invalid; the query then falls back to
 * pg's `Query`, which reports the error.
 */
function encodeParameters(values: unknown): readonly EncodedParameter[] | null {
  if (values === undefined || values === null) return [];
  if (!Array.isArray(values) || values.length > MAX_PARAMETERS) return null;
  try {
    return values.map(value => (typeof value === 'string' ? value : (utils.prepareValue(value) as EncodedParameter)));
  } catch {
    return null;
  }
}

/**
 * A query object that pg's client can submit. Unlike pg's `Query`, it writes all five protocol messages as one buffer,
 * and parses the response without allocating an object per message. Rows, fields and type parsers are the same as with
 * pg.
 */
export class FastQuery implements ResponseInterceptor, FrameHandler {
  readonly text: string;
  callback: QueryCallback | undefined;
  query_timeout: number | undefined;
  readonly _result: PgResultInternals;
  readonly #values: readonly EncodedParameter[];
  readonly #scanner: FrameScanner = new FrameScanner(this, WHOLE_MESSAGE_LIMITS);
  #connection: PgConnection | null = null;
  #typeParserError: Error | null = null;

  /** Returns null if the query needs pg's own `Query`. */
  static tryCreate(query: PgQueryConfig): FastQuery | null {
    const { text, name, queryMode, binary, rows, portal } = query;
    if (typeof text !== 'string' || name || queryMode || binary || rows || portal || pg.defaults.binary) return null;
    if (!isParseMessageCached(text) && !SINGLE_QUERY_OR_DML_PATTERN.test(text)) return null;
    const values = encodeParameters(query.values);
    return values === null ? null : new FastQuery(text, values, query);
  }

  private constructor(text: string, values: readonly EncodedParameter[], { rowMode, types }: PgQueryConfig) {
    this.text = text;
    this.#values = values;
    this._result = new pg.Result(rowMode as string, types as never) as unknown as PgResultInternals;
  }

  // ---- Interface that pg's client expects of a query

  submit(connection: PgConnection): void {
    this.#connection = connection;
    const { stream } = connection;
    stream.interceptor = this;
    stream.routerSide.deliver(encodeQuery(this.text, this.#values));
  }

  handleError(error: Error): void {
    this.callback?.(this.#typeParserError ?? error);
  }

  handleReadyForQuery(): void {
    if (this.#typeParserError !== null) return this.callback?.(this.#typeParserError);
    try {
      this.callback?.(null, this._result);
    } catch (error) {
      // The caller's callback threw. Rethrow outside the message parser.
      process.nextTick(() => {
        throw error;
      });
    }
  }

  // ---- Response handling

  consume(chunk: Buffer): void {
    this.#scanner.push(chunk);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    switch (type) {
      case BackendMessageType.parseComplete:
      case BackendMessageType.bindComplete:
      case BackendMessageType.noData:
      case BackendMessageType.emptyQueryResponse:
        return;
      case BackendMessageType.rowDescription:
        return this.#onRowDescription(getResultColumns(this.text, chunk, start, end));
      case BackendMessageType.dataRow:
        return this.#onDataRow(chunk, start);
      case BackendMessageType.commandComplete:
        return this._result.addCommandComplete({ text: backend.readCommandTag(chunk, start, end) });
      case BackendMessageType.readyForQuery:
        return this.#onReadyForQuery(backend.readReadyForQuery(chunk, start));
      default:
        // pg handles errors, notices and all other messages.
        this.#forwardToPg(chunk.subarray(start, end));
    }
  }

  onFramePart(): void {}

  #onRowDescription({ fields, emptyRow }: ResultColumns): void {
    const result = this._result;
    result.fields = fields.slice();
    // The type parsers are looked up for every result, because an application may change them at any time.
    result._parsers = fields.map(
      ({ dataTypeID }) => result._types.getTypeParser(dataTypeID, 'text') as (text: string) => unknown,
    );
    result._prebuiltEmptyResultObject = emptyRow;
  }

  #onDataRow(chunk: Buffer, start: number): void {
    if (this.#typeParserError !== null) return;
    try {
      this._result.rows.push(this._result.parseRow(readRow(chunk, start)) as never);
    } catch (error) {
      // An application-supplied type parser threw.
      this.#typeParserError = error as Error;
    }
  }

  #onReadyForQuery(status: string): void {
    const connection = this.#connection;
    if (connection === null) return;
    connection.stream.interceptor = null;
    connection.emit('readyForQuery', { name: 'readyForQuery', length: 5, status });
  }

  #forwardToPg(frame: Buffer): void {
    const stream = this.#connection?.stream;
    if (stream === undefined) return;
    // Pushing to the stream bypasses the interceptor, so the message reaches pg's own parser.
    stream.push(frame);
  }
}

const WHOLE_MESSAGE_LIMITS = {
  streamedTypes: new Set<number>(),
  minStreamedBytes: Number.POSITIVE_INFINITY,
  maxAssembledBytes: 0x3fffffff,
};
const DATA_ROW_HEADER_BYTES = 7;

function readRow(chunk: Buffer, start: number): (string | null)[] {
  const values = new Array<string | null>(chunk.readUInt16BE(start + DATA_ROW_HEADER_BYTES - 2));
  let offset = start + DATA_ROW_HEADER_BYTES;
  for (let i = 0; i < values.length; i++) {
    const length = chunk.readInt32BE(offset);
    offset += 4;
    if (length < 0) values[i] = null;
    else {
      values[i] = chunk.toString('utf8', offset, offset + length);
      offset += length;
    }
  }
  return values;
}
