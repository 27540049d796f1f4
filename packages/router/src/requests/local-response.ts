// Encodes protocol responses for statements that the router handles without a backend.

import { backend, FrontendMessageType } from '@understudy/wire';
import { EMPTY_LIST } from '../backend/deque.ts';
import type { ClientRequest } from './client-request.ts';

/** The result of a statement that the router handles itself: a table of text values, or only a command tag. */
export interface LocalStatementResult {
  readonly columns: readonly string[];
  /** The type of all columns, if it is not text. */
  readonly type?: { readonly oid: number; readonly size: number };
  readonly rows: readonly (readonly (string | null)[])[];
  /** Encoded rows and notices, which follow `rows`. */
  readonly messages?: readonly Buffer[];
  /** Empty for an empty query. */
  readonly tag: string;
}

/** A result as protocol messages. */
export interface EncodedStatementResult {
  readonly rowDescription: Buffer | null;
  /** The rows and the CommandComplete. */
  readonly execution: Buffer;
}

export const isImmediateResult = (result: LocalStatementResult | Promise<unknown>): result is LocalStatementResult =>
  !(result instanceof Promise);

/** `encodeCommandTag` gets a few fixed tags, so each is encoded once. */
const resultsByTag = new Map<string, EncodedStatementResult>();

export const commandTagResult = (tag: string): LocalStatementResult => ({ columns: [], rows: [], tag });

export function encodeCommandTag(tag: string): EncodedStatementResult {
  let result = resultsByTag.get(tag);
  if (result === undefined) resultsByTag.set(tag, (result = encodeResult(commandTagResult(tag))));
  return result;
}

/** Writes PostgreSQL's response to the request, without the ReadyForQuery. `results` has one for each execution. */
export function writeLocalResponse(
  request: ClientRequest,
  results: readonly EncodedStatementResult[],
  out: { add(messages: Buffer): void },
): void {
  let resultIndex = 0;
  for (const { rowDescription, execution } of request.kind === 'extended' ? EMPTY_LIST : results) {
    if (rowDescription !== null) out.add(rowDescription);
    out.add(execution);
  }
  for (const { type, targetsPortal } of request.messages) {
    const result = results[resultIndex] ?? results.at(-1) ?? encodeCommandTag('');
    if (type === FrontendMessageType.parse) out.add(backend.PARSE_COMPLETE);
    else if (type === FrontendMessageType.bind) out.add(backend.BIND_COMPLETE);
    else if (type === FrontendMessageType.close) out.add(backend.CLOSE_COMPLETE);
    else if (type === FrontendMessageType.describe) {
      if (!targetsPortal) out.add(backend.encodeParameterDescription([]));
      out.add(result.rowDescription ?? backend.NO_DATA);
    } else if (type === FrontendMessageType.execute) {
      out.add(result.execution);
      resultIndex += 1;
    }
  }
}

export function encodeResult({
  columns,
  type,
  rows,
  messages = EMPTY_LIST,
  tag,
}: LocalStatementResult): EncodedStatementResult {
  const completion = tag === '' ? backend.EMPTY_QUERY_RESPONSE : backend.encodeCommandComplete(tag);
  return {
    rowDescription: columns.length > 0 ? backend.encodeRowDescription(columns, type) : null,
    execution: Buffer.concat([...rows.map(row => backend.encodeDataRow(row)), ...messages, completion]),
  };
}
