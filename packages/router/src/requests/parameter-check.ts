// Keeps PostgreSQL's order of errors for a Bind whose statement the router has to prepare first. A server checks the
// number and the values of the parameters before it notices that a schema change has invalidated the statement
// (exec_bind_message in postgres.c). The router therefore binds the parameters to an empty statement before it prepares
// the real one.

import { type ErrorFields, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { SHARED_PENDING_RESPONSE_BY_KIND } from '../backend/pending-responses.ts';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';
import { listUserDefinedTypes } from '../backend/statement-description.ts';
import type { ClientMessage } from './client-request.ts';

/** The backend's name for the empty statement. It has the form of the names that are replaced in error messages. */
export const PARAMETER_CHECK_NAME: string = `${STATEMENT_NAME_PREFIX}0`;

/**
 * Sends the check, hidden from the client unless it fails. Does nothing for a statement without result columns, or with
 * a user-defined parameter type, whose input code must not run twice.
 */
export function sendParameterCheck(
  { statement, chunk, start, end }: ClientMessage,
  connection: BackendConnection,
  onError?: (fields: ErrorFields) => void,
): void {
  const description = statement?.backendStatement?.description;
  if (!description?.resultColumnsHash || listUserDefinedTypes(description.parameterTypes).length > 0) return;
  const { writeBuffer } = connection;
  const { portal } = frontend.readBindNames(chunk, start, end);
  writeBuffer.add(frontend.encodeClose({ kind: 'statement', name: PARAMETER_CHECK_NAME }));
  writeBuffer.add(
    frontend.encodeParseWithName(PARAMETER_CHECK_NAME, Buffer.concat([EMPTY_TEXT, description.parameterTypes])),
  );
  writeBuffer.add(frontend.encodeRenamedBindPrefix(chunk, start, end, PARAMETER_CHECK_NAME));
  writeBuffer.addRange(chunk, frontend.findBindParametersOffset(chunk, start, end), end);
  writeBuffer.add(frontend.encodeClose({ kind: 'portal', name: portal }));
  writeBuffer.add(frontend.encodeClose({ kind: 'statement', name: PARAMETER_CHECK_NAME }));
  for (const kind of ['close', 'parse', 'bind', 'close', 'close'] as const)
    connection.expectResponse({
      ...SHARED_PENDING_RESPONSE_BY_KIND[kind],
      isInternal: true,
      ...(onError && { onError }),
    });
}

const EMPTY_TEXT: Buffer = Buffer.alloc(1);
