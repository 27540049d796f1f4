// Preserves sequence values across a transaction replay (the re-execution of an open transaction on another server
// after a failover). An INSERT … RETURNING has shown the client the IDs of the new rows, but on another server the
// sequence would generate different IDs. The router therefore rewrites the INSERT to use the original values. As for
// every replayed statement, the router then compares checksums to verify that the response is the same.

import { rewriteInsertWithGeneratedValues } from '@understudy/sql';
import { BackendMessageType, backend, FrontendMessageType, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { type CachedQueryText, copyText } from '../backend/query-text-cache.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import { type ClientMessage, type ClientRequest, getParseBody } from '../requests/client-request.ts';
import { changesNameResolution } from '../requests/description/statements.ts';
import type { RecordedRequest } from '../state/open-transaction.ts';

/**
 * Returns true if the request is exactly one INSERT, in which case the caller should keep the returned rows. A leading
 * BEGIN is allowed, because drivers send BEGIN together with the first statement.
 */
export function mayReturnSequenceValues({
  complete,
  executedTexts,
  runsUnknownSql,
  statements,
}: ClientRequest): boolean {
  const [first] = statements;
  const expectedCount = first?.kind === 'transaction' && first.control.kind === 'begin' ? 2 : 1;
  const last = statements[expectedCount - 1];
  return (
    complete &&
    !runsUnknownSql &&
    executedTexts.length === expectedCount &&
    statements.length === expectedCount &&
    last?.type === 'insert'
  );
}

/** An INSERT that uses the sequence values that the client has seen. */
export interface RewrittenInsert {
  readonly request: ClientRequest;
  /** The highest value that it uses of each sequence. */
  readonly sequences: readonly { readonly name: string; readonly highestValue: bigint }[];
}

/**
 * Returns rewritten INSERT requests that reuse the sequence values the client has seen. The connection must be idle.
 * Requests that cannot be rewritten are absent from the map and are replayed unchanged. Throws if the connection is
 * lost.
 */
export async function rewriteInsertsToReuseSequenceValues(
  recordedRequests: readonly RecordedRequest[],
  connection: BackendConnection,
): Promise<ReadonlyMap<RecordedRequest, RewrittenInsert>> {
  const rewritten = new Map<RecordedRequest, RewrittenInsert>();
  // The INSERTs are described (with a Describe message) before the replayed transaction begins. If the transaction
  // changed the search path or the role, a table name could resolve to the wrong table at this point, so rewrite
  // nothing.
  if (recordedRequests.some(({ request }) => request.effects.some(changesNameResolution))) return rewritten;
  for (const recordedRequest of recordedRequests) {
    if (recordedRequest.returnedRows.length === 0) continue;
    try {
      const insert = await rewriteInsert(recordedRequest, connection);
      if (insert !== null) rewritten.set(recordedRequest, insert);
    } catch (error) {
      if (!(error instanceof StatementRefused)) throw error;
    }
  }
  return rewritten;
}

async function rewriteInsert(
  { request, returnedRows }: RecordedRequest,
  connection: BackendConnection,
): Promise<RewrittenInsert | null> {
  const text = getParseBody(request);
  if (text === null) return null;
  const columns = await describeColumns(text, connection);
  const table = columns.find(column => column.table !== 0)?.table;
  if (table === undefined) return null;
  const generated: { name: string; values: string[] }[] = [];
  const sequences: RewrittenInsert['sequences'][number][] = [];
  for (const [attribute, name, sequence] of await connection.query(buildSequenceColumnsQuery(table))) {
    const columnIndex = columns.findIndex(column => column.table === table && column.attribute === Number(attribute));
    if (columnIndex < 0 || name == null || sequence == null) continue;
    const values = returnedRows.map(row => readIntegerColumn(row, columnIndex));
    if (values.includes(null)) return null;
    const highestValue = (values as string[]).map(BigInt).reduce((max, value) => (value > max ? value : max));
    sequences.push({ name: sequence, highestValue });
    generated.push({ name, values: values as string[] });
  }
  const sql =
    generated.length === 0
      ? null
      : rewriteInsertWithGeneratedValues(text.textAndParameterTypes.subarray(0, text.textBytes - 1), generated);
  if (sql === null) return null;
  const parseBody = Buffer.concat([sql, text.textAndParameterTypes.subarray(text.textBytes - 1)]);
  return { request: withStatementText(request, parseBody, sql.length + 1), sequences };
}

/**
 * Advances the sequences so that they cannot hand out the reused values again, and returns true if that succeeded.
 * Usually a sequence is already past these values. If the new primary never received the sequence's latest position,
 * nextval() is called until it reaches the highest of them. The check after the replay rules out that another
 * transaction has drawn one of the values in the meantime.
 */
export async function advanceSequencesPast(
  inserts: Iterable<RewrittenInsert>,
  connection: BackendConnection,
): Promise<boolean> {
  for (const { name, highestValue } of [...inserts].flatMap(({ sequences }) => sequences)) {
    const nextval = `pg_catalog.nextval(${quoteAsciiLiteral(name)}::pg_catalog.regclass)`;
    const sql = `WITH RECURSIVE drawn(value) AS (
        SELECT ${nextval} UNION ALL SELECT ${nextval} FROM drawn WHERE value OPERATOR(pg_catalog.<) ${highestValue})
      SELECT value FROM drawn LIMIT ${MAX_NEXTVAL_CALLS}`;
    const last = (await connection.query(sql).catch(() => [])).at(-1)?.[0];
    if (last == null || BigInt(last) < highestValue) return false;
  }
  return true;
}

/** Maximum number of nextval() calls made to advance a sequence to the values that the client has seen. */
const MAX_NEXTVAL_CALLS = 1_000;

/**
 * Builds the query for the columns of a table that have a single-column unique index. Each row also names the sequence
 * owned by the column, if there is one.
 */
const buildSequenceColumnsQuery = (table: number): string => `SELECT a.attnum, a.attname,
    pg_catalog.pg_get_serial_sequence(a.attrelid::pg_catalog.regclass::pg_catalog.text, a.attname::pg_catalog.text)
  FROM pg_catalog.pg_attribute AS a
  WHERE a.attrelid OPERATOR(pg_catalog.=) ${table}::pg_catalog.oid AND a.attnum OPERATOR(pg_catalog.>) 0 AND NOT a.attisdropped AND EXISTS (
    SELECT 1 FROM pg_catalog.pg_index AS i WHERE i.indrelid OPERATOR(pg_catalog.=) a.attrelid AND i.indisunique AND i.indpred IS NULL
      AND i.indnkeyatts OPERATOR(pg_catalog.=) 1 AND i.indkey[0] OPERATOR(pg_catalog.=) a.attnum)`;

/** Returns the source table and attribute number of each result column. */
async function describeColumns(
  { textAndParameterTypes }: Pick<CachedQueryText, 'textAndParameterTypes'>,
  connection: BackendConnection,
): Promise<readonly backend.ResultColumn[]> {
  let columns: readonly backend.ResultColumn[] = [];
  const parse = frontend.encodeParseWithName('', textAndParameterTypes);
  const describe = frontend.encodeDescribe({ kind: 'statement', name: '' });
  await connection.run(Buffer.concat([parse, describe, frontend.SYNC]), (type, chunk, start, end) => {
    if (type === BackendMessageType.rowDescription) columns = backend.readRowDescription(chunk, start, end);
  });
  return columns;
}

/**
 * Reads a non-negative integer column in text format or as a binary integer of 2, 4 or 8 bytes. Returns null for any
 * other value. The format is guessed from the bytes. A wrong guess is safe, because the replayed response then has a
 * different digest and the replay fails.
 */
function readIntegerColumn(row: Buffer, columnIndex: number): string | null {
  const value = backend.readDataRowAsBuffers(row)[columnIndex] ?? null;
  if (value === null) return null;
  if (value.every(byte => byte >= 0x30 && byte <= 0x39)) return value.toString('latin1');
  const number =
    value.length === 8
      ? value.readBigInt64BE()
      : value.length === 4 || value.length === 2
        ? BigInt(value.readIntBE(0, value.length))
        : -1n;
  return number < 0n ? null : String(number);
}

/** Returns a copy of the request with its statement text replaced. */
function withStatementText(request: ClientRequest, textAndParameterTypes: Buffer, textBytes: number): ClientRequest {
  if (request.kind !== 'extended') {
    const chunk = Buffer.concat([
      Buffer.from([FrontendMessageType.query, 0, 0, 0, 0]),
      textAndParameterTypes.subarray(0, textBytes),
    ]);
    chunk.writeInt32BE(chunk.length - 1, 1);
    return {
      ...request,
      messages: request.messages.map(message => ({ ...message, chunk, start: 0, end: chunk.length })),
    };
  }
  const original = request.messages.findLast(({ type }) => type === FrontendMessageType.execute)?.statement;
  if (original == null) return request;
  const text: CachedQueryText = {
    ...original.text,
    ...copyText(textAndParameterTypes, textBytes),
    useCount: 0,
    statements: [],
    parseResults: null,
  };
  const isParsed = request.messages.some(
    ({ type, statement }) => type === FrontendMessageType.parse && statement === original,
  );
  const statement = {
    ...original,
    text,
    backendStatement: null,
    state: isParsed ? ('pending' as const) : original.state,
    parsedFromCache: false,
  };
  const messages = request.messages.map((message): ClientMessage => {
    if (message.statement !== original) return message;
    if (message.type !== FrontendMessageType.parse) return { ...message, statement };
    const chunk = frontend.encodeParseWithName(original.clientName, textAndParameterTypes);
    return { ...message, statement, chunk, start: 0, end: chunk.length };
  });
  return { ...request, messages };
}
