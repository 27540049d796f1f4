// Captures a prepared statement's parameter types and result columns, so that the router can verify that a query text
// has the same meaning on another backend.

import { BackendMessageType, backend, FRAME_HEADER_BYTES } from '@understudy/wire';
import type { ResponseHandler } from './pending-responses.ts';

/**
 * The parameter types and result columns that PostgreSQL determines when it parses a statement. They never change
 * afterwards: if the result type would change, PostgreSQL refuses to execute the statement (RevalidateCachedQuery in
 * plancache.c).
 */
export interface StatementDescription {
  /** Encoded as at the end of a Parse message: the count, then the type OIDs. */
  readonly parameterTypes: Buffer;
  /** Equal for equal result columns, and '' if the statement returns no rows. */
  readonly resultColumnsKey: string;
  /** The RowDescription or NoData message. Absent for a utility command. */
  readonly response?: Buffer;
}

export function isSameStatementDescription(a: StatementDescription, b: StatementDescription): boolean {
  return a === b || (a.resultColumnsKey === b.resultColumnsKey && a.parameterTypes.equals(b.parameterTypes));
}

/** Lower OIDs belong to built-in objects (FirstNormalObjectId in transam.h). */
const FIRST_USER_OID = 16_384;

/** Returns the OIDs of the user-defined types in a list that is encoded as at the end of a Parse message. */
export function listUserDefinedTypes(bytes: Buffer, start = 0): readonly number[] {
  const oids: number[] = [];
  for (let at = start + 2; at + 4 <= bytes.length; at += 4)
    if (bytes.readUInt32BE(at) >= FIRST_USER_OID) oids.push(bytes.readUInt32BE(at));
  return oids;
}

const NO_PARAMETERS: Buffer = Buffer.alloc(2);
const BYTES_AFTER_COLUMN_NAME = 18;

/**
 * Returns the ResponseHandler for a Describe that the router sends after a Parse. The first argument is the
 * ResponseHandler of that Parse. `onDescription` is called once, with null if the Describe failed or was skipped.
 */
export function createDescribeHandler(
  { onError, isInternal }: ResponseHandler,
  onDescription: (description: StatementDescription | null) => void,
): ResponseHandler {
  let parameterTypes = NO_PARAMETERS;
  return {
    isInternal: true,
    onError,
    ...(isInternal ? {} : { followsClientMessage: true }),
    onDone: ok => {
      if (!ok) onDescription(null);
    },
    onMessage: (type, chunk, start, end) => {
      if (type === BackendMessageType.parameterDescription)
        parameterTypes = Buffer.from(chunk.subarray(start + FRAME_HEADER_BYTES, end));
      else if (type === BackendMessageType.rowDescription)
        onDescription({
          parameterTypes,
          resultColumnsKey: toResultColumnsKey(chunk, start, end),
          response: Buffer.from(chunk.subarray(start, end)),
        });
      else if (type === BackendMessageType.noData)
        onDescription({ parameterTypes, resultColumnsKey: '', response: backend.NO_DATA });
    },
  };
}

/**
 * Joins the names, types and type modifiers in a RowDescription. These are the attributes that PostgreSQL compares to
 * detect a changed result type; it ignores the table that a column comes from. PostgreSQL also compares collations, but
 * the protocol does not report them.
 */
function toResultColumnsKey(chunk: Buffer, start: number, end: number): string {
  const bodyStart = start + FRAME_HEADER_BYTES;
  let key = chunk.toString('latin1', bodyStart, bodyStart + 2);
  for (let at = bodyStart + 2; at < end; ) {
    const nameEnd = chunk.indexOf(0, at) + 1;
    // The name is followed by table and column (6 bytes), type (4), type length (2), modifier (4) and format (2).
    key += chunk.toString('latin1', at, nameEnd) + chunk.toString('latin1', nameEnd + 6, nameEnd + 16);
    at = nameEnd + BYTES_AFTER_COLUMN_NAME;
  }
  return key;
}
