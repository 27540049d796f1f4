// Encodes protocol responses for statements that the router handles without a backend.

import { backend, FrontendMessageType } from '@understudy/wire';
import type { ClientRequest } from './client-request.ts';

/** The result of a statement that the router handles itself: a table of text values, or only a command tag. */
export interface LocalStatementResult {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly (string | null)[])[];
  /** Empty for an empty query. */
  readonly tag: string;
}

/** A result whose messages a server has encoded. */
export interface EncodedStatementResult {
  readonly rowDescription: Buffer | null;
  readonly dataRows: readonly Buffer[];
  readonly tag: string;
}

export const isImmediateResult = (result: LocalStatementResult | Promise<unknown>): result is LocalStatementResult =>
  !(result instanceof Promise);

export const commandTagResult = (tag: string): LocalStatementResult => ({ columns: [], rows: [], tag });

/**
 * Returns PostgreSQL's response to the request, without the ReadyForQuery. `results` has one element per
 * execution, in order.
 */
export function encodeLocalResponse(
  request: ClientRequest,
  statementResults: readonly (LocalStatementResult | EncodedStatementResult)[],
): Buffer[] {
  const results = statementResults.map(encodeResult);
  const out: Buffer[] = [];
  if (request.kind !== 'extended') {
    for (const result of results) {
      if (result.rowDescription !== null) out.push(result.rowDescription);
      pushRowsAndCommandComplete(out, result);
    }
    return out;
  }
  let resultIndex = 0;
  for (const message of request.messages) {
    const result = results[Math.min(resultIndex, results.length - 1)] ?? encodeResult(commandTagResult(''));
    switch (message.type) {
      case FrontendMessageType.parse:
        out.push(backend.PARSE_COMPLETE);
        break;
      case FrontendMessageType.bind:
        out.push(backend.BIND_COMPLETE);
        break;
      case FrontendMessageType.close:
        out.push(backend.CLOSE_COMPLETE);
        break;
      case FrontendMessageType.describe:
        if (!message.targetsPortal) out.push(backend.encodeParameterDescription([]));
        out.push(result.rowDescription ?? backend.NO_DATA);
        break;
      case FrontendMessageType.execute:
        pushRowsAndCommandComplete(out, result);
        resultIndex += 1;
        break;
    }
  }
  return out;
}

function encodeResult(result: LocalStatementResult | EncodedStatementResult): EncodedStatementResult {
  if ('dataRows' in result) return result;
  const { columns, rows, tag } = result;
  const rowDescription = columns.length > 0 ? backend.encodeRowDescription(columns) : null;
  return { rowDescription, dataRows: rows.map(row => backend.encodeDataRow(row)), tag };
}

function pushRowsAndCommandComplete(out: Buffer[], result: EncodedStatementResult): void {
  for (const row of result.dataRows) out.push(row);
  out.push(result.tag === '' ? backend.EMPTY_QUERY_RESPONSE : backend.encodeCommandComplete(result.tag));
}
