// Encodes protocol responses for statements that the router handles without a backend.

import { backend, Frontend, type TransactionStatus } from '@understudy/wire';
import type { ClientRequest } from './client-request.ts';

/** The result of a statement that the router handles itself: a table of text values, or only a command tag. */
export interface LocalResult {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly (string | null)[])[];
  readonly tag: string;
}

export const isResolvedResult = (result: LocalResult | Promise<LocalResult>): result is LocalResult =>
  !(result instanceof Promise);

export const tagOnlyResult = (tag: string): LocalResult => ({ columns: [], rows: [], tag });

/**
 * Returns all the messages that PostgreSQL would send in response to the request. `results` has one element per
 * execution, in order.
 */
export function encodeLocalResponse(
  request: ClientRequest,
  results: readonly LocalResult[],
  status: TransactionStatus,
): Buffer[] {
  const out: Buffer[] = [];
  if (request.kind !== 'extended') {
    for (const result of results) {
      if (result.columns.length > 0) out.push(backend.rowDescription(result.columns));
      pushRows(out, result);
    }
    out.push(backend.READY_FOR_QUERY[status]);
    return out;
  }
  let next = 0;
  for (const message of request.messages) {
    const result = results[Math.min(next, results.length - 1)] ?? tagOnlyResult('');
    switch (message.type) {
      case Frontend.parse:
        out.push(backend.PARSE_COMPLETE);
        break;
      case Frontend.bind:
        out.push(backend.BIND_COMPLETE);
        break;
      case Frontend.close:
        out.push(backend.CLOSE_COMPLETE);
        break;
      case Frontend.describe:
        if (!message.targetsPortal) out.push(backend.parameterDescription([]));
        out.push(result.columns.length > 0 ? backend.rowDescription(result.columns) : backend.NO_DATA);
        break;
      case Frontend.execute:
        pushRows(out, result);
        next += 1;
        break;
      case Frontend.sync:
        out.push(backend.READY_FOR_QUERY[status]);
        break;
    }
  }
  return out;
}

function pushRows(out: Buffer[], result: LocalResult): void {
  for (const row of result.rows) out.push(backend.dataRow(row));
  out.push(backend.commandComplete(result.tag));
}
