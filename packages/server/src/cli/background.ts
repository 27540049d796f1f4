// IPC messages from a detached supervisor to the `up --detach` command that started it.

import { ERRORS, type ErrorCode, UnderstudyError } from '@understudy/core/cluster';
import { asUnderstudyError, errorAnswer } from '../api/errors.ts';
import type { ErrorBody, StatusDocument } from '../api/types.ts';
import type { ProgressEvent } from '../supervisor/progress.ts';

/** A message from the detached supervisor to its parent command. */
export type BackgroundMessage =
  | { readonly kind: 'progress'; readonly event: ProgressEvent }
  | { readonly kind: 'healthy'; readonly status: StatusDocument }
  | { readonly kind: 'failed'; readonly error: ErrorBody };

type Told = Exclude<BackgroundMessage, { kind: 'failed' }> | { readonly kind: 'failed'; readonly error: unknown };

/** Resolves once the message has been sent. Does nothing if the parent command has disconnected. */
export async function tellParent(message: Told): Promise<void> {
  if (!process.connected) return;
  const plain = message.kind === 'failed' ? { kind: 'failed', error: errorAnswer(asUnderstudyError(message.error)).error } : message;
  await new Promise<void>(resolve => process.send?.(plain, undefined, undefined, () => resolve()));
}

/** Rebuilds an error that the child process sent, so that it can be thrown in this process. */
export function errorOf({ code, details }: ErrorBody): UnderstudyError {
  return Object.hasOwn(ERRORS, code)
    ? new UnderstudyError(code as ErrorCode, details)
    : new UnderstudyError('internal-error', { why: code });
}
