// Errors that a backend connection raises for failed internal queries and terminated sessions.

import { type ErrorFields, readErrorFields } from '@understudy/wire';

export const INSUFFICIENT_PRIVILEGE = '42501';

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
 * Converts the ErrorResponse of an internal query into an Error. Severity ERROR becomes StatementRefused. Any other
 * severity, such as FATAL, means that the connection is lost, and becomes a plain Error.
 */
export function toQueryError(fields: ErrorFields): Error {
  return fields.severity === 'ERROR' ? new StatementRefused(fields) : new Error(fields.message);
}

/**
 * Indicates that the server terminated this one session but is itself still running. `fatalError` is the ErrorResponse
 * that the server sent.
 */
export class SessionEnded extends Error {
  override readonly name = 'SessionEnded';
  readonly fatalError: Buffer;

  constructor(fatalError: Buffer) {
    super(readErrorFields(fatalError).message);
    this.fatalError = fatalError;
  }
}
