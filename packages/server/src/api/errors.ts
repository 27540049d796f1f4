// Maps errors from the error catalogue to HTTP status codes and response bodies.

import { ERROR_CATALOG, type ErrorCode, UnderstudyError } from '@understudy/core/cluster';
import type { Hono } from 'hono';
import { HTTPException } from 'hono/http-exception';
import type { ErrorResponse } from './types.ts';

/** HTTP statuses for specific errors. The status of every other error is derived from its CLI exit code. */
const STATUS_OVERRIDES: Partial<Record<ErrorCode, HttpErrorStatus>> = {
  'bad-token': 401,
  'token-needs-tls': 401,
  'cross-site': 403,
  'no-such-path': 404,
  'unknown-member': 404,
  'no-such-chapter': 404,
  'other-primary': 409,
  'internal-error': 500,
};

/** The HTTP status codes of error responses. */
export type HttpErrorStatus = 400 | 401 | 403 | 404 | 409 | 413 | 500 | 503 | 504;

const STATUS_BY_EXIT = { usage: 400, refused: 409, timedOut: 504, noPrimary: 503, error: 500 } as const;

export function httpStatusForError(code: ErrorCode): HttpErrorStatus {
  return STATUS_OVERRIDES[code] ?? STATUS_BY_EXIT[ERROR_CATALOG[code].exit];
}

export function toErrorResponse(error: UnderstudyError): ErrorResponse {
  return { error: { code: error.code, message: error.message, action: error.action, details: error.details } };
}

/**
 * Converts any failure of a request to an `UnderstudyError`. An unexpected error is a bug and becomes `internal-error`.
 */
export function asUnderstudyError(error: unknown): UnderstudyError {
  if (error instanceof UnderstudyError) return error;
  if (error instanceof HTTPException)
    return new UnderstudyError('bad-request', { why: error.message || `status ${error.status}` });
  return new UnderstudyError(
    'internal-error',
    { why: error instanceof Error ? error.message : String(error) },
    { cause: error },
  );
}

/** Answers failed requests and unknown paths with errors from the catalogue. */
export function addErrorHandlers(app: Hono): void {
  app.onError((error, c) => {
    const understudyError = asUnderstudyError(error);
    return c.json(toErrorResponse(understudyError), httpStatusForError(understudyError.code));
  });
  app.notFound(c => c.json(toErrorResponse(new UnderstudyError('no-such-path', { path: c.req.path })), 404));
}
