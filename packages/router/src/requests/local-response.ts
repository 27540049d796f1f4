// Encodes protocol responses for statements that the router handles without a backend.

import { backend, FrontendMessageType, type TransactionStatus } from '@understudy/wire';
import type { ClientRequest } from './client-request.ts';

/** The result of a statement that the router handles itself: a table of text values, or only a command tag. */
export interface LocalStatementResult {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly (string | null)[])[];
  /** Empty for an empty query. */
  readonly tag: string;
}

export const isImmediateResult = (result: LocalStatementResult | Promise<unknown>): result is LocalStatementResult =>
  !(result instanceof Promise);

export const commandTagResult = (tag: string): LocalStatementResult => ({ columns: [], rows: [], tag });

/**
 * Returns all the messages that PostgreSQL would send in response to the request. `results` has one element per
 * execution, in order.
 */
export function encodeLocalResponse(
  request: ClientRequest,
  results: readonly LocalStatementResult[],
  status: TransactionStatus,
): Buffer[] {
  const out: Buffer[] = [];
  if (request.kind !== 'extended') {
    for (const result of results) {
      if (result.columns.length > 0) out.push(backend.encodeRowDescription(result.columns));
      pushRowsAndCommandComplete(out, result);
    }
    out.push(backend.READY_FOR_QUERY[status]);
    return out;
  }
  let resultIndex = 0;
  for (const message of request.messages) {
    const result = results[Math.min(resultIndex, results.length - 1)] ?? commandTagResult('');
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
        out.push(result.columns.length > 0 ? backend.encodeRowDescription(result.columns) : backend.NO_DATA);
        break;
      case FrontendMessageType.execute:
        pushRowsAndCommandComplete(out, result);
        resultIndex += 1;
        break;
      case FrontendMessageType.sync:
        out.push(backend.READY_FOR_QUERY[status]);
        break;
    }
  }
  return out;
}

function pushRowsAndCommandComplete(out: Buffer[], result: LocalStatementResult): void {
  for (const row of result.rows) out.push(backend.encodeDataRow(row));
  out.push(result.tag === '' ? backend.EMPTY_QUERY_RESPONSE : backend.encodeCommandComplete(result.tag));
}
