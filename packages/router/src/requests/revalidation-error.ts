// The router prepares a client's statement again on each backend that lacks it. If that Parse fails, the client must
// get the response of a server that already has the statement and fails to revalidate it.
//
// Source: exec_describe_statement_message in src/backend/tcop/postgres.c, RevalidateCachedQuery in plancache.c

import { backend, type ErrorFields, encodeErrorResponse, FrontendMessageType, readErrorFields } from '@understudy/wire';
import type { ClientMessage } from './client-request.ts';

const LOCK_NOT_AVAILABLE = '55P03';
const IN_FAILED_TRANSACTION = '25P02';
const POSITION_FIELD = 0x50;

/** Returns the response to a client's Bind or Describe, given the ErrorResponse to the router's Parse. */
export function toRevalidationResponse(message: ClientMessage, error: Buffer): readonly Buffer[] {
  const fields = readErrorFields(error);
  const translated = toRevalidationError(fields);
  return [...listMessagesBeforeError(message, fields), translated === fields ? error : encodeErrorResponse(translated)];
}

/** A server locks the tables of a valid prepared statement without parsing it, so a lock timeout has no position. */
export function toRevalidationError(fields: ErrorFields): ErrorFields {
  if (fields.code !== LOCK_NOT_AVAILABLE) return fields;
  return { ...fields, others: new Map([...(fields.others ?? [])].filter(([field]) => field !== POSITION_FIELD)) };
}

/** A server describes the parameters after it has checked the transaction's status, but before it revalidates. */
export function listMessagesBeforeError({ type, statement }: ClientMessage, { code }: ErrorFields): readonly Buffer[] {
  const types = statement?.backendStatement?.description?.parameterTypes;
  if (type !== FrontendMessageType.describe || types === undefined || code === IN_FAILED_TRANSACTION) return [];
  const oids = Array.from({ length: types.readUInt16BE(0) }, (_, i) => types.readUInt32BE(2 + 4 * i));
  return [backend.encodeParameterDescription(oids)];
}
