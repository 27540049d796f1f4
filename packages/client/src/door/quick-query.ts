// A faster replacement for pg's `Query`, used for single unnamed statements. It relies on pg internals; the results are ordinary pg results.

import { Backend, backend, type FrameHandler, FrameScanner } from '@understudy/wire';
import pg from 'pg';
import utils from 'pg/lib/utils.js';
import { columnsOf, type Columns } from './columns.ts';
import { encodeQuery, isKnown, type WireValue } from './encode.ts';
import type { AnswerTaker, VirtualSocket } from './virtual-socket.ts';

export type Callback = (error: Error | null | undefined, result?: unknown) => void;

/** The object form of the argument of pg's `query()`. It is read property by property, because some libraries pass objects with getters. */
export interface QueryObject {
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
  readonly callback?: Callback;
}

/** The part of pg's Connection that is used here. */
interface Connection {
  readonly stream: VirtualSocket;
  emit(event: string, message: unknown): boolean;
}

/** Internal members of pg's Result. */
interface OpenResult extends pg.QueryResult {
  _types: pg.CustomTypesConfig;
  _parsers: readonly ((text: string) => unknown)[];
  _prebuiltEmptyResultObject: object;
  parseRow(fields: readonly (string | null)[]): unknown;
  addCommandComplete(message: { readonly text: string }): void;
}

/** Matches a single query or DML statement. Anything else is left to pg, because it may produce more than one result. */
const ROWS = /^\s*(?:select|insert|update|delete|with|values)\b[^;]*;?\s*$/i;
/** A Bind message stores the number of parameters in two bytes. */
const MAX_VALUES = 0xffff;

/** Converts parameters with pg's own rules. Returns null if they are invalid, so that pg reports the error. */
function wireValues(values: unknown): readonly WireValue[] | null {
  if (values === undefined || values === null) return [];
  if (!Array.isArray(values) || values.length > MAX_VALUES) return null;
  try {
    return values.map(value => (typeof value === 'string' ? value : (utils.prepareValue(value) as WireValue)));
  } catch {
    return null;
  }
}

/** A query that pg's client can submit. It writes one buffer where pg writes five messages, and parses the response without allocating an object per message. Rows, fields and type parsers are pg's own. */
export class QuickQuery implements AnswerTaker, FrameHandler {
  readonly text: string;
  callback: Callback | undefined;
  query_timeout: number | undefined;
  readonly _result: OpenResult;
  readonly #values: readonly WireValue[];
  readonly #scanner: FrameScanner = new FrameScanner(this, WHOLE);
  #connection: Connection | null = null;
  #problem: Error | null = null;

  /** Returns null if the query needs pg's own `Query`. */
  static of(query: QueryObject): QuickQuery | null {
    const { text, name, queryMode, binary, rows, portal } = query;
    if (typeof text !== 'string' || name || queryMode || binary || rows || portal || pg.defaults.binary) return null;
    if (!isKnown(text) && !ROWS.test(text)) return null;
    const values = wireValues(query.values);
    return values === null ? null : new QuickQuery(text, values, query);
  }

  private constructor(text: string, values: readonly WireValue[], { rowMode, types }: QueryObject) {
    this.text = text;
    this.#values = values;
    this._result = new pg.Result(rowMode as string, types as never) as unknown as OpenResult;
  }

  // ---- Interface that pg's client expects of a query

  submit(connection: Connection): void {
    this.#connection = connection;
    const { stream } = connection;
    stream.taker = this;
    stream.far.deliver(encodeQuery(this.text, this.#values));
  }

  handleError(error: Error): void {
    this.callback?.(this.#problem ?? error);
  }

  handleReadyForQuery(): void {
    if (this.#problem !== null) return this.callback?.(this.#problem);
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

  take(chunk: Buffer): void {
    this.#scanner.push(chunk);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    switch (type) {
      case Backend.parseComplete:
      case Backend.bindComplete:
      case Backend.noData:
      case Backend.emptyQueryResponse:
        return;
      case Backend.rowDescription:
        return this.#describe(columnsOf(this.text, chunk, start, end));
      case Backend.dataRow:
        return this.#row(chunk, start);
      case Backend.commandComplete:
        return this._result.addCommandComplete({ text: backend.readCommandTag(chunk, start, end) });
      case Backend.readyForQuery:
        return this.#ready(backend.readReadyForQuery(chunk, start));
      default:
        // pg handles errors, notices and all other messages.
        this.#pass(chunk.subarray(start, end));
    }
  }

  onPart(): void {}

  #describe({ fields, template }: Columns): void {
    const result = this._result;
    result.fields = fields.slice();
    // Looked up for every result, because an application may change its type parsers at any time.
    result._parsers = fields.map(({ dataTypeID }) => result._types.getTypeParser(dataTypeID, 'text') as (text: string) => unknown);
    result._prebuiltEmptyResultObject = template;
  }

  #row(chunk: Buffer, start: number): void {
    if (this.#problem !== null) return;
    try {
      this._result.rows.push(this._result.parseRow(readRow(chunk, start)) as never);
    } catch (error) {
      // An application-supplied type parser threw.
      this.#problem = error as Error;
    }
  }

  #ready(status: string): void {
    const connection = this.#connection;
    if (connection === null) return;
    connection.stream.taker = null;
    connection.emit('readyForQuery', { name: 'readyForQuery', length: 5, status });
  }

  #pass(frame: Buffer): void {
    const stream = this.#connection?.stream;
    if (stream === undefined) return;
    // Pushing to the stream bypasses the interceptor, so the message reaches pg's own parser.
    stream.push(frame);
  }
}

const WHOLE = { streamed: new Set<number>(), streamedFromBytes: Number.POSITIVE_INFINITY, maxAssembledBytes: 0x3fffffff };
const HEADER_AND_COUNT = 7;

function readRow(chunk: Buffer, start: number): (string | null)[] {
  const values = new Array<string | null>(chunk.readUInt16BE(start + HEADER_AND_COUNT - 2));
  let at = start + HEADER_AND_COUNT;
  for (let i = 0; i < values.length; i++) {
    const length = chunk.readInt32BE(at);
    at += 4;
    if (length < 0) values[i] = null;
    else {
      values[i] = chunk.toString('utf8', at, at + length);
      at += length;
    }
  }
  return values;
}
