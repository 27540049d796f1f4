// Errors that a backend connection raises for failed internal queries and terminated sessions.

import { type ErrorFields, readErrorFields } from '@understudy/wire';

/** Thrown when the server responds to an internal query with an error. */
export class StatementRefused extends Error {
  override readonly name = 'StatementRefused';
  readonly fields: ErrorFields;

  constructor(fields: ErrorFields) {
    super(fields.message);
    this.fields = fields;
  }
}

/**
 * Converts the ErrorResponse of an internal query. Only severity ERROR becomes StatementRefused; a FATAL error means
 * that the connection was lost.
 */
export function toQueryError(fields: ErrorFields): Error {
  return fields.severity === 'ERROR' ? new StatementRefused(fields) : new Error(fields.message);
}

/**
 * Indicates that the server terminated this one session and is still running. `fatalError` is its ErrorResponse
 * message.
 */
export class SessionEnded extends Error {
  override readonly name = 'SessionEnded';
  readonly fatalError: Buffer;

  constructor(fatalError: Buffer) {
    super(readErrorFields(fatalError).message);
    this.fatalError = fatalError;
  }
}
